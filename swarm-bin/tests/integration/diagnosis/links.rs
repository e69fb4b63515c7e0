//! Faults between the hosts, faults of the whole swarm, and `doctor`.

use std::{fs, path::Path};

use serde_json::Value;
use test_harness::wait_until;

use super::{
    TIMEOUT, expect_finding, expect_healthy, findings, healthy_swarm, run_remedy,
    trace::expect_failure, warnings,
};
use crate::common::{Cluster, CommandOutput, User, is_running, terminate_process};

#[test(slow, programs("docker", "nsenter", "nft", "ip", "curl"))]
fn blocked_ports_and_a_small_mtu_are_named_with_their_nodes() {
    let cluster = healthy_swarm(User::current(), 3, 2);
    let report = cluster.swarm_bin(3, "doctor").expect_success();
    assert!(report.contains("5 of 5 answer"), "{report}");

    drop_in_switch(
        &cluster,
        &[
            (1, 2, "udp dport 4789"),
            (3, 4, "udp dport 4789"),
            (4, 3, "udp dport 4789"),
            (1, 3, "udp dport 7946"),
            (2, 4, "tcp dport 7946"),
            (3, 0, "tcp dport 2377"),
            (4, 1, "meta l4proto udp ip length > 1380"),
        ],
    );
    let expected = [
        (1, "4789/udp from node01 to node02 does not get through"),
        (2, "4789/udp from node01 to node02 does not get through"),
        (3, "4789/udp from node04 to node03 does not get through"),
        (4, "4789/udp from node03 to node04 does not get through"),
        (1, "7946/udp from node01 to node03 does not get through"),
        (3, "7946/udp between node03 and node01 does not get through"),
        (2, "7946/tcp from node02 to node04 does not get through"),
        (3, "2377/tcp from node03 to master does not get through"),
        (4, "the path MTU from node04 to node01 is 1380"),
    ];
    for (node, text) in expected {
        expect_finding(&cluster, node, &[text]);
    }

    // The disk of a machine that runs other tests can really be slow.
    let mut all = findings(&cluster);
    all.retain(|finding| finding.cause != "slow_disk");
    assert_eq!(all.len(), expected.len(), "{all:#?}");

    // They appear wherever operators look.
    let (node, text) = expected[0];
    wait_until("the node's status has the finding", TIMEOUT, || {
        let status = cluster.docker(0, "node inspect node01 -f {{.Status.Message}}");
        status.stdout.contains(text)
    });
    assert!(cluster.swarm_bin(0, "node ls").stderr.contains(text));
    wait_until("the manager points to the node", TIMEOUT, || {
        warnings(&cluster, 0).contains("other nodes report problems: node01")
    });
    assert_eq!(log(&cluster, node).matches(text).count(), 1);

    let doctor = cluster.swarm_bin(3, "doctor");
    let line = format!("PROBLEM (node01, node02): {text}");
    assert!(
        !doctor.succeeded && doctor.stdout.contains(&line),
        "{doctor:?}"
    );

    let small_mtu = expect_finding(&cluster, 4, &["path MTU"]);
    run_remedy(&cluster, 4, &small_mtu.remedy);
    drop_in_switch(&cluster, &[(4, 1, "meta l4proto udp ip length > 1380")]);
    expect_healthy(&cluster);
    cluster.swarm_bin(0, "doctor").expect_success();
}

#[test(slow, programs("docker", "nsenter", "nft", "ip", "curl"))]
fn a_tunnel_that_loses_packets_is_named() {
    let cluster = healthy_swarm(User::current(), 1, 1);

    // Every second large packet, so that the test does not depend on luck.
    let some = "udp dport 4789 ip length > 1000 numgen inc mod 2 0";
    drop_in_switch(&cluster, &[(0, 1, some)]);
    let text = "4789/udp from master to node01 loses packets";
    expect_finding(&cluster, 0, &[text]);

    let doctor = cluster.swarm_bin(1, "doctor");
    assert!(!doctor.succeeded, "{doctor:?}");
    for text in [
        "Traffic:  1 of 2",
        "all of them full-size",
        "The cause is unknown",
    ] {
        assert!(doctor.stdout.contains(text), "{doctor:?}");
    }

    drop_in_switch(&cluster, &[]);
    expect_healthy(&cluster);
}

#[test(slow, programs("docker", "nsenter", "nft", "ip", "curl"))]
fn a_node_without_gossip_is_told_from_one_that_is_down() {
    let cluster = healthy_swarm(User::current(), 3, 1);
    let (failed, without_gossip) = (2, 3);

    let mut rules = Vec::new();
    for other in 0..cluster.nodes.len() {
        rules.extend([(failed, other, ""), (other, failed, "")]);
        let gossip = "meta l4proto { tcp, udp } th dport 7946";
        rules.extend([
            (without_gossip, other, gossip),
            (other, without_gossip, gossip),
        ]);
    }
    drop_in_switch(&cluster, &rules);
    for command in [
        "service create -d --name nowhere --constraint node.labels.gpu==yes hello",
        "service create -d --name app --network front --constraint node.hostname==master hello",
        "service create -d --name late --network front --constraint node.hostname==node03 hello",
        "network create -d overlay --subnet 10.77.0.0/29 tiny",
        "service create -d --name crowd --network tiny --replicas 6 hello",
    ] {
        cluster.docker(0, command).expect_success();
    }

    expect_finding(
        &cluster,
        0,
        &["7946/tcp from master to node03 does not get through"],
    );
    expect_finding(
        &cluster,
        3,
        &["7946/udp between node03 and master and node01"],
    );
    expect_finding(&cluster, None, &["node node02 is down"]);
    expect_finding(
        &cluster,
        None,
        &["only 2 of 3 managers run, without node02"],
    );
    expect_finding(
        &cluster,
        None,
        &["service nowhere runs 0 of 1", "no suitable node"],
    );
    expect_finding(
        &cluster,
        None,
        &["network tiny has no free address in 10.77.0.0/29"],
    );
    for finding in findings(&cluster) {
        let is_about_link = finding.node.is_some() && finding.problem.contains("node02");
        assert!(!is_about_link, "{finding:?}");
    }

    // A worker opens a new session when gossip declares its manager dead, and answers no probe in between. After
    // losing the leader it goes through the other manager, so that can happen twice.
    for manager in &cluster.nodes[..2] {
        let manager = format!("addr={}:7946", manager.addr);
        wait_until("node03 has replaced its session", TIMEOUT, || {
            cluster
                .daemon_log(without_gossip)
                .lines()
                .skip_while(|line| !(line.contains("member is dead") && line.contains(&manager)))
                .any(|line| line.contains("session with the leader started"))
        });
    }

    super::trace::wait_for_tasks(&cluster, "app late");
    expect_failure(
        &cluster,
        0,
        "app late:8080",
        "backend",
        "gossip has not reached master",
    );

    // Without a leader, a node reports about itself.
    let doctor = cluster.swarm_bin(failed, "doctor --json");
    let report: Value = serde_json::from_str(&doctor.stdout).unwrap();
    assert!(!doctor.succeeded && report["error"].is_string(), "{report}");
    assert_eq!(report["findings"][0]["cause"], "no_leader");

    drop_in_switch(&cluster, &[]);
    cluster
        .docker(0, "service rm nowhere crowd")
        .expect_success();
    expect_healthy(&cluster);
}

#[test(variant, programs("docker", "nsenter", "nft", "ip", "curl"))]
fn a_failed_node_is_not_taken_for_blocked_ports_with_a_long_heartbeat() {
    let cluster = healthy_swarm(User::current(), 1, 2);
    let update = "swarm update --dispatcher-heartbeat 10m";
    cluster.docker(0, update).expect_success();

    drop_in_switch(&cluster, &[(0, 2, ""), (2, 0, ""), (1, 2, ""), (2, 1, "")]);
    expect_finding(&cluster, 0, &["no answer at all from node02"]);
    let silent = expect_finding(&cluster, 1, &["no answer at all from node02"]);
    for node in [0, 1] {
        assert!(!log(&cluster, node).contains("does not get through"));
    }

    run_remedy(&cluster, 0, &silent.remedy);
    expect_finding(&cluster, None, &["node node02 is down"]);
    drop_in_switch(&cluster, &[]);
    expect_healthy(&cluster);
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn everyday_operations_log_no_warning() {
    let cluster = healthy_swarm(User::current(), 3, 1);
    let create = "service create --name api --replicas 2 --network front hello";
    cluster.swarm_bin(0, create).expect_success();
    for command in [
        "service update --force --update-monitor 1s api",
        "node promote node03",
    ] {
        cluster.docker(0, command).expect_success();
    }
    wait_for_role(&cluster, 3, "true");

    // The leader restarts.
    terminate_process(cluster.nodes[0].daemon_pid);
    wait_until("the daemon ends", TIMEOUT, || {
        !is_running(cluster.nodes[0].daemon_pid)
    });
    let doctor = cluster.swarm_bin(0, "doctor");
    assert!(
        !doctor.succeeded && doctor.stdout.contains("cannot reach a daemon"),
        "{doctor:?}"
    );
    let restarted = cluster.start_daemon(0);
    expect_healthy(&cluster);

    cluster.docker(0, "node demote node03").expect_success();
    wait_for_role(&cluster, 3, "false");
    cluster.docker(3, "swarm leave").expect_success();
    expect_finding(&cluster, None, &["node node03 is down after leaving"]);
    cluster.swarm_bin(1, "doctor").expect_success();

    // Two nodes have its name now. The remedies remove the old one, and replace the authority.
    cluster.join(0, 3, "worker");
    for text in ["node node03 is down", "former managers"] {
        run_remedy(&cluster, 1, &expect_finding(&cluster, None, &[text]).remedy);
    }
    expect_healthy(&cluster);

    let mut logs: Vec<String> = (0..4).map(|node| log(&cluster, node)).collect();
    terminate_process(restarted.program_pid());
    logs.push(restarted.finish().stderr);
    for log in logs {
        assert!(log.contains(" INFO "), "{log}");

        // The disk of a machine that runs other tests can really be slow.
        let warnings = log
            .lines()
            .filter(|line| !line.contains("cause=SlowDisk"))
            .filter(|line| line.contains(" WARN ") || line.contains(" ERROR "));
        assert_eq!(Vec::from_iter(warnings), [""; 0]);
    }
}

/// Lets the switch drop these packets and no others: sender, receiver, and a match of nftables.
fn drop_in_switch(cluster: &Cluster, rules: &[(usize, usize, &str)]) {
    let switch = switch_namespace(cluster);
    let links = run_in(
        cluster,
        &switch,
        &["ip", "-br", "link", "show", "master", "switch"],
    );

    let mut script = "add table netdev faults; flush table netdev faults;".to_owned();
    for port in links.expect_success().lines() {
        let port = port.split(['@', ' ']).next().unwrap();
        script += &format!(
            "add chain netdev faults {port} {{ type filter hook ingress device {port} priority 0; }};"
        );
        for (from, to, packets) in rules {
            let (from, to) = (&cluster.nodes[*from].addr, &cluster.nodes[*to].addr);
            script += &format!(
                "add rule netdev faults {port} ip saddr {from} ip daddr {to} {packets} drop;"
            );
        }
    }
    run_in(cluster, &switch, &["nft", &script]).expect_success();
}

/// No process runs in the switch's namespace, but the parent of the nodes has it open.
pub(super) fn switch_namespace(cluster: &Cluster) -> String {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid)).unwrap();
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));

    let files = fs::read_dir(format!("/proc/{}/fd", parent.unwrap().trim())).unwrap();
    let mut namespaces = files.filter_map(|file| {
        let path = file.ok()?.path();
        let target = fs::read_link(&path).ok()?;
        target
            .to_str()?
            .starts_with("net:")
            .then(|| path.display().to_string())
    });
    let switch = namespaces
        .find(|namespace| run_in(cluster, namespace, &["ip", "link", "show", "switch"]).succeeded);
    switch.expect("a namespace with the switch")
}

pub(super) fn run_in(cluster: &Cluster, namespace: &str, args: &[&str]) -> CommandOutput {
    let option = format!("--net={namespace}");
    let mut command = cluster.session().nsenter(cluster.nodes[0].pid, &[&option]);
    CommandOutput::run(
        command
            .args(args)
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
    )
}

fn wait_for_role(cluster: &Cluster, node: usize, is_manager: &str) {
    wait_until("the node has its new role", TIMEOUT, || {
        let info = cluster.docker(node, "info -f {{.Swarm.ControlAvailable}}");
        info.stdout.trim() == is_manager
    });
}

fn log(cluster: &Cluster, node: usize) -> String {
    let file = Path::new(&cluster.data_dir(node)).with_file_name("daemon.log");
    fs::read_to_string(file).unwrap()
}
