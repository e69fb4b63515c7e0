//! Requests wait for temporary states of the managers instead of failing.

use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, User};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test(programs("docker", "nsenter"))]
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
    wait_until("the worker is ready", TIMEOUT, || {
        run(format!(
            "node inspect --format {{{{.Status.State}}}} {second}"
        ))
        .trim()
            == "ready"
    });
    run(format!("node promote {second}"));
    run(format!("node demote {third}"));
    wait_until("the managers have changed places", TIMEOUT, || {
        let is_done = is_manager(&cluster, 1) && !is_manager(&cluster, 2);
        is_done && !is_manager(&cluster, 0)
    });
}

fn is_manager(cluster: &Cluster, node: usize) -> bool {
    let format = "{{.Swarm.ControlAvailable}}";
    let info = cluster.docker_args(node, &["info", "--format", format]);
    info.expect_success().trim() == "true"
}
