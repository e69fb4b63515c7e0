//! What programs and tools see of containers, on an engine with settings of its own.

use std::fs;

use super::{Host, IDLE};
use crate::machine::Site;

#[test(slow, root)]
fn docker_settings_apply_and_tasks_look_like_those_of_docker() {
    let host = Host::boot("docker");
    host.sh("mkdir -p /etc/docker");
    host.write(
        "/etc/docker/daemon.json",
        r#"{"labels": ["disk=ssd"], "dns": ["192.168.99.1"], "dns-search": ["corp.test"],
            "dns-opts": ["attempts:3"], "host-gateway-ip": "192.168.99.77",
            "default-address-pools": [{"base": "10.210.0.0/16", "size": 24}]}"#,
    );
    let task = check_task(&host, "--constraint engine.labels.disk==ssd");
    host.sh(&format!(
        "docker exec {task} grep '^192.168.99.77.node' /etc/hosts"
    ));
    host.sh(&format!(
        "curl -fsS --unix-socket /run/swarm-bin.sock 'http://swarm/containers/{task}/stats?stream=0' \
         | grep '\"eth1\":.\"rx_bytes'"
    ));
    host.expect_output("docker info -f {{.DockerRootDir}}", "/var/lib/docker");
    host.sh("ip -4 address show swarm-gateway | grep ' 10.210.[0-9]*.1/24 '");

    // A current Docker shares one answer among concurrent requests, even across a reload.
    host.write("/run/poll.sh", POLL_INFO);
    host.start("poll", "sh /run/poll.sh");
    host.sh("sed -i s/ssd/hdd/ /etc/docker/daemon.json; kill -HUP $(cat /run/docker.pid)");
    host.eventually("docker node inspect -f {{.Description.Engine.Labels}} self | grep disk:hdd");
    host.stop("poll", "TERM");

    check_mounts(&host);
}

#[test(slow, root)]
fn the_engines_address_pool_may_cover_the_networks_of_the_swarm() {
    let site = Site::new();
    let manager = site.add_machine("manager", &["clients"]);
    manager.start_daemon();
    manager.sh("swarm-bin swarm init --advertise-addr eth1
         docker -H unix:///run/swarm-bin.sock network create -d overlay --subnet 10.0.1.0/24 first
         docker -H unix:///run/swarm-bin.sock network create -d overlay --subnet 10.1.0.0/16 second
         swarm-bin backup /run/swarm.backup");
    let token = manager.sh("swarm-bin swarm join-token -q worker");

    let host = site.add_machine("host", &["docker"]);
    host.write(
        "/etc/docker/daemon.json",
        r#"{"default-address-pools": [{"base": "10.0.0.0/8", "size": 24}]}"#,
    );
    let backup = host.path("/run/swarm.backup");
    fs::copy(manager.path("/run/swarm.backup"), backup).unwrap();
    host.start_engine();
    host.start_daemon();
    host.eventually("swarm-bin info | grep -E '[0-9] at .*docker.sock'");

    // The engine's own bridge has 10.0.0.0/24.
    let join = format!("swarm join --token {} 192.168.99.1", token.trim());
    for (command, gateway) in [
        ("swarm init", "10.0.1.1/24"),
        (&join, "10.2.0.1/24"),
        ("restore --rehearse /run/swarm.backup", "10.0.2.1/24"),
    ] {
        host.sh(&format!("swarm-bin {command} --advertise-addr eth1"));
        host.eventually(&format!(
            "ip -4 address show swarm-gateway | grep -F ' {gateway} '"
        ));
        host.sh("swarm-bin swarm leave --force");
    }
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn podman_settings_apply_and_tasks_look_like_those_of_docker() {
    let host = Host::boot("podman4");
    host.sh(r#"sed -i '/^.containers.$/a dns_servers = ["192.168.99.1"]\ndns_searches = ["corp.test"]\ndns_options = ["attempts:3"]' /etc/containers/containers.conf"#);
    check_task(&host, "");
    check_mounts(&host);
}

/// Returns the container that runs in the end.
fn check_task(host: &Host, options: &str) -> String {
    host.start_swarm();
    host.sh("docker network create -d overlay --attachable net
         echo swordfish | docker secret create password -");
    host.write("/run/dns.py", DNS_SERVER);
    host.start("dns", "python3 /run/dns.py");

    host.create(
        "app",
        &format!(
            "{options} --network net --secret password --mount source=data,target=/data \
             --host node:host-gateway --health-cmd true --health-interval 1s {IDLE}"
        ),
    );
    let task = host.container("app");
    check_container(host, &task);

    let plain = host.sh(&format!(
        "docker run -d --network net -v data:/data --add-host node:host-gateway {IDLE}"
    ));
    check_container(host, &plain);

    let health = "{{.Config.Healthcheck.Test}} {{.State.Health.Status}}";
    let shown = host.sh(&format!("docker inspect -f '{health}' {task}"));
    assert_eq!(shown, "[CMD-SHELL true] healthy");
    host.eventually(&format!(
        "docker events --since 1 --until $(date +%s) -f event=health_status -f container={task} \
         | grep ': healthy'"
    ));

    // A cold backup: the copy gets the volume, but neither the secret nor the task's DNS server.
    host.sh(&format!(
        "docker exec {task} touch /data/file; docker stop {task}"
    ));
    let script = "ls /data; ls /run/secrets/password || grep 127.0.0.11 /etc/resolv.conf || true";
    let seen = host.sh(&format!(
        "docker run --rm --network host --volumes-from {task} busybox sh -c '{{ {script}; }} 2>&-'"
    ));
    assert_eq!(seen, "file");

    // Otherwise the old task could be taken for its successor.
    host.eventually("! docker service ps --format '{{.CurrentState}}' app | grep ^Running");
    host.sh(&format!("docker start {task}"));
    let successor = host.container("app");
    assert_ne!(successor, task);

    host.sh("docker container prune -f; docker service logs app");
    successor
}

/// The checks that hold for tasks and for other containers in overlay networks.
fn check_container(host: &Host, id: &str) {
    let exec = |command: &str| host.sh(&format!("docker exec {id} {command}"));

    let short_id = format!("{id:.12}");
    assert_eq!(exec("hostname"), short_id);
    assert_eq!(exec("cat /etc/hostname"), short_id);
    exec(&format!("grep '^10[.].*{short_id}$' /etc/hosts"));
    exec(&format!(
        "grep -E '/containers/{short_id}[0-9a-f]{{52}}/hostname ' /proc/self/mountinfo"
    ));

    exec("grep -E '^[0-9.]+.node$' /etc/hosts");
    let expected = "nameserver 127.0.0.11\nsearch corp.test\noptions attempts:3 ndots:0";
    assert_eq!(exec("cat /etc/resolv.conf"), expected);
    host.eventually(&format!(
        "docker exec {id} nslookup -type=a db.corp.test | grep 10.1.2.3"
    ));

    let mounts = "{{range .Mounts}}{{.Destination}} {{end}}";
    assert_eq!(
        host.sh(&format!("docker inspect -f '{mounts}' {id}")),
        "/data"
    );
}

/// What only the node can tell about a task's mounts: which are Docker's socket, and which the image adds.
fn check_mounts(host: &Host) {
    let socket = host.engine_socket();
    host.sh(&format!(
        "ln -s {socket} /run/link
         engine create --name base busybox true
         engine commit -c 'VOLUME /state' -c 'VOLUME /cache' base localhost/busybox"
    ));
    host.create(
        "db",
        &format!(
            "--mount type=bind,source=/run/link,target=/link \
             --mount type=bind,source=//run/missing/.././docker.sock,target=/odd \
             --mount type=tmpfs,target=/cache localhost/{IDLE}"
        ),
    );
    let task = host.container("db");

    let pid = host.sh(&format!("engine inspect -f '{{{{.State.Pid}}}}' {task}"));
    for target in ["link", "odd"] {
        host.eventually(&format!(
            "docker -H unix:///proc/{pid}/root/{target} service inspect db"
        ));
    }

    // The assignment shows what the managers know, which Docker's clients do not see.
    host.eventually(r#"grep -qF '"new_volumes":["/state"]' /var/lib/swarm-bin/assignment.json"#);
    let message =
        host.sh("docker inspect --type task -f {{.Status.Message}} $(docker service ps -q db)");
    assert_eq!(message, "started");
}

/// Keeps a request for `/info` in flight for each API version of the current engine.
const POLL_INFO: &str = "exec curl -s -Z --parallel-immediate --parallel-max 8 --unix-socket /run/docker.sock \
    'http://engine[1-9999999]/v1.[44-45]/info' > /dev/null";

/// Answers every query with the address 10.1.2.3.
const DNS_SERVER: &str = "
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(('192.168.99.1', 53))
while True:
    query, client = server.recvfrom(512)
    question = query[12:query.index(0, 12) + 5]
    header = query[:2] + bytes.fromhex('8180 0001 0001 0000 0000')
    server.sendto(header + question + bytes.fromhex('c00c 0001 0001 00000001 0004 0a010203'), client)
";
