//! What one fault costs: writes, requests and tasks.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use swarm_client::clock;
use swarm_demo::wait_until;
use tokio::time::{sleep, timeout};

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
}

/// The writes of all trials, also of those from which the swarm did not recover.
#[derive(Debug, Default)]
pub(super) struct Writes {
    pub(super) acknowledged: usize,
    /// Acknowledged writes for which not every manager could be asked.
    pub(super) unchecked: usize,
    /// Acknowledged writes that are missing.
    pub(super) lost: BTreeSet<String>,
}

/// How the swarm came back from a fault.
struct Recovery {
    /// From the end of the fault until all managers answered.
    time: Duration,
    /// For a power cut, the time until the task of the victim ran elsewhere.
    moved: Option<Duration>,
    replaced_tasks: usize,
}

/// Times from a power cut.
#[derive(Clone, Copy, Debug)]
struct PowerCut {
    traffic: Duration,
    tasks: Duration,
}

impl Outcome {
    /// Causes a fault in a healthy swarm under load, and waits until the swarm is healthy again.
    pub(super) async fn measure(
        swarm: &mut Swarm,
        trial: Trial,
        writes: &mut Writes,
    ) -> Result<Self, BenchError> {
        let entries = trial.entries(swarm);
        let requests = swarm.start_requests(&entries)?;
        let writers = Writers::start(trial.writable(swarm), trial);
        sleep(BEFORE_FAULT).await;

        let began = UNIX_EPOCH + Duration::from_millis(clock::unix_millis());
        let recovery = in_time(recover_from(trial, swarm, &writers, &mut writes.lost)).await;

        // The managers may answer although the swarm has not recovered.
        let written = writers.stop().await;
        let checked = find_lost(swarm, || written.acknowledged.clone(), &mut writes.lost).await;
        writes.acknowledged += written.acknowledged.len();
        if checked.is_err() {
            writes.unchecked += written.acknowledged.len();
        }

        let recovery = recovery?;
        checked?;
        in_time(writers::remove_all(&swarm.witness().client())).await?;

        let mut failed = requests.finish();
        failed.retain(|request| request.body.is_err());
        let last_failure = failed.iter().map(|request| request.started).max();
        let traffic = last_failure.and_then(|time| time.duration_since(began).ok());

        in_time(swarm.settle()).await?;
        Ok(Self {
            no_writes: written.longest_pause,
            recovery: recovery.time,
            failed_writes: written.failed,
            failed_requests: failed.len(),
            replaced_tasks: recovery.replaced_tasks,
            power_cut: recovery.moved.map(|tasks| PowerCut {
                traffic: traffic.unwrap_or_default(),
                tasks,
            }),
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
        row("no_writes", "s", |outcome| {
            Some(outcome.no_writes.as_secs_f64())
        }),
        row("recovery", "s", |outcome| {
            Some(outcome.recovery.as_secs_f64())
        }),
        row("failed_writes", "writes", |outcome| {
            Some(outcome.failed_writes.into())
        }),
        row("failed_requests", "requests", |outcome| {
            Some(outcome.failed_requests as f64)
        }),
        row("replaced_tasks", "tasks", |outcome| {
            Some(outcome.replaced_tasks as f64)
        }),
        row("traffic", "s", |outcome| {
            Some(outcome.power_cut?.traffic.as_secs_f64())
        }),
        row("tasks", "s", |outcome| {
            Some(outcome.power_cut?.tasks.as_secs_f64())
        }),
    ];
    rows.into_iter().flatten()
}

/// Causes the fault, and waits until all managers and all tasks answer.
async fn recover_from(
    trial: Trial,
    swarm: &mut Swarm,
    writers: &Writers,
    lost: &mut BTreeSet<String>,
) -> Result<Recovery, BenchError> {
    let moved = trial.run(swarm).await?;
    let ended = clock::now();

    // A manager that answers must have all writes, also while others are still being added.
    find_lost(swarm, || writers.acknowledged(), lost).await?;
    let time = ended.elapsed();

    let tasks = swarm.wait_for_service().await?;
    Ok(Recovery {
        time,
        moved,
        replaced_tasks: swarm.tasks.difference(&tasks).count(),
    })
}

/// Keeps a request that is never answered from stopping the benchmark.
async fn in_time<T>(step: impl Future<Output = Result<T, BenchError>>) -> Result<T, BenchError> {
    timeout(STEP_TIMEOUT, step).await.unwrap_or_else(|_| {
        Err(BenchError::Timeout {
            action: "the recovery".to_owned(),
            seconds: STEP_TIMEOUT.as_secs(),
        })
    })
}

/// Waits until each manager answers. Adds the writes to `lost` that were acknowledged before the
/// question and are not in the answer.
async fn find_lost(
    swarm: &Swarm,
    acknowledged: impl Fn() -> Vec<String>,
    lost: &mut BTreeSet<String>,
) -> Result<(), BenchError> {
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
    Ok(())
}

const BEFORE_FAULT: Duration = Duration::from_millis(300);
/// Longer than the timeouts within a step, whose errors say more.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
