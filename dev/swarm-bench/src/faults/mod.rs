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
use self::outcome::{Outcome, Writes};
use self::swarm::Swarm;
use crate::error::BenchError;
use crate::rows::Row;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Causes faults in a swarm under load, and looks for lost writes; needs root
///
/// Starts three managers and a worker in namespaces of this computer. Each has an ext4 file system
/// in a file below TMPDIR, and a task of a published service. Fails if a write was acknowledged,
/// but is missing afterwards on any manager. Also fails if the swarm does not recover from a fault;
/// the remaining faults are then caused in a new swarm.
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
  faults                 all faults that were caused
  unrecovered_faults     faults after which the swarm did not become healthy; the rows above omit them
  acknowledged_writes    writes with a positive answer
  unchecked_writes       acknowledged writes for which a manager could not be asked afterwards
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

/// What the faults so far have caused.
#[derive(Debug, Default)]
struct Results {
    recovered: BTreeMap<Fault, Vec<Outcome>>,
    /// The trials from which the swarm did not recover, each with its error.
    unrecovered: Vec<String>,
    writes: Writes,
}

impl FaultsArgs {
    /// Runs the faults and prints the report.
    ///
    /// # Errors
    ///
    /// A write is lost, or the swarm did not recover.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        machine::check_programs()?;
        let mut results = Results::default();
        let ended = run_with_swarms(dir, self.cause_faults(dir, &mut results));

        let report = SwarmReport {
            benchmark: "faults",
            parameters: vec![("faults", self.count.into())],
            rows: results.rows(),
        };
        out::line(report.render(json));

        let mut failures = results.failures();
        failures.extend(ended.err().map(|error| error.to_string()));
        if !failures.is_empty() {
            return Err(BenchError::program("faults", failures.join("\n")));
        }
        Ok(())
    }

    /// Ends early only if a new swarm does not start.
    async fn cause_faults(&self, dir: &Path, results: &mut Results) -> Result<(), BenchError> {
        let mut healthy = None;

        for (number, trial) in (1..=self.count).zip(self.trials()) {
            let mut swarm = match healthy.take() {
                Some(swarm) => swarm,
                None => Swarm::start(&dir.join(number.to_string())).await?,
            };

            let Trial { fault, .. } = trial;
            let title = format!("{number} of {}   {fault}, {:?}", self.count, trial.victim());
            match Outcome::measure(&mut swarm, trial, &mut results.writes).await {
                Ok(outcome) => {
                    out::stderr_line(format_args!("{title}: {outcome}"));
                    results.recovered.entry(fault).or_default().push(outcome);
                    healthy = Some(swarm);
                }
                Err(error) => {
                    let failure = format!("{title}: NOT RECOVERED: {error}");
                    print_logs(&swarm);
                    out::stderr_line(&failure);
                    results.unrecovered.push(failure);
                }
            }
        }
        Ok(())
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

impl Results {
    fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (fault, outcomes) in &self.recovered {
            rows.extend(outcome::rows(*fault, outcomes));
        }

        let recovered = self.recovered.values().flatten().count();
        let unrecovered = self.unrecovered.len();
        for (name, total, unit) in [
            ("faults", recovered + unrecovered, "faults"),
            ("unrecovered_faults", unrecovered, "faults"),
            ("acknowledged_writes", self.writes.acknowledged, "writes"),
            ("unchecked_writes", self.writes.unchecked, "writes"),
            ("lost_writes", self.writes.lost.len(), "writes"),
        ] {
            rows.extend(Row::new(name, vec![total as f64], unit));
        }
        rows
    }

    /// One line for each reason for which the benchmark fails.
    fn failures(self) -> Vec<String> {
        let mut failures = self.unrecovered;
        if !self.writes.lost.is_empty() {
            failures.push(format!("lost writes: {:?}", self.writes.lost));
        }
        failures
    }
}

/// The logs are deleted with the machines.
fn print_logs(swarm: &Swarm) {
    for machine in swarm.machines() {
        let lines = machine.last_log_lines(LOG_LINES);
        out::stderr_line(format_args!("\nlog of {}:\n{lines}", machine.name));
    }
}

const LOG_LINES: usize = 100;
