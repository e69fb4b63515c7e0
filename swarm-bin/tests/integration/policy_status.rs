//! Policies while a daemon is away: what the status says, and what stopping tasks keep.

use std::{process::Command, time::Duration};

use serde_json::{Value, json};
use test_harness::{wait_for, wait_until};

use crate::common::{Cluster, CommandOutput, User, is_running, kill_process, terminate_process};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test(slow, programs("docker", "nsenter", "prlimit"))]
fn a_change_is_pending_until_a_failing_or_stopped_node_has_applied_it() {
    let cluster = start();
    wait_until("the policies are applied", TIMEOUT, || is_applied(&cluster));

    // The worker receives this change, but cannot apply it until it may open files again.
    limit_open_files(cluster.nodes[1].daemon_pid, 3);
    cluster
        .docker(0, "service update -d --label-add allow-to=none shop_db")
        .expect_success();
    wait_until("the change is rejected", TIMEOUT, || {
        cluster.daemon_log(1).contains("rejected a workload")
    });
    let status = ask(&cluster, "policies --json shop_db");
    assert_eq!(status["services"][0]["pending_nodes"], json!(["node01"]));
    limit_open_files(cluster.nodes[1].daemon_pid, 1024);
    wait_until("the change is retried", TIMEOUT, || is_applied(&cluster));

    kill_process(cluster.nodes[1].daemon_pid);
    cluster
        .docker(0, "service update -d --label-add policy-mode=audit shop_db")
        .expect_success();
    let status = ask(&cluster, "policies --json shop");
    let [api, db] = &status["services"].as_array().unwrap()[..] else {
        panic!("the stack has two services: {status}");
    };
    assert_eq!(api["mode"], "open");
    assert_eq!(api["pending_nodes"], json!([]));
    assert_eq!(db["mode"], "audited");
    assert_eq!(db["pending_nodes"], json!(["node01"]));
    assert_eq!(status["nodes"][1]["state"], "unreachable");

    wait_until("the daemon ends", TIMEOUT, || {
        !is_running(cluster.nodes[1].daemon_pid)
    });
    let daemon = cluster.start_daemon(1);
    wait_until("the change is applied", TIMEOUT, || is_applied(&cluster));
    daemon.kill();
}

#[test(slow, programs("curl", "docker", "nsenter"))]
fn a_removed_stack_keeps_its_names_and_policies_across_a_restart() {
    let cluster = start();
    wait_until("the database answers", TIMEOUT, || {
        connects(&cluster, "shop_api", "shop_db")
    });

    cluster
        .docker(0, "service rm shop_api shop_db")
        .expect_success();
    terminate_process(cluster.nodes[1].daemon_pid);
    wait_until("the daemon ends", TIMEOUT, || {
        !is_running(cluster.nodes[1].daemon_pid)
    });
    let daemon = cluster.start_daemon(1);
    wait_until("the new daemon has made a pass", TIMEOUT, || {
        is_applied(&cluster)
    });

    for name in ["shop_db", "tasks.shop_db"] {
        wait_until(name, TIMEOUT, || connects(&cluster, "shop_api", name));
    }
    assert!(connects(&cluster, "guest", "shop_api"));
    assert!(!connects(&cluster, "guest", "shop_db"));
    daemon.kill();
}

/// The database runs on the worker. The stack's tasks ignore their stop signal.
fn start() -> Cluster {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    cluster
        .docker(0, "network create -d overlay app")
        .expect_success();

    let stack =
        "--label com.docker.stack.namespace=shop --stop-signal SIGCONT --stop-grace-period 5m";
    for options in [
        format!("shop_db {stack} --constraint node.role==worker --label allow-from=api"),
        format!("shop_api {stack} --constraint node.role==manager"),
        "guest --constraint node.role==manager".to_owned(),
    ] {
        let create = format!("service create -d --network app --name {options} hello");
        cluster.docker(0, &create).expect_success();
    }
    wait_until("the tasks run", TIMEOUT, || {
        cluster
            .docker(0, "service ls")
            .stdout
            .matches("1/1")
            .count()
            == 3
    });
    cluster
}

fn limit_open_files(pid: u32, limit: u32) {
    let args = [format!("--pid={pid}"), format!("--nofile={limit}:")];
    CommandOutput::run(Command::new("prlimit").args(args)).expect_success();
}

/// Returns the first status in which the manager's own node is up to date.
fn ask(cluster: &Cluster, line: &str) -> Value {
    wait_for("the manager has applied the change", TIMEOUT, || {
        let output = cluster.swarm_bin(0, line).expect_success();
        let status: Value = serde_json::from_str(&output).unwrap();
        (status["nodes"][0]["state"] == "applied").then_some(status)
    })
}

fn is_applied(cluster: &Cluster) -> bool {
    cluster
        .swarm_bin(0, "policies")
        .stdout
        .contains("Applied on 2 of 2 nodes.")
}

fn connects(cluster: &Cluster, client: &str, server: &str) -> bool {
    let request = format!("swarm-bin enter {client} -- curl -fsS -m 10 {server}:8080");
    crate::handbook::execute(cluster, "master", &request).succeeded
}
