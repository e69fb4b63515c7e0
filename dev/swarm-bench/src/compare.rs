//! `swarm-bench compare`: runs a benchmark with two builds in turns.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;
use swarm_client::out;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::process::own_program;
use crate::rows::{RATIO, Row};
use crate::swarms::SwarmReport;

/// Runs a benchmark with this build and another one in turns, and divides their results; needs root
///
/// The speed of a computer drifts by more than most changes of the code. Ratios of runs that follow
/// each other do not.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Example:
  swarm-bench compare ./older-swarm-bench dataplane --rounds 1 --only kernel_plane,embedded")]
pub(crate) struct CompareArgs {
    /// Number of runs of each build
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=1000))]
    turns: u32,

    /// The other build of swarm-bench
    other: PathBuf,

    /// The benchmark and its options
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    benchmark: Vec<String>,
}

#[derive(Deserialize)]
struct JsonReport {
    rows: Vec<JsonRow>,
}

#[derive(Deserialize)]
struct JsonRow {
    what: String,
    median: f64,
}

impl CompareArgs {
    /// Runs the benchmarks and prints the ratio of each row that both builds report.
    ///
    /// # Errors
    ///
    /// A run has failed.
    pub(crate) fn run(self, json: bool) -> Result<(), BenchError> {
        let mut ratios: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        for turn in 1..=self.turns {
            out::stderr_line(format_args!("turn {turn} of {}", self.turns));

            // Neither build always runs first.
            let (this, other) = if turn.is_multiple_of(2) {
                let other = self.medians(Command::new(&self.other))?;
                (self.medians(own_program())?, other)
            } else {
                let this = self.medians(own_program())?;
                (this, self.medians(Command::new(&self.other))?)
            };

            for (name, value) in this {
                let ratio = other.get(&name).map(|other| value / other);
                let ratios = ratios.entry(format!("{name}/vs_other")).or_default();
                ratios.extend(ratio.filter(|ratio| ratio.is_finite()));
            }
        }

        let rows = ratios.into_iter();
        let report = SwarmReport {
            benchmark: "compare",
            parameters: vec![("turns", self.turns.into())],
            rows: rows
                .filter_map(|(name, samples)| Row::new(name, samples, RATIO))
                .collect(),
        };
        out::line(report.render(json));
        Ok(())
    }

    fn medians(&self, mut build: Command) -> Result<BTreeMap<String, f64>, BenchError> {
        build
            .args(&self.benchmark)
            .arg("--json")
            .stderr(Stdio::inherit());
        let output = build.output().context("run a build of swarm-bench")?;
        if !output.status.success() {
            return Err(BenchError::program("swarm-bench", output.status));
        }

        let report: JsonReport = serde_json::from_slice(&output.stdout)
            .map_err(|error| BenchError::program("swarm-bench", error))?;
        Ok(report
            .rows
            .into_iter()
            .map(|row| (row.what, row.median))
            .collect())
    }
}
