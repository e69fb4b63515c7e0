//! `swarm-bench store`: the store of a program that embeds nodes.

mod cluster;
mod failover;
mod node;
mod proxy;
mod reads;
mod watches;
mod writes;

use std::path::{Path, PathBuf};

use clap::value_parser;
use swarm_client::out;

pub(crate) use self::cluster::{ask, start_program};
pub(crate) use self::node::{NodeArgs, Order};
use crate::error::BenchError;
use crate::rows::{RATIO, Row};
use crate::seconds::parse_seconds;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures writes, reads, watches and failover of the embedding program's store; needs root
///
/// Starts programs that embed a node in network namespaces, and etcd if it is installed. Takes about three minutes.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Rows:
  store/writes            puts per second over HTTP; /vs_etcd: divided by etcd's in the same round
  store/concurrent_reads  200 gets at once on a worker that is 40 ms from the leader; /vs_manager: divided by that on a manager
  store/watch/all_nodes   from the start of a put until the watches on all nodes have returned it
  store/idle_traffic      of a worker that watches --keys keys; /vs_empty: divided by that with an empty store
  store/proxy_traffic     from the leader to a subscriber of events during unrelated writes; /vs_idle: divided by that without
  store/failover/killed   from `kill -9` of the leader to the next write, during a flood; /vs_idle: divided by that without
  store/failover/silent   the same if the leader's host answers nothing, as after a power cut")]
pub(crate) struct StoreArgs {
    /// Number of rounds for writes, reads and watches
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Duration of the writes to each side
    #[arg(long, default_value_t = 2.0, value_parser = parse_seconds)]
    seconds: f64,
    /// Number of concurrent writers
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Number of watching nodes, of which three are managers
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u8).range(4..=200))]
    nodes: u8,
    /// Number of watched keys
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=50_000))]
    keys: u32,
    /// Duration of each measurement of idle traffic, in seconds
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    idle: u32,
    /// Number of failovers of each kind, with and without a flood
    #[arg(long, default_value_t = 7)]
    failovers: u32,
    /// Number of workloads that the proxy follows
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u8).range(1..=200))]
    workloads: u8,
    /// The program etcd [default: from PATH]
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
}

impl StoreArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// A node did not start, or a request failed.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let rows = run_with_swarms(dir, async {
            let mut rows = writes::measure(dir, &self).await?;
            rows.extend(reads::measure(dir, &self).await?);
            rows.extend(watches::measure(dir, &self).await?);
            rows.extend(failover::measure(dir, &self).await?);
            rows.extend(proxy::measure(dir, &self).await?);
            Ok(rows)
        })?;

        let parameters = vec![
            ("rounds", self.rounds.into()),
            ("seconds", self.seconds.into()),
            ("clients", self.clients.into()),
            ("nodes", self.nodes.into()),
            ("keys", self.keys.into()),
            ("idle", self.idle.into()),
            ("failovers", self.failovers.into()),
            ("workloads", self.workloads.into()),
        ];
        let report = SwarmReport {
            benchmark: "store",
            parameters,
            rows,
        };
        out::line(report.render(json));
        Ok(())
    }
}

/// One value per round for each of two sides.
#[derive(Default)]
struct Comparison {
    measured: Vec<f64>,
    baseline: Vec<f64>,
}

impl Comparison {
    fn rows(self, name: &str, baseline: &str, unit: &'static str) -> Vec<Row> {
        let ratios = self
            .measured
            .iter()
            .zip(&self.baseline)
            .map(|(measured, baseline)| measured / baseline)
            .collect();
        let rows = [
            Row::new(format!("store/{name}/vs_{baseline}"), ratios, RATIO),
            Row::new(format!("store/{name}"), self.measured, unit),
            Row::new(format!("store/{name}/{baseline}"), self.baseline, unit),
        ];
        rows.into_iter().flatten().collect()
    }
}
