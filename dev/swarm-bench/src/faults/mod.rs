//! `swarm-bench faults`: three managers under load, and one fault after another.
//!
//! ```text
//!   writers ─ one for each manager ─▶ managers ◀─ fault, end of the fault
//!      └─ acknowledged writes ──────▶ compared with what each manager answers afterwards
//! ```

mod fault;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum as _;
use overlay_lab::Lab;
use overlay_linux::mount;
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::{DemoError, wait_until};
use tokio::time::{sleep, timeout};

use self::fault::Fault;
use self::writers::{Writers, read};
use crate::error::BenchError;
use crate::managers::host::ManagerHost;
use crate::rows::Row;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Causes faults of managers under load, and looks for lost writes; needs root
///
/// Starts three managers in network namespaces of this computer. Fails if a write was acknowledged,
/// but is missing afterwards on any manager.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(after_help = "\
Faults, each for 0.5 to 2.5 s, of one manager after another:
  kill             kill -9 of the daemon
  pause            SIGSTOP of the daemon, SIGCONT
  disconnect       no link
  receive_nothing  its own packets arrive, but it receives none
  full_disk        no space left for its data
  power_off        kill -9 of all three daemons at once
Rows:
  FAULT/no_writes  longest time between two acknowledged writes
  FAULT/recovery   from the end of the fault until all three managers answer with all writes
  FAULT/failed     requests of the three writers without a positive answer, including those to the faulty manager
  lost_writes      acknowledged writes that are missing

Examples:
  swarm-bench faults
  swarm-bench faults --count 1000 --json")]
pub(crate) struct FaultsArgs {
    /// Number of faults
    #[arg(long, default_value_t = 60)]
    count: u32,
}

/// What one fault has caused.
#[derive(Debug)]
struct Outcome {
    no_writes: Duration,
    recovery: Duration,
    failed: u32,
    /// Acknowledged writes that are missing.
    lost: BTreeSet<String>,
}

/// Three managers in one swarm.
struct Swarm {
    lab: Lab,
    managers: Vec<ManagerHost>,
    /// Numbers the writes.
    rounds: u32,
}

impl FaultsArgs {
    /// Runs the faults and prints the report.
    ///
    /// # Errors
    ///
    /// A write is lost, or the managers did not recover.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let (rows, lost) = run_with_swarms(dir, self.cause_faults(dir))?;

        let parameters = vec![("faults", self.count.into())];
        let report = SwarmReport {
            benchmark: "faults",
            parameters,
            rows,
        };
        out::line(report.render(json));

        let lost: Vec<&str> = lost.iter().map(String::as_str).collect();
        match lost.as_slice() {
            [] => Ok(()),
            lost => Err(BenchError::program(
                "managers",
                format!("lost writes: {}", lost.join(", ")),
            )),
        }
    }

    async fn cause_faults(self, dir: &Path) -> Result<(Vec<Row>, BTreeSet<String>), BenchError> {
        let mut swarm = Swarm::start(dir).await?;
        let mut outcomes = BTreeMap::<Fault, Vec<Outcome>>::new();
        let mut lost = BTreeSet::new();

        let all = Fault::value_variants().iter().copied().cycle();
        for (number, fault) in (1..=self.count).zip(all) {
            let mut outcome = swarm.cause(fault).await?;
            let Outcome {
                no_writes,
                recovery,
                failed,
                ..
            } = outcome;
            out::stderr_line(format_args!(
                "{number} of {}   {fault}: {no_writes:.1?} without writes, all managers answer after {recovery:.1?}, {failed} \
                 requests failed",
                self.count
            ));
            if !outcome.lost.is_empty() {
                out::stderr_line(format_args!("lost writes: {:?}", outcome.lost));
                lost.append(&mut outcome.lost);
            }
            outcomes.entry(fault).or_default().push(outcome);
        }

        let mut rows = Vec::new();
        for (fault, outcomes) in &outcomes {
            let no_writes = outcomes
                .iter()
                .map(|outcome| outcome.no_writes.as_secs_f64());
            let recovery = outcomes
                .iter()
                .map(|outcome| outcome.recovery.as_secs_f64());
            let failed = outcomes.iter().map(|outcome| outcome.failed.into());
            rows.extend(Row::new(
                format!("{fault}/no_writes"),
                no_writes.collect(),
                "s",
            ));
            rows.extend(Row::new(
                format!("{fault}/recovery"),
                recovery.collect(),
                "s",
            ));
            rows.extend(Row::new(
                format!("{fault}/failed"),
                failed.collect(),
                "requests",
            ));
        }

        let lost_count = f64::from(u32::try_from(lost.len()).unwrap_or(u32::MAX));
        rows.extend(Row::new("lost_writes", vec![lost_count], "writes"));
        Ok((rows, lost))
    }
}

impl Swarm {
    /// Starts three managers, each with its own small disk.
    async fn start(dir: &Path) -> Result<Self, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let mut managers = Vec::new();
        for number in 1..=3 {
            let disk = dir.join(ManagerHost::name_of(number));
            std::fs::create_dir_all(&disk).context("create a directory")?;
            mount::tmpfs(&disk, DISK_BYTES).context("mount a file system")?;
            managers.push(ManagerHost::start(&mut lab, dir, number).await?);
        }
        if let [first, others @ ..] = managers.as_slice() {
            first.init_swarm().await?;
            for other in others {
                other.join_swarm(first).await?;
            }
        }
        Ok(Self {
            lab,
            managers,
            rounds: 0,
        })
    }

    /// Causes a fault of the first manager, and ends it.
    async fn cause(&mut self, fault: Fault) -> Result<Outcome, BenchError> {
        self.rounds += 1;
        let mut lost = BTreeSet::new();
        let writers = Writers::start(&self.managers, self.rounds);
        sleep(BEFORE_FAULT).await;
        fault.begin(&mut self.lab, &mut self.managers)?;
        sleep(SHORTEST_FAULT * (1 + self.rounds % 5)).await;
        fault.end(&mut self.lab, &mut self.managers)?;
        let ended = clock::now();
        for manager in &self.managers {
            let (missing, _) = wait_until("all managers answer", RECOVERY_TIMEOUT, async || {
                let expected = writers.acknowledged();
                let stored = timeout(READ_TIMEOUT, read(&manager.client()))
                    .await
                    .map_err(|_| "no answer".to_owned())?
                    .map_err(|error| error.to_string())?;
                Ok(expected
                    .into_iter()
                    .filter(|write| !stored.contains_key(write))
                    .collect::<Vec<_>>())
            })
            .await?;
            lost.extend(missing);
        }
        let recovery = ended.elapsed();
        let written = writers.stop().await;
        for manager in &self.managers {
            let stored = read(&manager.client())
                .await
                .map_err(|source| DemoError::Api {
                    step: "config ls",
                    source,
                })?;
            lost.extend(
                written
                    .acknowledged
                    .iter()
                    .filter(|write| !stored.contains_key(*write))
                    .cloned(),
            );
        }
        writers::remove_all(&self.managers).await?;
        // The next fault of this kind is that of another manager.
        self.managers
            .rotate_left(if fault == Fault::PowerOff { 2 } else { 1 });
        Ok(Outcome {
            no_writes: written.longest_pause,
            recovery,
            failed: written.failed,
            lost,
        })
    }
}

/// Space for the data of a manager.
const DISK_BYTES: u64 = 128 << 20;
const BEFORE_FAULT: Duration = Duration::from_millis(300);
/// Every fifth fault is this short, others are up to five times as long. Elections need up to two
/// seconds.
const SHORTEST_FAULT: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
