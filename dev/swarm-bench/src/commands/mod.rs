//! `swarm-bench commands`: the CPU time of everyday commands, beside Docker's own swarm mode.
//!
//! `scenarios` is the table of operations, and `meter` measures one of them in one swarm.

mod meter;
mod scenarios;

use std::path::{Path, PathBuf};

use clap::builder::PossibleValuesParser;
use overlay_lab::Lab;
use swarm_client::out;
use swarm_demo::DemoError;

use self::meter::Meter;
use self::scenarios::{SCENARIOS, Scenario};
use crate::containers::machine::{find_runtimes, mount_disks};
use crate::containers::swarm::Swarm;
use crate::error::BenchError;
use crate::rows::{RATIO, Row, side_by_side};
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures the CPU time of everyday commands beside Docker's swarm mode; needs root
///
/// Starts two swarms of two machines in namespaces of this computer, with the dockerd of
/// dev/scripts/runtimes and the images of dev/scripts/images. A wrong response ends the benchmark.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Rows:
  SCENARIO/OPERATION/SIZE   the CPU time of swarm-bin, dockerd and containerd on both machines
  …/docker                  the same in Docker's swarm mode
  …/vs_docker               divided by its result in the same round
  geometric_mean            of the medians of these ratios

Examples:
  swarm-bench commands                                takes about 9 minutes
  swarm-bench commands --only logs,tasks --rounds 1 --scales 1 --json")]
pub(crate) struct CommandsArgs {
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Runs each scenario at these multiples of its usual size
    #[arg(long, default_value = "1,10", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=20))]
    scales: Vec<u32>,
    /// Runs only these scenarios
    #[arg(long, value_delimiter = ',', value_name = "SCENARIO,…", value_parser = scenario_names())]
    only: Vec<String>,
    /// Folder of dev/scripts/runtimes [default: ~/.cache/overlay-runtimes]
    #[arg(long, value_name = "DIR")]
    runtimes: Option<PathBuf>,
}

impl CommandsArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// dockerd or the images are absent, a swarm did not start, or an operation failed or had a wrong result.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let runtimes = find_runtimes(self.runtimes.as_deref())?;
        let report = SwarmReport {
            benchmark: "commands",
            parameters: vec![
                ("rounds", self.rounds.into()),
                ("scales", self.scales.clone().into()),
            ],
            rows: run_with_swarms(dir, self.measure(dir, &runtimes))?,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(&self, dir: &Path, runtimes: &Path) -> Result<Vec<Row>, BenchError> {
        mount_disks(dir)?;
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let ours = Swarm::ours(&mut lab, dir, runtimes, ENGINE, IMAGES).await?;
        let dockers = Swarm::dockers(&mut lab, dir, runtimes, ENGINE, IMAGES).await?;

        let meters = [ours, dockers].map(Meter::new);
        for meter in &meters {
            meter.run_unmeasured(PREPARATION, 0).await?;
        }

        let mut rows = Vec::new();
        for scenario in SCENARIOS {
            if self.only.is_empty() || self.only.iter().any(|name| name == scenario.name) {
                for scale in &self.scales {
                    let size = scenario.size * scale;
                    rows.extend(self.compare(&meters, scenario, size).await?);
                }
            }
        }
        rows.extend(geometric_mean(&rows));
        Ok(rows)
    }

    /// Measures the operations of a scenario in both swarms. The swarm that begins changes with each round.
    async fn compare(
        &self,
        meters: &[Meter; 2],
        scenario: &Scenario,
        size: u32,
    ) -> Result<Vec<Row>, BenchError> {
        for meter in meters {
            meter.run_unmeasured(scenario.setup, size).await?;
        }

        let [ours, dockers] = meters;
        let mut rows = Vec::new();
        for operation in scenario.operations {
            let name = format!("{}/{}/{size}", scenario.name, operation.name);
            out::stderr_line(&name);

            let mut pairs = Vec::new();
            for round in 0..self.rounds {
                if round.is_multiple_of(2) {
                    let our_time = ours.measure(operation, size).await?;
                    pairs.push((our_time, dockers.measure(operation, size).await?));
                } else {
                    let docker_time = dockers.measure(operation, size).await?;
                    pairs.push((ours.measure(operation, size).await?, docker_time));
                }
            }
            rows.extend(side_by_side(&name, "CPU ms", pairs));
        }

        for meter in meters {
            meter.run_unmeasured("clean_up", size).await?;
        }
        Ok(rows)
    }
}

fn scenario_names() -> PossibleValuesParser {
    PossibleValuesParser::new(SCENARIOS.iter().map(|scenario| scenario.name))
}

fn geometric_mean(rows: &[Row]) -> Option<Row> {
    let logarithms: Vec<f64> = rows
        .iter()
        .filter(|row| row.unit == RATIO)
        .map(|row| row.summary.median.ln())
        .collect();
    let mean = logarithms.iter().sum::<f64>() / logarithms.len() as f64;
    Row::new("geometric_mean", vec![mean.exp()], RATIO)
}

const ENGINE: &str = "docker-stable";
const IMAGES: &[&str] = &["busybox.tar"];

/// The first container of a machine also pays for loading programs, and for the pause image.
const PREPARATION: &str = "
    docker network create --driver overlay --attachable bench
    docker run --rm --network bench busybox:test true
    docker -H $WORKER run --rm --network bench busybox:test true";
