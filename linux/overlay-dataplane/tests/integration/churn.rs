//! The work for some workloads does not hold up the others.

use std::time::Duration;

use overlay_dataplane::{Endpoint, Interface};
use test_harness::wait_until;
use tokio::time::Instant;

use crate::{
    cluster::Cluster,
    programs::{ip, shell},
};

/// Updates that nobody waits for are spaced out by up to 2 s once they have used their share of the time.
#[test(slow, namespaces, programs("ip"))]
fn a_host_that_is_busy_with_its_own_workloads_learns_of_remote_ones_at_once() {
    let cluster = Cluster::new(2);
    let plane = &cluster.planes[0];
    cluster.add_network(1, |_| {});
    cluster.add_workload(0, 11, &[1], None);
    cluster.add_workload(1, 12, &[1], None);

    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(2) {
        cluster.add_workload(0, 13, &[1], None);
        plane.update(|state| state.remove_workload("w13"));
        cluster.sync(0);
    }

    let remote = Endpoint::new("1", Interface::new("1", ip("10.0.1.77")));
    plane
        .update(|state| state.set_endpoint("remote", remote))
        .unwrap();
    wait_until(
        "the host has the new address",
        Duration::from_millis(1500),
        || shell(cluster.hosts[0].netns(), "ip neigh").contains("10.0.1.77"),
    );
}
