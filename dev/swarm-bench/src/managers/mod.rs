//! `swarm-bin bench managers`: writes, memory, restarts and elections of the managers.
//!
//! ```text
//!   clients ─ HTTP, unix socket ─▶ swarm-bin daemon ─▶ Raft log ┐ the same file system, one member each, fsync before each
//!           ─ HTTP, unix socket ─▶ etcd, JSON gateway ─▶ log    ┘ answer (writes)
//!   client ── service create ────▶ swarm-bin daemon, restarted with all tasks (tasks)
//!   client ── writes ────────────▶ three managers, whose leader is killed (elections)
//! ```

mod elections;
pub(crate) mod host;
mod load;
mod tasks;
mod writes;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use swarm_client::out;

use crate::error::BenchError;
use crate::launch::launch;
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
  swarm-bin bench managers
  swarm-bin bench managers --etcd /opt/etcd/bin/etcd --services 0 --elections 0
  swarm-bin bench managers --rounds 0 --services 1000 --elections 200 --json")]
pub struct ManagersArgs {
    #[command(flatten)]
    plan: ManagersPlan,
    /// Prints one JSON object
    #[arg(long)]
    json: bool,
}

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
struct ManagersPlan {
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

/// Runs the benchmark of the managers in its own PID namespace (internal)
///
/// Ends when standard input is closed.
#[derive(Clone, Debug, clap::Args)]
pub struct ManagersRunArgs {
    #[command(flatten)]
    plan: ManagersPlan,
    /// Directory for the files of the managers and of etcd
    #[arg(long)]
    dir: PathBuf,
    /// Prints one JSON object
    #[arg(long)]
    json: bool,
}

impl ManagersArgs {
    /// Runs the benchmark.
    ///
    /// # Errors
    ///
    /// It did not start.
    pub(crate) fn run(self) -> Result<ExitCode, BenchError> {
        let json = self.json.then(|| "--json".into());
        launch(
            "bench-managers-run",
            self.plan.command_line().into_iter().chain(json),
        )
    }
}

impl ManagersPlan {
    /// Returns the arguments that describe this plan.
    fn command_line(&self) -> Vec<OsString> {
        let Self {
            rounds,
            seconds,
            services,
            elections,
            ..
        } = self;
        let mut line = format!(
            "--rounds {rounds} --seconds {seconds} --services {services} --elections {elections}"
        );
        for count in &self.objects {
            line += &format!(" --objects {count}");
        }
        for count in &self.clients {
            line += &format!(" --clients {count}");
        }
        let mut args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        if let Some(etcd) = &self.etcd {
            args.extend(["--etcd".into(), etcd.into()]);
        }
        args
    }
}

impl ManagersRunArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// A manager did not start, or a request failed.
    pub fn run(self) -> Result<(), BenchError> {
        let rows = run_with_swarms(&self.dir, self.measure())?;
        let ManagersPlan {
            rounds,
            seconds,
            services,
            elections,
            ..
        } = self.plan;
        let parameters = vec![
            ("rounds", rounds.into()),
            ("seconds", seconds.into()),
            ("services", services.into()),
            ("elections", elections.into()),
        ];
        out::line(
            SwarmReport {
                benchmark: "managers",
                parameters,
                rows,
            }
            .render(self.json),
        );
        Ok(())
    }

    async fn measure(&self) -> Result<Vec<Row>, BenchError> {
        let mut rows = Vec::new();
        if self.plan.rounds > 0 {
            rows.extend(writes::measure(&self.dir, &self.plan).await?);
        }
        if self.plan.services > 0 {
            rows.extend(tasks::measure(&self.dir, self.plan.services).await?);
        }
        if self.plan.elections > 0 {
            rows.extend(elections::measure(&self.dir, self.plan.elections).await?);
        }
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct CommandLine {
        #[command(flatten)]
        plan: ManagersPlan,
    }

    #[test]
    fn a_plan_round_trips_through_the_command_line() {
        let words = "x --rounds 3 --seconds 0.5 --objects 7,8 --clients 9 --services 1 --elections 2 --etcd /a";
        let plan = CommandLine::parse_from(words.split(' ')).plan;
        let args = std::iter::once("x".into()).chain(plan.command_line());
        let parsed = CommandLine::parse_from(args).plan;
        assert_eq!(format!("{plan:?}"), format!("{parsed:?}"));
        assert_eq!(parsed.objects, [7, 8]);
    }
}
