//! Concurrent reads over a delayed link, on a worker and on a manager that does not lead.

use std::path::Path;
use std::time::Duration;

use overlay_lab::LinkQuality;
use swarm_client::{clock, out};
use swarm_demo::DemoError;

use super::cluster::{Cluster, MANAGERS, ask};
use super::{Comparison, StoreArgs, node::Order};
use crate::error::BenchError;
use crate::rows::Row;

pub(super) async fn measure(dir: &Path, plan: &StoreArgs) -> Result<Vec<Row>, BenchError> {
    let mut cluster = Cluster::start(dir, "reads", MANAGERS + 1).await?;
    let worker = cluster.hosts.pop().expect("a cluster has a host");
    while ask::<bool>(cluster.first(), Order::IsLeader).await? {
        cluster.hosts.rotate_left(1);
    }
    let follower = cluster.hosts.remove(0);

    for host in [&worker, &follower] {
        cluster
            .lab
            .set_quality(&host.name, LinkQuality::new(DELAY, 0.0))
            .map_err(DemoError::from)?;
        ask::<()>(host, Order::Read(1)).await?; // warms up the new link
    }

    let mut times = Comparison::default();
    let mut sides = [
        (&worker, &mut times.measured),
        (&follower, &mut times.baseline),
    ];
    for round in 1..=plan.rounds {
        out::stderr_line(format_args!("reads, round {round} of {}", plan.rounds));
        for (host, samples) in &mut sides {
            let begin = clock::now();
            ask::<()>(host, Order::Read(READS)).await?;
            samples.push(begin.elapsed().as_secs_f64() * 1e3);
        }
        sides.reverse(); // no side is always measured first
    }
    Ok(times.rows("concurrent_reads", "manager", "ms"))
}

const READS: u16 = 200;
/// In each direction.
const DELAY: Duration = Duration::from_millis(20);
