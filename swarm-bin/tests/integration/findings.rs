//! A node with a problem says so in `docker info` and in its log, until the problem ends.

use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, User, kill_process};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test(slow, programs("docker", "nsenter"))]
fn nodes_report_a_lost_leader_and_a_rejected_certificate() {
    let cluster = Cluster::start(User::current(), 3);
    let (manager, other_manager, worker) = (0, 1, 2);
    cluster
        .docker(manager, "swarm init --advertise-addr eth1")
        .expect_success();
    cluster.join(manager, other_manager, "manager");
    cluster.join(manager, worker, "worker");
    assert_eq!(warnings(&cluster, worker), "");

    // One of two managers is no quorum.
    kill_process(cluster.nodes[other_manager].daemon_pid);
    for node in [manager, worker] {
        expect_finding(&cluster, node, "finds no leader");
    }

    let _daemon = cluster.start_daemon(other_manager);
    for node in [manager, worker] {
        wait_until("the finding ends", TIMEOUT, || {
            warnings(&cluster, node).is_empty() && cluster.daemon_log(node).contains("resolved")
        });
    }

    // Another swarm takes over the addresses of the managers.
    for node in [other_manager, manager] {
        cluster.docker(node, "swarm leave --force").expect_success();
    }
    expect_finding(&cluster, worker, "reaches no manager");
    let own_port = format!("{}:2377", cluster.nodes[worker].addr);
    assert!(!warnings(&cluster, worker).contains(&own_port));
    cluster
        .docker(manager, "swarm init --advertise-addr eth1")
        .expect_success();
    expect_finding(&cluster, worker, "a certificate is rejected");
}

fn expect_finding(cluster: &Cluster, node: usize, text: &str) {
    wait_until(&format!("node {node} reports {text:?}"), TIMEOUT, || {
        warnings(cluster, node).contains(text) && cluster.daemon_log(node).contains(text)
    });
}

fn warnings(cluster: &Cluster, node: usize) -> String {
    let format = "{{range .Warnings}}{{.}}{{end}}";
    let output = cluster.docker_args(node, &["info", "--format", format]);
    output.expect_success().trim().to_owned()
}
