//! `swarm-bench faults`: a swarm under load, and one fault after another.
//!
//! ```text
//!   writers ─ one for each manager ─▶ managers ◀─┬─ fault, end of the fault
//!      └─ acknowledged writes ──────▶ compared   │
//!   client ─ published port ────────▶ tasks ◀────┘
//! ```

mod fault;
mod machine;
mod outcome;
mod swarm;
mod writers;

use std::collections::BTreeMap;
use std::path::Path;

use clap::ValueEnum as _;
use swarm_client::out;

use self::fault::{Fault, Trial};
use self::outcome::Outcome;
use self::swarm::Swarm;
use crate::error::BenchError;
use crate::rows::Row;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Causes faults in a swarm under load, and looks for lost writes; needs root
///
/// Starts three managers and a worker in namespaces of this computer. Each has an ext4 file system
/// in a file below TMPDIR, and a task of a published service. Fails if a write was acknowledged,
/// but is missing afterwards on any manager.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Faults of one machine affect the leader, a follower and the worker in turn.

Rows:
  FAULT/no_writes        longest time between two acknowledged writes
  FAULT/recovery         from the end of the fault until all three managers answer with all writes
  FAULT/failed_writes    writes without a positive answer within 5 s, including those to a faulty manager
  FAULT/failed_requests  of 100 per second to the published port, at the nodes that are connected
  FAULT/replaced_tasks   of the 4 tasks
  power_cut/traffic      until the last request that failed
  power_cut/tasks        until the task of the machine runs elsewhere
  lost_writes            acknowledged writes that are missing

Examples:
  swarm-bench faults
  swarm-bench faults --only pause,power_cut --count 30
  swarm-bench faults --count 312 --json")]
pub(crate) struct FaultsArgs {
    /// Number of faults; each takes about 7 s
    #[arg(long, default_value_t = 39)]
    count: u32,
    /// Causes only these faults
    #[arg(long, value_delimiter = ',', value_name = "FAULTS")]
    only: Vec<Fault>,
}

impl FaultsArgs {
    /// Runs the faults and prints the report.
    ///
    /// # Errors
    ///
    /// A write is lost, or the swarm did not recover.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        machine::check_programs()?;
        let outcomes = run_with_swarms(dir, self.cause_faults(dir))?;

        let all = outcomes.values().flatten();
        let lost: Vec<&str> = all.flat_map(|it| &it.lost).map(String::as_str).collect();
        let mut rows = Vec::new();
        for (fault, outcomes) in &outcomes {
            rows.extend(outcome::rows(*fault, outcomes));
        }
        rows.extend(Row::new("lost_writes", vec![lost.len() as f64], "writes"));

        let report = SwarmReport {
            benchmark: "faults",
            parameters: vec![("faults", self.count.into())],
            rows,
        };
        out::line(report.render(json));

        if !lost.is_empty() {
            let message = format!("lost writes: {}", lost.join(", "));
            return Err(BenchError::program("managers", message));
        }
        Ok(())
    }

    async fn cause_faults(&self, dir: &Path) -> Result<BTreeMap<Fault, Vec<Outcome>>, BenchError> {
        let mut swarm = Swarm::start(dir).await?;
        let mut outcomes = BTreeMap::<Fault, Vec<Outcome>>::new();

        for (number, trial) in (1..=self.count).zip(self.trials()) {
            let Trial { fault, .. } = trial;
            let title = format!("{number} of {}   {fault}, {:?}", self.count, trial.victim());
            match Outcome::measure(&mut swarm, trial).await {
                Ok(outcome) => {
                    out::stderr_line(format_args!("{title}: {outcome}"));
                    outcomes.entry(fault).or_default().push(outcome);
                }
                Err(error) => {
                    print_logs(&swarm);
                    return Err(BenchError::program(title, error));
                }
            }
        }
        Ok(outcomes)
    }

    /// Each selected fault in turn, without an end.
    fn trials(&self) -> impl Iterator<Item = Trial> {
        let faults = if self.only.is_empty() {
            Fault::value_variants()
        } else {
            &self.only
        };
        (0..).flat_map(move |round| faults.iter().map(move |&fault| Trial { fault, round }))
    }
}

/// The logs are deleted with the machines.
fn print_logs(swarm: &Swarm) {
    for machine in swarm.machines() {
        let lines = machine.last_log_lines(LOG_LINES);
        out::stderr_line(format_args!("\nlog of {}:\n{lines}", machine.name));
    }
}

const LOG_LINES: usize = 40;
