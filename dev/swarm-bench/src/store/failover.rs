//! The time without a leader, with and without a flood of writes.

use std::path::Path;
use std::time::Duration;

use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::DemoError;
use tokio::time::sleep;

use super::cluster::{Cluster, MANAGERS, ask, start_program};
use super::{Comparison, StoreArgs, node::Order};
use crate::error::BenchError;
use crate::rows::Row;

#[derive(Clone, Copy)]
struct Trial {
    is_silent: bool,
    /// From the start of the flood to the failure.
    delay: Duration,
}

pub(super) async fn measure(dir: &Path, plan: &StoreArgs) -> Result<Vec<Row>, BenchError> {
    // Managers that have seen delays keep longer timeouts for minutes, so each side has its own cluster.
    let mut idle = Cluster::start(dir, "idle", MANAGERS).await?;
    let mut flooded = Cluster::start(dir, "flooded", MANAGERS).await?;

    let mut rows = Vec::new();
    for (name, is_silent) in [("failover/silent", true), ("failover/killed", false)] {
        let mut times = Comparison::default();
        for round in 1..=plan.failovers {
            out::stderr_line(format_args!("{name}, round {round} of {}", plan.failovers));

            // The leader dies at any time between two heartbeats.
            let delay = Duration::from_millis(1000 + u64::from(round) * 37 % 101);
            let trial = Trial { is_silent, delay };
            times.baseline.push(trial.run(&mut idle, 0).await?);
            times
                .measured
                .push(trial.run(&mut flooded, plan.clients).await?);
        }
        rows.extend(times.rows(name, "idle", "ms"));
    }
    Ok(rows)
}

impl Trial {
    /// Returns the milliseconds from the leader's failure until another manager has completed a write.
    async fn run(self, cluster: &mut Cluster, clients: u16) -> Result<f64, BenchError> {
        flood(cluster, clients).await?;
        sleep(self.delay).await;
        while !ask::<bool>(cluster.first(), Order::IsLeader).await? {
            cluster.hosts.rotate_left(1);
        }

        let mut leader = cluster.hosts.remove(0);
        let begin = clock::now();
        if self.is_silent {
            cluster
                .lab
                .disconnect(&leader.name)
                .map_err(DemoError::from)?;
        }
        leader.kill_daemon();
        ask::<u64>(
            cluster.first(),
            Order::SetKeys {
                count: 1,
                exist: true,
            },
        )
        .await?;
        let time = begin.elapsed().as_secs_f64() * 1e3;

        flood(cluster, 0).await?;
        if self.is_silent {
            // The old kernel would deliver what is left in the sockets, and the others would learn to wait longer.
            leader.reboot(&mut cluster.lab).context("reboot a host")?;
        }
        start_program(&mut leader)?;
        ask::<bool>(&leader, Order::IsLeader).await?;
        cluster.hosts.push(leader);
        Ok(time)
    }
}

async fn flood(cluster: &Cluster, clients: u16) -> Result<(), BenchError> {
    for host in &cluster.hosts {
        ask::<()>(host, Order::Flood(clients.div_ceil(MANAGERS.into()))).await?;
    }
    Ok(())
}
