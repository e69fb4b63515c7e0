//! Puts per second on one manager and on one member of etcd.

use std::path::{Path, PathBuf};
use std::time::Duration;

use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};

use super::{Comparison, StoreArgs, cluster::Cluster};
use crate::error::BenchError;
use crate::managers::load::Load;
use crate::managers::writes::{Etcd, put};
use crate::rows::Row;

pub(super) async fn measure(dir: &Path, plan: &StoreArgs) -> Result<Vec<Row>, BenchError> {
    let mut cluster = Cluster::start(dir, "writes", 1).await?;
    let etcd = Etcd::start(&mut cluster.lab, dir, plan.etcd.as_deref()).await;

    let mut rates = Comparison::default();
    let mut sides = vec![(cluster.first().socket(), &mut rates.measured)];
    match &etcd {
        Ok(etcd) => sides.push((etcd.socket.clone(), &mut rates.baseline)),
        Err(error @ BenchError::Absent { .. }) => out::stderr_line(error),
        Err(error) => return Err(BenchError::program("etcd", error)),
    }

    for round in 1..=plan.rounds {
        out::stderr_line(format_args!("writes, round {round} of {}", plan.rounds));
        for (socket, samples) in &mut sides {
            samples.push(rate(socket.clone(), plan).await?);
        }
        sides.reverse(); // no side is always measured first
    }
    Ok(rates.rows("writes", "etcd", "per second"))
}

async fn rate(socket: PathBuf, plan: &StoreArgs) -> Result<f64, BenchError> {
    let load = Load {
        socket,
        connections: plan.clients,
        request: |number| put(number % 10_000), // ever new keys would fill the store
    };

    let begin = clock::now();
    let count = load
        .send(0, u32::MAX, Duration::from_secs_f64(plan.seconds))
        .await
        .context("put a key")?;
    Ok(f64::from(count) / begin.elapsed().as_secs_f64())
}
