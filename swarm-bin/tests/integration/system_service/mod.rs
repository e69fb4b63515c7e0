//! The daemon as a system service: under the real systemd, through shutdowns, and while the host changes.

mod server;

use self::server::Server;
use crate::machine::{Machine, Site};

#[test(
    slow,
    root,
    programs("docker", "ip", "/lib/systemd/systemd", "/usr/bin/python3")
)]
fn no_request_is_lost_when_a_host_shuts_down_in_any_role() {
    let site = Site::new();
    let peer = site.add_machine("peer", &[]);
    let server = Server::new(&site, "server");
    prepare(&peer);
    prepare(&server.machine);
    peer.start("goodbyes", &format!("{WORKLOAD} goodbyes"));
    peer.start_daemon();
    peer.sh("docker swarm init --advertise-addr eth1");
    let token = peer.sh("docker swarm join-token -q worker");
    server.sh(&format!(
        "swarm-bin swarm join --token {token} {}",
        peer.addr
    ));

    // `web` exits with 0 on SIGTERM, which must not count as having completed. As PID 1, `sleep` ignores
    // the signal, so it needs its grace period. That outlasts the stop timeout of the first shutdown.
    peer.sh(&format!(
        "{CREATE} --name web --mode global --hostname '{{{{.Node.Hostname}}}}' -p 8080:80 \
             --restart-condition on-failure --restart-delay 0s host://{WORKLOAD} serve
         {CREATE} --name stubborn --constraint node.role==worker --restart-condition on-failure \
             --stop-grace-period 4s host:///bin/sleep 600
         swarm-bin network create --attachable app
         swarm-bin service create --name attached --network app --attachable -p 8081:80"
    ));
    peer.sh(&format!("{ATTACH}; {MEMBER} > /dev/null 2>&1 &"));
    server.sh(&format!("{ATTACH}; {MEMBER} > /dev/null 2>&1 &"));
    peer.eventually(
        "docker service ls | grep 'stubborn.* 1/1'; docker service ls | grep 'web.* 2/2'",
    );
    start_sole_replica(&peer);
    configure(&server, "TimeoutStopSec=3");

    // Without the second unit, the daemon has to drain its attachment. Stopping that unit must not do so.
    println!("a worker");
    server.sh("systemctl stop swarm-bin-drain");
    shut_down_under_load(&peer, &server, "poweroff", &[8080, 8081, SOLE_PORT], 2);
    peer.eventually("docker service ps --no-trunc stubborn | grep 'within its grace period'");
    server.power_on();
    peer.eventually("docker service ls | grep 'stubborn.* 1/1'");
    peer.sh("docker service rm stubborn sole");

    println!("a manager without a quorum");
    peer.sh("docker node promote server");
    peer.eventually("docker node ls | grep 'server.*Reachable'");
    peer.eventually("docker service ls | grep 'web.* 2/2'");
    peer.sh(
        "nft 'add table inet cut; add chain inet cut in { type filter hook input priority -10; }
         add rule inet cut in tcp dport 2377 drop; add rule inet cut in tcp sport 2377 drop'",
    );
    shut_down_under_load(&peer, &server, "reboot", &[8080], 1);
    server.power_on();
    peer.sh("nft delete table inet cut");

    println!("the leader");
    peer.eventually("docker service ps web | grep 'the node restarted'");
    peer.sh("docker node demote peer");
    server.eventually(
        "docker node ls | grep 'server.*Leader'; ! docker node ls | grep -i 'peer.*reachable'",
    );

    // Like `podman-restart.service`, this unit stops its member before the daemon is told to stop.
    server.sh(&format!(
        "{ATTACH}; cd /run/systemd/system
         printf '%s\\n' [Unit] After=swarm-bin.service Before=multi-user.target \
             [Service] 'ExecStart={MEMBER}' > runtime.service
         systemctl daemon-reload; systemctl start runtime"
    ));
    shut_down_under_load(&peer, &server, "poweroff", &[8080, 8081], 2);
    server.power_on();
    server.eventually("docker service ls | grep 'web.* 2/2'");

    // Once the only manager is locked, the peer can no longer learn of its new task.
    peer.eventually(&format!("timeout 2 {WORKLOAD} load 8080 | grep server"));

    println!("a locked manager");
    server.sh("docker swarm update --autolock=true");
    server.eventually("systemctl restart swarm-bin; docker info 2>&1 | grep 'Swarm: locked'");
    shut_down_under_load(&peer, &server, "poweroff", &[8080], 1);
}

#[test(slow, root, programs("docker", "ip", "/lib/systemd/systemd"))]
fn systemd_sees_readiness_hangs_and_log_priorities() {
    let server = Server::new(&Site::new(), "server");
    prepare(&server.machine);
    server.sh(&format!(
        "docker swarm init --advertise-addr eth0
         {CREATE} --name web hello
         {CREATE} --name broken --restart-condition none host:///bin/false"
    ));
    let task = server.eventually(&task_pid("web"));
    server.sh(&format!(
        "! grep -a -e NOTIFY_SOCKET -e WATCHDOG /proc/{task}/environ"
    ));

    server.eventually("journalctl -u swarm-bin -p 4..4 -o cat | grep '^ *WARN .*non-zero exit'");
    server.eventually("journalctl -u swarm-bin -p 6..6 -o cat | grep '^ *INFO '");

    configure(&server, "WatchdogSec=12");
    for command in ["restart", "stop swarm-bin; systemctl start", "restart"] {
        server.sh(&format!(
            "systemctl {command} swarm-bin; test -S /run/swarm-bin.sock; swarm-bin version"
        ));
    }

    let last_ping = "systemctl show --value -p WatchdogTimestampMonotonic swarm-bin";
    let main_pid = "systemctl show --value -p MainPID swarm-bin";
    let daemon = server.sh(main_pid);
    server.eventually(&format!("test $({last_ping}) -gt {}", server.sh(last_ping)));
    assert_eq!(server.sh(main_pid), daemon);

    // Freeze only the gossip thread. A watchdog that was fed by a plain timer would not notice.
    server.sh(&format!(
        "thread=$(grep -lx gossip /proc/{daemon}/task/*/comm | cut -d / -f 5)
         cd /sys/fs/cgroup/system.slice/swarm-bin.service; mkdir hung; cd hung
         echo threaded > cgroup.type; echo $thread > cgroup.threads; echo 1 > cgroup.freeze"
    ));
    server.eventually(&format!(
        "test $({main_pid}) != {daemon}; systemctl is-active swarm-bin"
    ));
    assert_eq!(server.eventually(&task_pid("web")), task);
    server.sh(&format!("kill -0 {task}"));
}

#[test(slow, root, programs("docker", "/usr/bin/python3"))]
fn processes_and_containers_follow_the_dns_servers_of_the_host_and_stop_with_it() {
    let host = Site::new().add_machine("host", &["docker"]);
    prepare(&host);
    for addr in ["127.0.1.1", "127.0.1.2", "127.0.1.3", "192.168.99.1"] {
        host.start(&format!("dns-{addr}"), &format!("{WORKLOAD} dns {addr}"));
    }
    host.sh("echo nameserver 127.0.1.1 > /etc/resolv.conf; echo old > /etc/setting");
    host.start_engine();
    host.start_daemon();
    host.sh("docker swarm init --advertise-addr eth1; docker network create -d overlay app");

    let services = [
        ("process", "--network app host:///usr/bin/busybox"),
        ("container", "--network app busybox"),
        ("host-process", "--network host host:///usr/bin/busybox"),
        ("host-container", "--network host busybox"),
        (
            "own",
            "--network app --dns 192.168.99.1 host:///usr/bin/busybox",
        ),
        (
            "host-own",
            "--network host --dns 192.168.99.1 host:///usr/bin/busybox",
        ),
    ];
    for (name, options) in services {
        host.sh(&format!(
            "{CREATE} --name {name} --host fixed:192.0.2.7 --stop-signal USR1 {options} \
             sh -c 'trap \"echo goodbye; exit\" USR1; sleep 600 & wait'"
        ));
    }
    let tasks = services.map(|(name, _)| (name, host.eventually(&task_pid(name))));

    for (change, server) in [
        (
            "echo 'nameserver 127.0.1.2 # DHCP' > new; mv new resolv.conf",
            "127.0.1.2",
        ),
        (
            "echo nameserver 127.0.1.3 > /run/vpn; ln -sf /run/vpn resolv.conf",
            "127.0.1.3",
        ),
    ] {
        host.sh(&format!("cd /etc; {change}; cp hosts new; mv new hosts"));
        for (name, pid) in &tasks {
            let expected = if name.ends_with("own") {
                "192.168.99.1"
            } else {
                server
            };
            let busybox = format!("nsenter -t {pid} -m -n /bin/busybox");
            host.eventually(&format!(
                "{busybox} nslookup -type=a a.example | grep -x 'Address: {expected}'"
            ));
            host.sh(&format!("{busybox} grep fixed /etc/hosts"));
        }
    }

    // The rest of a process task's /etc is still that of the host.
    host.sh("cd /etc; echo new > new; mv new setting");
    let process = format!("nsenter -t {} -m -n", tasks[0].1);
    assert_eq!(host.sh(&format!("{process} cat /etc/setting")), "new");
    host.sh(&format!("{process} getent hosts container"));

    host.stop("daemon", "$(busybox kill -l PWR)");
    for (_, pid) in &tasks {
        host.sh(&format!("test ! -e /proc/{pid}"));
    }
    host.start_daemon();
    for (name, _) in &tasks {
        host.eventually(&format!("docker service logs {name} | grep goodbye"));
        host.eventually(&task_pid(name));
    }
}

fn prepare(machine: &Machine) {
    machine.write("/opt/workloads.py", include_str!("workloads.py"));
    machine.sh("docker context create swarm --docker host=unix:///run/swarm-bin.sock; docker context use swarm");
}

/// Starts a service's only replica on the server. Its successor takes longer to start than a node waits for
/// a leader that does not respond.
fn start_sole_replica(peer: &Machine) {
    peer.sh(&format!(
        "docker node update --availability pause peer
         {CREATE} --name sole --hostname '{{{{.Node.Hostname}}}}' -p {SOLE_PORT}:80 \
             --update-order start-first --stop-grace-period 60s \
             host:///bin/sh -c 'sleep 4; exec {WORKLOAD} serve'"
    ));
    peer.eventually("docker service ls | grep 'sole.* 1/1'");
    peer.sh("docker node update --availability active peer");
}

/// Overrides a setting of the unit until the next boot.
fn configure(server: &Server, setting: &str) {
    server.sh(&format!(
        "cd /run/systemd/system; mkdir swarm-bin.service.d
         printf '[Service]\\n{setting}\\n' > swarm-bin.service.d/test.conf; systemctl daemon-reload"
    ));
}

/// Shuts the server down while it is answering requests that enter the swarm at `peer`, and
/// expects this number of its workloads to say goodbye.
fn shut_down_under_load(
    peer: &Machine,
    server: &Server,
    how: &str,
    ports: &[u16],
    goodbyes: usize,
) {
    let mut load = format!("{WORKLOAD} load");
    for port in ports {
        load += &format!(" {port}");
    }
    peer.start("load", &load);
    for port in ports {
        peer.eventually(&format!("grep -q '{port} server' /var/log/load.log"));
        if *port != SOLE_PORT {
            peer.eventually(&format!("grep -q '{port} peer' /var/log/load.log"));
        }
    }
    peer.sh(": > /var/log/load.log");

    server.shut_down(how);
    let answered: usize = peer.sh("wc -l < /var/log/load.log").parse().unwrap();
    peer.eventually(&format!(
        "test $(wc -l < /var/log/load.log) -gt {}",
        answered + 10
    ));
    peer.stop("load", "TERM");

    assert_eq!(peer.sh("grep lost /var/log/load.log || true"), "");
    peer.expect_output(
        "grep -c server /var/log/goodbyes.log",
        &goodbyes.to_string(),
    );
    peer.sh(": > /var/log/load.log; : > /var/log/goodbyes.log");
}

/// A script that prints the process ID of a service's running task, and fails if there is none.
fn task_pid(service: &str) -> String {
    format!(
        "docker inspect --type task -f '{{{{.Status.State}}}} {{{{.Status.ContainerStatus.PID}}}}' \
         $(docker service ps -q -f desired-state=running {service}) | sed -n 's/^running //p' | grep ."
    )
}

const CREATE: &str = "docker service create -d --no-resolve-image";
const WORKLOAD: &str = "/usr/bin/python3 /opt/workloads.py";
const SOLE_PORT: u16 = 8082;
/// Adds a namespace to the service `attached`, in which [`MEMBER`] then serves.
const ATTACH: &str = "ip netns add member
    swarm-bin attachment add --network app --netns /run/netns/member --service attached $(uname -n)";
const MEMBER: &str = "ip netns exec member /usr/bin/python3 /opt/workloads.py serve";
