//! Faults of a node's own host.

use super::{expect_finding, expect_healthy, healthy_swarm, run_remedy, shell};
use crate::common::User;

#[test(programs("docker", "nsenter", "curl"))]
fn a_full_disk_is_named() {
    let cluster = healthy_swarm(User::current(), 1, 1);
    let data = cluster.data_dir(1);

    shell(
        &cluster,
        1,
        &format!("mount -t tmpfs -o size=4k full {data}"),
    );
    expect_finding(&cluster, 1, &[&data, "is full"]);

    run_remedy(&cluster, 1, &format!("\"umount {data}\""));
    expect_healthy(&cluster);
}
