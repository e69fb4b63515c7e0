//! What the daemon logs, depending on `RUST_LOG` and `--log-level`.

use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, User, is_running, kill_process, terminate_process};

#[test(programs("nsenter"))]
fn rust_log_applies_unless_it_is_invalid_or_overridden() {
    let cluster = Cluster::start(User::current(), 2);
    cluster
        .swarm_bin(0, "swarm init --advertise-addr eth1")
        .expect_success();
    let first = cluster.nodes[0].daemon_pid;
    kill_process(first);
    wait_until("the daemon exits", TIMEOUT, || !is_running(first));

    let log = run_daemon(&cluster, "RUST_LOG=trace", &[]);
    let is_request = |line: &str| {
        line.contains("/swarm/join\"}") && line.contains("served a request status=503")
    };
    assert!(log.lines().any(is_request), "{log}");
    assert!(!log.contains(SECRET), "{log}");

    for (variable, options, is_reported) in [
        ("RUST_LOG=", &[][..], false),
        ("RUST_LOG=loud", &[], true),
        ("RUST_LOG=trace", &["--log-level", "info"], false),
    ] {
        let log = run_daemon(&cluster, variable, options);
        assert!(
            log.contains("INFO swarm_node::node::follow: node is active"),
            "{log}"
        );
        assert!(!log.contains("DEBUG"), "{log}");
        assert_eq!(log.contains("ignoring RUST_LOG"), is_reported, "{log}");
    }
}

/// Sends a new daemon a secret in a body and in a query, and returns its log.
fn run_daemon(cluster: &Cluster, variable: &str, options: &[&str]) -> String {
    let node = &cluster.nodes[0];
    let program = cluster.session().program.to_str().unwrap();
    let dir = cluster.data_dir(0);
    let args = [
        "env",
        variable,
        program,
        "daemon",
        "--data-dir",
        &dir,
        "--host",
        &node.docker_host,
    ];
    let daemon = cluster
        .session()
        .start_on_node(node.pid, &[&args, options].concat());

    let list = format!("service ls --filter label={SECRET}");
    wait_until("the daemon responds", TIMEOUT, || {
        cluster.swarm_bin(0, &list).succeeded
    });
    cluster
        .swarm_bin(0, &format!("swarm join --token {SECRET} 192.0.2.1"))
        .expect_error();

    terminate_process(daemon.program_pid());
    daemon.finish().stderr
}

const SECRET: &str = "hunter2";
const TIMEOUT: Duration = Duration::from_secs(30);
