//! What one fault costs: writes, requests and tasks.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use swarm_client::clock;
use swarm_demo::wait_until;
use tokio::time::sleep;

use super::fault::{Fault, Trial};
use super::swarm::{RECOVERY_TIMEOUT, Swarm};
use super::writers::{self, Writers};
use crate::error::BenchError;
use crate::rows::Row;

/// What one fault has caused. The rows in `--help` explain the fields.
#[derive(Debug)]
pub(super) struct Outcome {
    no_writes: Duration,
    recovery: Duration,
    failed_writes: u32,
    failed_requests: usize,
    replaced_tasks: usize,
    power_cut: Option<PowerCut>,
    /// Acknowledged writes that are missing.
    pub(super) lost: BTreeSet<String>,
}

/// Times from a power cut.
#[derive(Clone, Copy, Debug)]
struct PowerCut {
    traffic: Duration,
    tasks: Duration,
}

impl Outcome {
    /// Causes a fault in a healthy swarm under load, and waits until the swarm has recovered.
    pub(super) async fn measure(swarm: &mut Swarm, trial: Trial) -> Result<Self, BenchError> {
        let tasks_before = swarm.settle().await?;
        let entries = trial.entries(swarm);
        let requests = swarm.start_requests(&entries)?;
        let writers = Writers::start(trial.writable(swarm), trial);
        sleep(BEFORE_FAULT).await;

        let began = UNIX_EPOCH + Duration::from_millis(clock::unix_millis());
        let moved = trial.run(swarm).await?;
        let ended = clock::now();

        // A manager that answers must have all writes, also while others are still being added.
        let mut lost = missing_writes(swarm, || writers.acknowledged()).await?;
        let recovery = ended.elapsed();
        let tasks_after = swarm.wait_for_service().await?;

        let written = writers.stop().await;
        lost.extend(missing_writes(swarm, || written.acknowledged.clone()).await?);
        writers::remove_all(&swarm.witness().client()).await?;

        let mut failed = requests.finish();
        failed.retain(|request| request.body.is_err());
        let last_failure = failed.iter().map(|request| request.started).max();
        let traffic = last_failure.and_then(|time| time.duration_since(began).ok());

        Ok(Self {
            no_writes: written.longest_pause,
            recovery,
            failed_writes: written.failed,
            failed_requests: failed.len(),
            replaced_tasks: tasks_before.difference(&tasks_after).count(),
            power_cut: moved.map(|tasks| PowerCut {
                traffic: traffic.unwrap_or_default(),
                tasks,
            }),
            lost,
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1?} without writes, recovery in {:.1?}; {} writes and {} requests failed, {} tasks replaced",
            self.no_writes,
            self.recovery,
            self.failed_writes,
            self.failed_requests,
            self.replaced_tasks
        )?;
        if let Some(PowerCut { traffic, tasks }) = self.power_cut {
            write!(
                f,
                "; traffic moved in {traffic:.1?}, the task in {tasks:.1?}"
            )?;
        }
        if !self.lost.is_empty() {
            write!(f, "; LOST WRITES: {:?}", self.lost)?;
        }
        Ok(())
    }
}

/// The rows for all outcomes of one kind of fault.
pub(super) fn rows(fault: Fault, outcomes: &[Outcome]) -> impl Iterator<Item = Row> {
    let row = |name: &str, unit, value: fn(&Outcome) -> Option<f64>| {
        let values = outcomes.iter().filter_map(value).collect();
        Row::new(format!("{fault}/{name}"), values, unit)
    };

    let rows = [
        row("no_writes", "s", |it| Some(it.no_writes.as_secs_f64())),
        row("recovery", "s", |it| Some(it.recovery.as_secs_f64())),
        row("failed_writes", "writes", |it| {
            Some(it.failed_writes.into())
        }),
        row("failed_requests", "requests", |it| {
            Some(it.failed_requests as f64)
        }),
        row("replaced_tasks", "tasks", |it| {
            Some(it.replaced_tasks as f64)
        }),
        row("traffic", "s", |it| {
            Some(it.power_cut?.traffic.as_secs_f64())
        }),
        row("tasks", "s", |it| Some(it.power_cut?.tasks.as_secs_f64())),
    ];
    rows.into_iter().flatten()
}

/// Waits until each manager answers. Returns the writes that were acknowledged before the question
/// and are not in the answer.
async fn missing_writes(
    swarm: &Swarm,
    acknowledged: impl Fn() -> Vec<String>,
) -> Result<BTreeSet<String>, BenchError> {
    let mut lost = BTreeSet::new();
    for manager in &swarm.managers {
        let (missing, _) = wait_until("all managers answer", RECOVERY_TIMEOUT, async || {
            let mut expected = acknowledged();
            let stored = writers::read(&manager.client())
                .await
                .map_err(|error| format!("{}: {error}", manager.name))?;
            expected.retain(|write| !stored.contains_key(write));
            Ok(expected)
        })
        .await?;
        lost.extend(missing);
    }
    Ok(lost)
}

const BEFORE_FAULT: Duration = Duration::from_millis(300);
