//! Faults of a node's own host.

use std::{
    fs,
    io::Write as _,
    net::{Ipv4Addr, UdpSocket},
    os::unix::net::UnixStream,
};

use overlay_linux::netns::NetNs;
use test_harness::{cannot_run, wait_until};

use super::{
    TIMEOUT, expect_finding, expect_healthy, healthy_swarm, run_remedy, shell, wait_or_explain,
};
use crate::common::{BackgroundCommand, Cluster, User, is_running, kill_process};

const HANDBOOK: &str = include_str!("../../../../docs/handbook/firewalls.md");

/// The node, the command that causes the fault, and parts of the finding.
const FIREWALL_FAULTS: [(usize, &str, &[&str]); 6] = [
    (
        0,
        "iptables-legacy -P FORWARD DROP",
        &[
            "policy DROP of the chain FORWARD (iptables-legacy",
            "published ports and connections",
        ],
    ),
    (
        1,
        "ip6tables-legacy -N site; ip6tables-legacy -A site -j REJECT; ip6tables-legacy -A FORWARD -j site",
        &["forwarded IPv6 packets by rule 1 of the chain site (ip6tables-legacy"],
    ),
    (
        1,
        "iptables-nft -A INPUT -s 192.168.99.100 -p tcp --dport 7946 -j REJECT",
        &["7946/tcp from master by rule 1 of the chain INPUT (iptables-nft"],
    ),
    (
        2,
        // The daemon lets tasks get past that policy, which only closes the published port.
        "nft 'table inet guard {
            chain routed { type filter hook forward priority 0; policy drop; }
            chain local { type filter hook input priority 0; udp dport { 53, 4789 } drop; }
        }'",
        &[
            "4789/udp from master, node01 and node03",
            "chain local (nft, table inet guard)",
        ],
    ),
    (
        3,
        "iptables-legacy -A OUTPUT -p tcp --syn --dport 2377 -j DROP",
        &["2377/tcp to master by rule 1 of the chain OUTPUT"],
    ),
    (
        3,
        "sysctl -w net.ipv4.conf.eth1.forwarding=0",
        &["IP forwarding is turned off for eth1"],
    ),
];

#[test(
    slow,
    programs("docker", "nsenter", "curl", "ip", "nft", "iptables-legacy", "sysctl")
)]
fn firewalls_and_sysctls_are_named_and_their_remedies_work() {
    let cluster = healthy_swarm(User::Ordinary, 1, 3);
    let add_address = [
        "ip",
        "address",
        "add",
        "fd99::10/64",
        "dev",
        "eth1",
        "nodad",
    ];
    cluster
        .run_in_network(cluster.client_pid, &add_address)
        .expect_success();
    shell(&cluster, 1, "ip address add fd99::1/64 dev eth1 nodad");
    let urls = [
        "192.168.99.100:8080",
        "[fd99::1]:8080",
        "192.168.99.103:8080",
    ];
    expect_answers(&cluster, &urls);

    for (node, command, _) in FIREWALL_FAULTS {
        shell(&cluster, node, command);
    }

    for url in urls {
        let output = cluster.run_in_network(cluster.client_pid, &["curl", "-g", "-m", "0.5", url]);
        assert!(!output.succeeded, "{url} still answers");
    }
    let findings =
        FIREWALL_FAULTS.map(|(node, _, texts)| (node, expect_finding(&cluster, node, texts)));
    for (node, finding) in findings {
        run_remedy(&cluster, node, &finding.remedy);
    }
    let note = expect_finding(&cluster, 2, &["closes the published port 8080/tcp"]);
    run_remedy(&cluster, 2, &note.remedy);

    expect_healthy(&cluster);
    expect_answers(&cluster, &urls);

    // A task of the first node reaches another host.
    let task = task_process(&cluster, "master");
    cluster.curl(task, "192.168.99.101:8080").expect_success();

    // The handbook's commands are a remedy, too.
    let (_, section) = HANDBOOK.split_once("## iptables-legacy").unwrap();
    let (_, block) = section.split_once("```sh\n").unwrap();
    let (commands, _) = block.split_once("```").unwrap();
    let drop = "iptables-legacy -P FORWARD DROP; ip6tables-legacy -P FORWARD DROP";
    shell(&cluster, 3, drop);
    expect_finding(&cluster, 3, &["policy DROP of the chain FORWARD"]);
    shell(&cluster, 3, commands);
    expect_healthy(&cluster);
    expect_answers(&cluster, &urls);
}

#[test(slow, programs("docker", "nsenter", "curl", "prlimit", "faketime"))]
fn disks_limits_and_clocks_are_named() {
    let cluster = healthy_swarm(User::current(), 1, 2);
    let offset = cluster.session().home.join("clock-offset");
    fs::write(&offset, "+0\n").unwrap();
    let _daemon = restart_with_clock(&cluster, 2, offset.to_str().unwrap());
    expect_healthy(&cluster);

    // Certificates are valid for 90 days.
    fs::write(&offset, "+85d\n").unwrap();

    let daemon = cluster.nodes[0].daemon_pid;
    let open = fs::read_dir(format!("/proc/{daemon}/fd")).unwrap().count();
    let connections = hold_connections(&cluster, 0, 400);
    let limit = format!("--nofile={}:", open + connections.len() + 25);
    let mut prlimit = cluster.session().command("prlimit");
    assert!(
        prlimit
            .args(["--pid", &daemon.to_string(), &limit])
            .status()
            .unwrap()
            .success()
    );

    let data = cluster.data_dir(1);
    let disk_faults = [
        (
            "mount -t tmpfs -o size=32m disk $D; head -c 30m /dev/zero > $D/a",
            "is nearly full",
        ),
        ("cat /dev/zero > $D/b || true", "is full (no space left)"),
        ("mount -o remount,bind,ro $D", "is read-only"),
    ];
    for (command, text) in disk_faults {
        shell(&cluster, 1, &format!("D={data}; {command}"));
        expect_finding(&cluster, 1, &[&data, text]);
    }
    shell(&cluster, 1, &format!("umount -l {data}"));

    let files = expect_finding(&cluster, 0, &["file descriptors"]);
    run_remedy(&cluster, 0, &files.remedy);

    expect_finding(&cluster, 2, &["s ahead of that of the leader master"]);
    expect_finding(&cluster, 2, &["certificate expires in"]);
    fs::write(&offset, "+0\n").unwrap();
    expect_healthy(&cluster);
}

#[test(
    slow,
    root,
    programs("docker", "nsenter", "curl", "conntrack", "nft", "sysctl")
)]
fn filters_on_a_client_and_full_conntrack_tables_are_named() {
    let cluster = healthy_swarm(User::Root, 1, 1);
    let host = cluster.nodes[0].pid;
    let task = task_process(&cluster, "master");

    super::trace::expect_filters_on_the_client_noticed(&cluster);

    for (pid, text) in [(host, "of this host is"), (task, "of task web.")] {
        fill_conntrack(pid);
        expect_finding(
            &cluster,
            0,
            &["conntrack table", text, "full", "nf_conntrack_max="],
        );
        cluster
            .run_in_network(pid, &["conntrack", "-F"])
            .expect_success();
    }
    expect_healthy(&cluster);
}

/// Waits until several requests in a row are answered, so that local and remote tasks take part.
fn expect_answers(cluster: &Cluster, urls: &[&str]) {
    wait_or_explain("the published port answers", || {
        for url in urls.repeat(8) {
            let output =
                cluster.run_in_network(cluster.client_pid, &["curl", "-g", "-m", "3", url]);
            if !output.succeeded {
                return Err(format!("{output:?}"));
            }
        }
        Ok(())
    });
}

/// The process of the task on this node.
fn task_process(cluster: &Cluster, node: &str) -> u32 {
    let mut tasks = cluster.task_processes().into_iter();
    let is_on_node = |pid: &u32| {
        let args = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
        args.split('\0').nth(3) == Some(node)
    };
    tasks.find(is_on_node).unwrap()
}

/// Starts a daemon again, whose clock is ahead by the time in a file.
fn restart_with_clock(cluster: &Cluster, index: usize, file: &str) -> BackgroundCommand {
    let node = &cluster.nodes[index];
    kill_process(node.daemon_pid);
    wait_until("the daemon ends", TIMEOUT, || !is_running(node.daemon_pid));

    // libfaketime leaves files in /dev/shm.
    let script = format!(
        "mount -t tmpfs shm /dev/shm
        export LD_PRELOAD=$(faketime -m now printenv LD_PRELOAD)
        export FAKETIME_TIMESTAMP_FILE={file} FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1
        exec {} daemon --hostname {} --data-dir {} --host {} --engine none",
        cluster.session().program.display(),
        node.name,
        cluster.data_dir(index),
        node.docker_host,
    );
    cluster
        .session()
        .start_on_node(node.pid, &["sh", "-ec", &script])
}

/// Clients that follow the events of a daemon. Each takes one of its file descriptors.
fn hold_connections(cluster: &Cluster, node: usize, count: usize) -> Vec<UnixStream> {
    let socket = cluster.nodes[node]
        .docker_host
        .trim_start_matches("unix://");
    let connect = |_| {
        let mut stream = UnixStream::connect(socket).unwrap();
        stream
            .write_all(b"GET /events HTTP/1.1\r\nHost: daemon\r\n\r\n")
            .unwrap();
        stream
    };
    (0..count).map(connect).collect()
}

/// The limit is that of the whole computer, so the table of a namespace is filled with real flows.
fn fill_conntrack(pid: u32) {
    let max = fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max").unwrap();
    let max: u32 = max.trim().parse().unwrap();
    if max == 0 || max > 1 << 20 {
        cannot_run(format!("nf_conntrack_max is {max}"));
    }

    let fill = || {
        fs::write("/proc/sys/net/netfilter/nf_conntrack_udp_timeout", "600").unwrap();
        let server = UdpSocket::bind("0.0.0.0:0").unwrap();
        let port = server.local_addr().unwrap().port();

        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        for number in 0..max {
            let address = Ipv4Addr::from_bits(0x7f10_0000 + number);
            let _ = client.send_to(&[], (address, port));
        }
    };
    NetNs::of_process(pid).unwrap().run(fill).unwrap();
}
