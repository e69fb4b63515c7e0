//! How fast watches are, and what they cost while nothing changes.

use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use swarm_client::{clock, out};
use tokio::time::sleep;

use super::cluster::{Cluster, MANAGERS, ask};
use super::{Comparison, StoreArgs, node::Order};
use crate::error::BenchError;
use crate::managers::host::ManagerHost;
use crate::rows::Row;

pub(super) async fn measure(dir: &Path, plan: &StoreArgs) -> Result<Vec<Row>, BenchError> {
    let cluster = Cluster::start(dir, "watches", plan.nodes).await?;
    let mut traffic = Comparison::default();
    let mut delays = Vec::new();

    for round in 1..=plan.rounds {
        out::stderr_line(format_args!("watches, round {round} of {}", plan.rounds));
        let mut revision = set_keys(&cluster, plan.keys, true).await?;
        reach(&cluster, revision).await?;

        for _ in 0..20 {
            // The watchers are already waiting when the write begins.
            let write = async {
                sleep(Duration::from_millis(50)).await;
                let begin = clock::now();
                set_keys(&cluster, 1, true)
                    .await
                    .map(|written| (begin, written))
            };
            let ((begin, written), ()) = tokio::try_join!(write, reach(&cluster, revision + 1))?;
            delays.push(begin.elapsed().as_secs_f64() * 1e3);
            revision = written;
        }
        traffic.measured.push(idle_traffic(&cluster, plan).await);

        reach(&cluster, set_keys(&cluster, plan.keys, false).await?).await?;
        traffic.baseline.push(idle_traffic(&cluster, plan).await);
    }

    let mut rows = traffic.rows("idle_traffic", "empty", "bytes per second");
    rows.extend(Row::new("store/watch/all_nodes", delays, "ms"));
    Ok(rows)
}

async fn set_keys(cluster: &Cluster, count: u32, exist: bool) -> Result<u64, BenchError> {
    ask(cluster.first(), Order::SetKeys { count, exist }).await
}

/// Waits until the watches on all nodes have returned a revision.
async fn reach(cluster: &Cluster, revision: u64) -> Result<(), BenchError> {
    try_join_all(
        cluster
            .hosts
            .iter()
            .map(|host| ask::<()>(host, Order::Await(revision))),
    )
    .await?;
    Ok(())
}

/// Returns the bytes per second that an average worker sends and receives.
async fn idle_traffic(cluster: &Cluster, plan: &StoreArgs) -> f64 {
    sleep(Duration::from_millis(300)).await; // for the last acknowledgements
    let before = workers_traffic(cluster);
    sleep(Duration::from_secs(plan.idle.into())).await;
    (workers_traffic(cluster) - before) / f64::from(plan.nodes - MANAGERS) / f64::from(plan.idle)
}

fn workers_traffic(cluster: &Cluster) -> f64 {
    cluster
        .hosts
        .iter()
        .skip(MANAGERS.into())
        .map(ManagerHost::traffic)
        .sum()
}
