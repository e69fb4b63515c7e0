//! Text from other nodes and from specifications cannot forge log lines or control a terminal.

use std::time::Duration;

use serde_json::Value;
use test_harness::wait_until;

use crate::common::{BackgroundCommand, Cluster, User, is_running, kill_process};

const TIMEOUT: Duration = Duration::from_secs(30);
/// An escape sequence, a line break, a C1 control and a right-to-left override.
const HOSTILE: &str = "x\x1b[2J\nFORGED\u{9b}\u{202e}";

#[test(slow, programs("docker"))]
fn commands_escape_the_text_of_specifications() {
    let cluster = start_swarm_with_hostile_service();

    for command in [
        "service ls",
        "service ls --json",
        "service ps --no-trunc web",
        "service inspect web",
        "service update -d --replicas 2 web",
        "info",
        "doctor",
    ] {
        let output = cluster.swarm_bin(0, command);
        assert_harmless(command, &output.stdout);
        assert_harmless(command, &output.stderr);
    }

    let inspected = cluster.swarm_bin(0, "service inspect web").expect_success();
    let inspected: Value = serde_json::from_str(&inspected).unwrap();
    assert_eq!(inspected[0]["Spec"]["Labels"]["note"], HOSTILE);
}

#[test(slow, programs("docker"))]
fn task_errors_are_safe_for_the_docker_command() {
    let cluster = start_swarm_with_hostile_service();
    assert_harmless("docker service ps", &task_errors(&cluster));
}

#[test(slow, programs("docker", "nsenter"))]
fn a_host_name_with_control_characters_does_not_enter_the_swarm() {
    let cluster = Cluster::start(User::current(), 3);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    cluster.join(0, 1, "worker");

    // A node that is not a member yet reports the problem to its own user.
    let _newcomer = restart_with_hostile_name(&cluster, 2);
    let token = cluster
        .docker(0, "swarm join-token -q worker")
        .expect_success();
    let join = format!("swarm join --token {token} {}:2377", cluster.nodes[0].addr);
    for command in [join.as_str(), "swarm init --advertise-addr eth1"] {
        let error = cluster.docker(2, command).expect_error();
        assert!(error.contains("contains control characters"), "{error}");
    }

    // A member bypasses that check, as a compromised node would.
    let _member = restart_with_hostile_name(&cluster, 1);
    wait_until("the leader rejects the node", TIMEOUT, || {
        cluster
            .daemon_log(0)
            .contains("contains control characters")
    });
    assert_harmless("the log", &cluster.daemon_log(0));
    let names = cluster.docker(0, "node ls --format {{.Hostname}}");
    assert_eq!(names.expect_success(), "master\nnode01\n");
}

fn restart_with_hostile_name(cluster: &Cluster, index: usize) -> BackgroundCommand {
    let node = &cluster.nodes[index];
    kill_process(node.daemon_pid);
    wait_until("the daemon exits", TIMEOUT, || !is_running(node.daemon_pid));

    let args = [
        cluster.session().program.to_str().unwrap(),
        "daemon",
        "--hostname",
        HOSTILE,
        "--data-dir",
        &cluster.data_dir(index),
        "--host",
        &node.docker_host,
    ];
    let daemon = cluster.session().start_on_node(node.pid, &args);
    wait_until("the daemon responds", TIMEOUT, || {
        cluster.docker(index, "version").succeeded
    });
    daemon
}

/// The worker rejects the service's tasks with an error that quotes the image.
fn start_swarm_with_hostile_service() -> Cluster {
    let cluster = Cluster::start(User::current(), 2);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();

    let label = format!("note={HOSTILE}");
    let image = format!("host:///{HOSTILE}");
    let line = "service create -d --no-resolve-image --name web --label";
    let mut args = Vec::from_iter(line.split(' '));
    args.extend([label.as_str(), image.as_str()]);
    cluster.docker_args(0, &args).expect_success();

    wait_until("a task is rejected", TIMEOUT, || {
        task_errors(&cluster).contains("FORGED")
    });
    cluster
}

fn task_errors(cluster: &Cluster) -> String {
    cluster
        .docker(0, "service ps --no-trunc --format {{.Error}} web")
        .expect_success()
}

#[track_caller]
fn assert_harmless(source: &str, text: &str) {
    let has_control = text.contains(['\x1b', '\u{9b}', '\u{202e}']);
    assert!(
        !has_control && !text.contains("\nFORGED"),
        "{source}: {text:?}"
    );
}
