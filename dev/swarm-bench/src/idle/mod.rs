//! `swarm-bench idle`: what a node costs while nothing happens on it, beside Docker's own swarm mode.
//!
//! Both swarms run at the same time. One node of each is measured as a worker, then as a follower, and finally
//! while a task keeps crashing on another node. At the end both swarms lose their leaders, to show what the traffic buys.

mod swarm;
mod usage;

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use overlay_lab::Lab;
use swarm_client::{clock, out};
use swarm_demo::DemoError;
use tokio::time::sleep;

use self::swarm::{Side, Swarm};
use self::usage::{FsyncCounter, Usage};
use crate::containers::machine::find_runtimes;
use crate::error::BenchError;
use crate::rows::{Row, side_by_side};
use crate::seconds::parse_seconds;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures the traffic, CPU, disk writes and memory of idle nodes beside Docker's swarm mode; needs root and strace
///
/// Starts two swarms of three machines in namespaces of this computer, with the dockerd of
/// dev/scripts/runtimes and the images of dev/scripts/images. TMPDIR must be on a disk.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Rows, each for all processes of one machine:
  worker/traffic        both directions, with headers
  worker/cpu            as a share of one core
  worker/memory         private memory
  worker/memory/pause   the part of it for pause containers
  worker/memory/daemon  the part of it for our daemon
  worker/fsyncs         only of our daemon, over all rounds
  follower/…            the same node as one of three managers
  crash_loop/disk       that follower's writes while a task on another node fails every 6 s
  failover              from unplugging the leader to the next write
  …/docker              the same in Docker's swarm mode
  …/vs_docker           divided by its result in the same round

Examples:
  swarm-bench idle                                    takes about 20 minutes
  swarm-bench idle --rounds 1 --seconds 16 --settle 1 --containers 1 --json")]
pub(crate) struct IdleArgs {
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Length of a worker's rounds; those of a follower take half as long
    #[arg(long, default_value_t = 60.0, value_parser = parse_seconds)]
    seconds: f64,
    /// Seconds between a change and the first round, in which the periodic checks slow down
    #[arg(long, default_value_t = 90.0, value_parser = parse_seconds)]
    settle: f64,
    /// Number of containers on each node
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=50))]
    containers: u16,
    /// Folder of dev/scripts/runtimes [default: ~/.cache/overlay-runtimes]
    #[arg(long, value_name = "DIR")]
    runtimes: Option<PathBuf>,
}

/// The rates of both measured nodes over the same time.
struct Round {
    ours: Usage,
    dockers: Usage,
}

/// Something that both swarms consume.
struct Quantity {
    name: &'static str,
    unit: &'static str,
    of: fn(&Usage) -> f64,
}

impl IdleArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// dockerd, strace or the images are absent, a swarm did not start, or its tasks did not.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let runtimes = find_runtimes(self.runtimes.as_deref())?;
        if statfs(dir).is_ok_and(|stats| stats.filesystem_type() == TMPFS_MAGIC) {
            return Err(BenchError::Absent {
                name: "a disk".to_owned(),
                remedy: "the kernel does not count writes to a tmpfs; set TMPDIR=/mnt".to_owned(),
            });
        }

        let report = SwarmReport {
            benchmark: "idle",
            parameters: vec![
                ("rounds", self.rounds.into()),
                ("seconds", self.seconds.into()),
                ("settle", self.settle.into()),
                ("containers", self.containers.into()),
            ],
            rows: run_with_swarms(dir, self.measure(dir, &runtimes))?,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(&self, dir: &Path, runtimes: &Path) -> Result<Vec<Row>, BenchError> {
        let settle = Duration::from_secs_f64(self.settle);
        let length = Duration::from_secs_f64(self.seconds);
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let ours = Swarm::start(Side::Ours, &mut lab, dir, runtimes).await?;
        let dockers = Swarm::start(Side::Docker, &mut lab, dir, runtimes).await?;

        out::stderr_line("a worker");
        ours.run_containers(self.containers.into()).await?;
        dockers.run_containers(self.containers.into()).await?;
        sleep(settle).await;
        let fsyncs = FsyncCounter::start(&ours.other.node)?;
        let rounds = self.run_rounds(&ours, &dockers, length).await?;

        let mut rows = compare("worker", &rounds, &[TRAFFIC, CPU, MEMORY]);
        let pause = rounds.iter().map(|round| round.ours.pause_memory / 1e6);
        rows.extend(Row::new("worker/memory/pause", pause.collect(), "MB"));
        let daemon = rounds.iter().map(|round| round.ours.daemon_memory / 1e6);
        rows.extend(Row::new("worker/memory/daemon", daemon.collect(), "MB"));
        let fsyncs = vec![fsyncs.finish()? * HOUR];
        rows.extend(Row::new("worker/fsyncs", fsyncs, "per hour"));

        out::stderr_line("a follower");
        ours.promote_workers().await?;
        dockers.promote_workers().await?;
        sleep(settle).await;
        let rounds = self.run_rounds(&ours, &dockers, length / 2).await?;
        rows.extend(compare("follower", &rounds, &[TRAFFIC, CPU, DISK]));

        // The wait fills the task history, after which each restart also deletes a task.
        out::stderr_line("a crash loop");
        ours.start_crash_loop().await?;
        dockers.start_crash_loop().await?;
        sleep(settle / 2).await;
        let rounds = self.run_rounds(&ours, &dockers, length / 2).await?;
        rows.extend(compare("crash_loop", &rounds, &[DISK]));

        out::stderr_line("failovers");
        let mut seconds = Vec::new();
        for round in 0..self.rounds {
            let our_time = ours.fail_over(&mut lab, round).await?;
            seconds.push((our_time, dockers.fail_over(&mut lab, round).await?));
        }
        rows.extend(side_by_side("failover", "s", seconds));
        Ok(rows)
    }

    async fn run_rounds(
        &self,
        ours: &Swarm,
        dockers: &Swarm,
        length: Duration,
    ) -> Result<Vec<Round>, BenchError> {
        let mut rounds = Vec::new();
        for _ in 0..self.rounds {
            let (ours, dockers) = tokio::try_join!(rates(ours, length), rates(dockers, length))?;
            rounds.push(Round { ours, dockers });
        }

        ours.check_leader().await?;
        dockers.check_leader().await?;
        Ok(rounds)
    }
}

async fn rates(swarm: &Swarm, length: Duration) -> Result<Usage, BenchError> {
    let before = Usage::read(&swarm.measured.node)?;
    let start = clock::now();
    sleep(length).await;
    Ok(Usage::read(&swarm.measured.node)?.rates_since(before, start.elapsed()))
}

fn compare(phase: &str, rounds: &[Round], quantities: &[Quantity]) -> Vec<Row> {
    let mut rows = Vec::new();
    for Quantity { name, unit, of } in quantities {
        let pairs = rounds
            .iter()
            .map(|round| (of(&round.ours), of(&round.dockers)));
        rows.extend(side_by_side(
            &format!("{phase}/{name}"),
            unit,
            pairs.collect(),
        ));
    }
    rows
}

/// In seconds.
const HOUR: f64 = 3600.0;

const TRAFFIC: Quantity = Quantity {
    name: "traffic",
    unit: "GB/month",
    of: |rates| rates.traffic * HOUR * 24.0 * 30.0 / 1e9,
};
const CPU: Quantity = Quantity {
    name: "cpu",
    unit: "%",
    of: |rates| rates.cpu_seconds * 100.0,
};
const DISK: Quantity = Quantity {
    name: "disk",
    unit: "MB/hour",
    of: |rates| rates.written * HOUR / 1e6,
};
const MEMORY: Quantity = Quantity {
    name: "memory",
    unit: "MB",
    of: |rates| rates.memory / 1e6,
};
