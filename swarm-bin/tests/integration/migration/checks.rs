//! Each check of the export fires on a real swarm. Those that `awkward` and the guide's test meet are not repeated.
//!
//! Three cannot be had with the engines of the tests: a Windows node, Docker 19, and `--gw-priority`.

use super::awkward::{EXPORT, EXPORT_BACK};
use super::{Hosts, TIMEOUT, type_in};
use crate::machine::{Machine, Site};

#[test(slow, root, programs("ssh", "sshd", "/usr/bin/python3"))]
fn the_export_of_dockers_swarm_names_each_obstacle() {
    let site = Site::new();
    let hosts = Hosts::new(&site);
    let Hosts { manager, worker } = &hosts;
    worker.sh("docker network create --subnet 10.11.0.0/16 -o com.docker.network.bridge.name=docker_gwbridge docker_gwbridge");
    form_with_data_paths(&hosts);

    // No container shows the tunnels yet.
    let report = type_in(manager, &format!("{EXPORT} --skip gateway/node02"), 0);
    expect_lines(&report, STEPS_WITH_DATA_PATHS);
    let first_command = report.split("# ").nth(1).unwrap();
    assert!(first_command.starts_with("swarm-bin doctor --computer"));
    assert_eq!(
        worker.sh("docker ps -aq; docker images -q 'swarm-bin*'"),
        ""
    );

    worker.sh("iptables -I DOCKER-USER -o docker_gwbridge -p tcp --dport 25 -j DROP");
    let refusal = "firewall/node02: … rule 1 of the chain DOCKER-USER";
    expect_lines(&type_in(manager, EXPORT, 1), refusal);

    // The authorization plugin makes dockerd refuse an image as large as the helper's.
    use_unusual_engine_settings(worker);
    manager.write("/root/obstacles.sh", include_str!("obstacles.sh"));
    type_in(manager, "sh -e obstacles.sh", 0);
    expect_lines(&type_in(manager, EXPORT, 1), WITH_BOTH_HOSTS);

    let (without_worker, _) = EXPORT.split_once(" --node").unwrap();
    manager.sh("docker secret rm template");
    expect_lines(&type_in(manager, without_worker, 1), WITHOUT_WORKER);

    let clone = site.add_machine("clone", &["docker"]);
    clone.sh("busybox hostname node02");
    clone.start_engine();
    let token = manager.sh("docker swarm join-token -q worker");
    clone.sh(&format!(
        "docker swarm join --token {token} {}",
        manager.addr
    ));
    manager.eventually("docker node ls -q | xargs -n 1 docker node update --availability pause");
    expect_lines(&type_in(manager, without_worker, 1), WITH_PAUSED_NODES);
}

#[test(slow, root, programs("ssh", "sshd"))]
fn the_export_of_our_swarm_names_each_obstacle() {
    let hosts = Hosts::new(&Site::new());
    let Hosts { manager, worker } = &hosts;
    for machine in [manager, worker] {
        machine.start_daemon();
        machine.sh("docker context create swarm --docker host=unix:///run/swarm-bin.sock; docker context use swarm");
    }
    form_with_data_paths(&hosts);
    expect_lines(&type_in(manager, EXPORT_BACK, 0), STEPS_WITH_DATA_PATHS);

    worker.stop("daemon", "TERM");
    worker.start("daemon", "swarm-bin daemon --engine none");
    manager.write("/root/obstacles.sh", include_str!("obstacles_back.sh"));
    type_in(manager, "sh -e obstacles.sh", 0);
    expect_lines(&type_in(manager, EXPORT_BACK, 1), ON_THE_WAY_BACK);
}

fn form_with_data_paths(hosts: &Hosts) {
    hosts.manager.sh("ip address add 10.77.0.201/24 dev eth1
         docker swarm init --advertise-addr 192.168.99.1 --data-path-addr 10.77.0.201");
    hosts.worker.sh("ip address add 10.77.0.202/24 dev eth1");
    hosts.follow("node02# docker swarm join --token TOKEN --advertise-addr 192.168.99.2 --data-path-addr 10.77.0.202 192.168.99.1");
}

/// Gives Docker an authorization plugin, and a default runtime that has the name of gVisor's.
fn use_unusual_engine_settings(machine: &Machine) {
    machine.write("/root/plugin.py", include_str!("authorization_plugin.py"));
    machine.start("plugin", "/usr/bin/python3 plugin.py");
    machine.write("/etc/docker/plugins/allow.spec", "tcp://127.0.0.1:8111");
    machine.write(
        "/etc/docker/daemon.json",
        r#"{"authorization-plugins": ["allow"], "default-runtime": "runsc", "runtimes": {"runsc": {"path": "/usr/local/bin/runc"}}}"#,
    );
    machine.stop("engine", "TERM");
    machine.start_engine();
    machine.eventually_within(TIMEOUT, "docker info | grep 'Swarm: active'");
}

/// Each expected line has the beginning of a line of the report, `…`, and a later part of it.
#[track_caller]
fn expect_lines(report: &str, expected: &str) {
    let is_reported = |pattern: &str| {
        let (start, part) = pattern.trim().split_once(" … ").unwrap();
        report
            .lines()
            .any(|line| line.trim().starts_with(start) && line.contains(part))
    };
    let missing = Vec::from_iter(expected.lines().filter(|pattern| !is_reported(pattern)));
    assert!(missing.is_empty(), "{missing:#?}");
}

const STEPS_WITH_DATA_PATHS: &str = "\
    node01# … swarm init --advertise-addr 192.168.99.1 --data-path-addr 10.77.0.201
    node02# … swarm join --advertise-addr 192.168.99.2 --data-path-addr 10.77.0.202";

const WITH_BOTH_HOSTS: &str = "\
    firewall/node01: … -I DOCKER-USER -i swarm-gateway -p tcp -m tcp --dport 25 -j DROP
    swarm: … whether the firewall of node02 has rules
    gateway/node02: … network create --subnet 10.11.0.0/16 docker_gwbridge
    node/node02: … default runtime
    node/node02: … authorization plugins
    network/private: … will get another subnet
    addresses/private: … container/node01/fixed would get another address
    swarm: … one of the first free addresses
    container/node01/fixed: … ignores its label allow-from
    container/node01/fixed: … random host ports
    container/node01/fixed: … alias web.front is reserved
    container/node01/options: … --link is not
    container/node01/options: … --link-local-ip is not
    container/node01/options: … --driver-opt is not
    container/node01/options: … an SCTP port is not
    container/node01/squatter: … also publishes its port 8080
    container/node01/squatter: … `import --recreate` replaces it
    service/web: … ignores its label allow-from
    service/web: … real addresses of its clients
    service/web: … eth0 is another one
    service/router: … default bridge
    service/router: … mounts docker.sock itself
    service/hello: … name of a built-in server
    service/failed: … will start again
    image/rebuilt: … no longer the image that runs there
    volume/router:/data: … named after an ID
    secret/template: … could not be read
    registry credentials: … if remote needs any";

const WITHOUT_WORKER: &str = "\
    swarm: … whether the firewall of node02 has rules
    swarm: … add `--data-path-addr 10.77.0.202`
    swarm: … whether node02 has a --data-path-addr
    container/node02/ … its aliases and any fixed address
    service/remote: … whether its image keeps data";

const WITH_PAUSED_NODES: &str = "\
    node/node02: … several nodes have this host name
    availability: … no node is active
    service/web: … which accepts no new tasks
    service/stopped: … will wait until node01";

const ON_THE_WAY_BACK: &str = "\
    node/node02: … does not run its tasks in Docker
    network/special: … IPsec
    network/special: … no option plane
    network/special: … IPv6
    network/lan: … ignores the subnets
    network/configured: … configuration-only network
    container/node01/ … is not a container of the host's engine
    service/hello: … no built-in images
    service/hello: … come from the ingress network
    service/hello: … write its assigned port
    service/hello: … write the new node.id
    service/hello: … will ignore its label lb-policy
    service/gap: … slots with gaps
    service/batch: … slots and volumes of finished ones";
