//! Requests wait for temporary states of the managers instead of failing, and a crash during a
//! change of roles needs no operator.

use std::fs;
use std::thread;
use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, User, is_running, kill_process};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test(slow, programs("docker", "nsenter"))]
fn changes_of_roles_need_no_pause_between_them() {
    let cluster = Cluster::start(User::current(), 3);
    cluster.create_swarm("manager");
    let [first, second, third] = [0, 1, 2].map(|node| {
        let id = cluster.docker_args(node, &["info", "--format", "{{.Swarm.NodeID}}"]);
        id.expect_success().trim().to_owned()
    });
    let run = |line: String| cluster.docker(2, &line).expect_success();

    // The leader transfers its leadership while the second request arrives.
    run(format!("node demote {first} {second}"));
    run(format!("node rm --force {first}"));
    wait_until("one manager is left", TIMEOUT, || !is_manager(&cluster, 1));

    // The last manager can go when its successor has joined the Raft group.
    run(format!("node promote {second}"));
    run(format!("node demote {third}"));
    wait_until("the managers have changed places", TIMEOUT, || {
        let is_done = is_manager(&cluster, 1) && !is_manager(&cluster, 2);
        is_done && !is_manager(&cluster, 0)
    });
}

#[test(slow, programs("docker", "nsenter", "nft"))]
fn a_promotion_is_saved_before_the_node_gets_a_vote() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");

    block_manager_port(&cluster);
    cluster.docker(0, "node promote node01").expect_success();
    crash_when_member_is_saved(&cluster);

    let _daemon = cluster.start_daemon(1);
    wait_for_two_managers(&cluster);
}

#[test(slow, programs("docker", "nsenter", "nft"))]
fn the_join_of_a_manager_is_saved_before_it_gets_a_vote() {
    let cluster = Cluster::start(User::current(), 2);
    let run = |line: &str| cluster.docker(0, line).expect_success();
    run("swarm init --advertise-addr eth1");
    let token = run("swarm join-token -q manager");
    let join = format!("swarm join --token {token} {}", cluster.nodes[0].addr);

    block_manager_port(&cluster);
    thread::scope(|scope| {
        scope.spawn(|| cluster.docker(1, &join));
        crash_when_member_is_saved(&cluster);
    });

    let _daemon = cluster.start_daemon(1);
    wait_for_two_managers(&cluster);
}

/// A power cut can bring the former assignment back.
#[test(slow, programs("docker", "nsenter"))]
fn a_voter_keeps_its_log_although_its_saved_assignment_is_that_of_a_worker() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    let file = format!("{}/assignment.json", cluster.data_dir(1));
    wait_until("the assignment is saved", TIMEOUT, || {
        fs::exists(&file).unwrap()
    });
    let of_worker = fs::read(&file).unwrap();

    cluster.docker(0, "node promote node01").expect_success();
    wait_for_two_managers(&cluster);
    crash(&cluster);
    fs::write(&file, of_worker).unwrap();

    let _daemon = cluster.start_daemon(1);
    wait_for_two_managers(&cluster);
}

/// The leader adds no member that it cannot reach, so the second node stays before that step.
fn block_manager_port(cluster: &Cluster) {
    let rules = "add table inet block; \
        add chain inet block input { type filter hook input priority 0; }; \
        add rule inet block input tcp dport 2377 drop";
    nft(cluster, rules);
}

fn crash_when_member_is_saved(cluster: &Cluster) {
    let file = format!("{}/node.json", cluster.data_dir(1));
    wait_until("the Raft id is saved", TIMEOUT, || {
        fs::read_to_string(&file).is_ok_and(|text| !text.contains(r#""raft_id":null"#))
    });

    crash(cluster);
    nft(cluster, "delete table inet block");
}

fn nft(cluster: &Cluster, commands: &str) {
    let output = cluster.run_in_network(cluster.nodes[1].pid, &["nft", commands]);
    output.expect_success();
}

/// Kills the daemon of the second node.
fn crash(cluster: &Cluster) {
    let pid = cluster.nodes[1].daemon_pid;
    kill_process(pid);

    wait_until("the daemon has ended", TIMEOUT, || !is_running(pid));
}

/// Waits until the second node answers as a manager, and has a quorum with the first one.
fn wait_for_two_managers(cluster: &Cluster) {
    wait_until("there are two managers", TIMEOUT, || {
        let listed = cluster.docker(1, "node ls --format {{.ManagerStatus}}");
        let mut states: Vec<&str> = listed.stdout.split_whitespace().collect();
        states.sort_unstable();
        states == ["Leader", "Reachable"]
    });
}

fn is_manager(cluster: &Cluster, node: usize) -> bool {
    let format = "{{.Swarm.ControlAvailable}}";
    let info = cluster.docker_args(node, &["info", "--format", format]);
    info.expect_success().trim() == "true"
}
