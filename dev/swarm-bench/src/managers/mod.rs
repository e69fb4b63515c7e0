//! `swarm-bench managers`: writes, memory, restarts and elections of the managers.
//!
//! ```text
//!   clients ─ HTTP, unix socket ─▶ swarm-bin daemon ─▶ Raft log ┐ the same file system, one member each, fsync before each
//!           ─ HTTP, unix socket ─▶ etcd, JSON gateway ─▶ log    ┘ answer (writes)
//!   client ── service create ────▶ swarm-bin daemon, restarted with all tasks (tasks)
//!   client ── writes ────────────▶ three managers, whose leader is killed (elections)
//! ```

pub(crate) mod elections;
pub(crate) mod host;
pub(crate) mod load;
mod tasks;
pub(crate) mod writes;

use std::path::{Path, PathBuf};

use swarm_client::out;

use crate::error::BenchError;
use crate::rows::Row;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures writes, memory, restarts and elections of the managers; needs root
///
/// Starts managers in network namespaces of this computer, and etcd beside them if it is installed.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Rows:
  writes/OBJECTS/CLIENTS           configs created per second over CLIENTS connections, with OBJECTS existing configs
  …/vs_etcd                        divided by the puts per second through etcd's JSON gateway in the same round
  service_create/first, …/last     time of `service create` with ten pending tasks, for the first and the last services
  manager/memory_per_task          memory of the daemon that the services and tasks have added
  manager/restart                  from the start of the killed daemon until it has stored the next write
  election                         from `kill -9` of the leader until another manager has stored a write
  election/silent                  the same if the leader's host answers nothing, as after a power cut
All processes share the CPU cores, so the rates also contain the costs of the clients, which are the same for both sides.

Examples:
  swarm-bench managers
  swarm-bench managers --etcd /opt/etcd/bin/etcd --services 0 --elections 0
  swarm-bench managers --rounds 0 --services 1000 --elections 200 --json")]
pub(crate) struct ManagersArgs {
    /// Number of rounds with writes
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(0..=1000))]
    rounds: u32,
    /// Duration of the writes to each side
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Numbers of existing configs, in ascending order
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "COUNT,…",
        default_value = "1000,100000"
    )]
    objects: Vec<u32>,
    /// Numbers of connections
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "COUNT,…",
        default_value = "64,256"
    )]
    clients: Vec<u16>,
    /// Number of services with ten pending tasks each
    #[arg(long, default_value_t = 10_000)]
    services: u32,
    /// Number of elections of each kind
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    elections: u32,
    /// The program etcd [default: from PATH]
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
}

impl ManagersArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// A manager did not start, or a request failed.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let rows = run_with_swarms(dir, self.measure(dir))?;

        let parameters = vec![
            ("rounds", self.rounds.into()),
            ("seconds", self.seconds.into()),
            ("services", self.services.into()),
            ("elections", self.elections.into()),
        ];
        let report = SwarmReport {
            benchmark: "managers",
            parameters,
            rows,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(&self, dir: &Path) -> Result<Vec<Row>, BenchError> {
        let mut rows = Vec::new();
        if self.rounds > 0 {
            rows.extend(writes::measure(dir, self).await?);
        }
        if self.services > 0 {
            rows.extend(tasks::measure(dir, self.services).await?);
        }
        if self.elections > 0 {
            rows.extend(elections::measure(dir, self.elections).await?);
        }
        Ok(rows)
    }
}
