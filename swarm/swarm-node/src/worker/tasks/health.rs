//! Runs the health checks of tasks, in the same way for every runtime. Container engines could run
//! them too, but Podman does so only with systemd, and their events can be lost.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use swarm_io::{Lock, LockGuard, is_new_failure};
use swarm_state::{
    TaskId, Timestamp,
    spec::{HealthCheck, Labels},
};
use tokio::{sync::broadcast, time::sleep};

use super::Tasks;
use crate::{
    clock,
    runtime::{ExecOutput, LaunchSpec, RunningTask},
};

/// The health of a local task that has a health check.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct TaskHealth {
    /// The effective check, merged from the service's and the image's.
    pub check: HealthCheck,
    /// The result so far.
    pub status: HealthStatus,
    /// The number of consecutive failures, not counting any during the start period.
    pub failing_streak: u64,
    /// The last five results, oldest first.
    pub log: VecDeque<HealthResult>,
}

/// The result of a task's health checks.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum HealthStatus {
    /// No check has passed yet, so the task receives no connections.
    #[default]
    Starting,
    /// The task has passed a check and receives connections.
    Healthy,
    /// Too many consecutive checks have failed, and the task is being replaced.
    Unhealthy,
}

/// One run of a health check.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct HealthResult {
    /// When the check started.
    pub start: Timestamp,
    /// When the check finished.
    pub end: Timestamp,
    /// The exit code, or -1 if the check timed out, as in Docker.
    pub exit_code: i32,
    /// The check's output, which may be truncated.
    pub output: String,
}

/// A local task has become healthy or unhealthy.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[cfg_attr(
    not(feature = "unstable"),
    expect(dead_code, reason = "only the daemon subscribes")
)]
pub struct HealthChange {
    /// The new status.
    pub status: HealthStatus,
    /// The ID of the task's container.
    pub container_id: String,
    /// The name of that container.
    pub container_name: String,
    /// The container's image.
    pub image: String,
    /// The container's labels.
    pub labels: Labels,
}

/// The channel for [`HealthChange`]s. It outlasts the workers that send them.
#[derive(Clone, Debug)]
pub(crate) struct HealthChanges(broadcast::Sender<HealthChange>);

/// The health of all local tasks, and of the last ones that have ended.
#[derive(Debug)]
pub(crate) struct HealthTable {
    entries: Lock<Entries>,
    changes: HealthChanges,
}

#[derive(Debug, Default)]
struct Entries {
    by_task: BTreeMap<TaskId, TaskHealth>,
    /// Finished tasks, oldest first.
    ended: VecDeque<TaskId>,
}

/// Runs the health checks of one task.
pub(in crate::worker) struct HealthMonitor {
    tasks: Arc<Tasks>,
    id: TaskId,
    started: Instant,
    health: TaskHealth,
    /// Describes the task to subscribers.
    change: HealthChange,
}

impl HealthStatus {
    /// Returns the status as Docker spells it.
    #[must_use]
    #[cfg(feature = "unstable")]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

impl HealthChange {
    pub(super) fn new(launch: &LaunchSpec, running: &RunningTask, status: HealthStatus) -> Self {
        Self {
            status,
            container_id: running.container_id.clone(),
            container_name: format!("{}.{}", launch.name, launch.task),
            image: launch.image.clone(),
            labels: launch.labels.clone(),
        }
    }
}

impl Default for HealthChanges {
    fn default() -> Self {
        Self(broadcast::channel(MAX_QUEUED_CHANGES).0)
    }
}

impl HealthChanges {
    #[cfg(feature = "unstable")]
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<HealthChange> {
        self.0.subscribe()
    }
}

impl HealthTable {
    pub(super) fn new(changes: HealthChanges) -> Self {
        Self {
            entries: Lock::default(),
            changes,
        }
    }

    pub(crate) fn get(&self, task: TaskId) -> Option<TaskHealth> {
        self.lock().by_task.get(&task).cloned()
    }

    /// Keeps the entry of an ended task for a while, because `docker inspect` of its container is
    /// how users find out why the check failed.
    pub(in crate::worker) fn finish(&self, task: TaskId) {
        let mut entries = self.lock();
        if entries.by_task.contains_key(&task) {
            entries.ended.push_back(task);
        }
        if entries.ended.len() > MAX_ENDED
            && let Some(oldest) = entries.ended.pop_front()
        {
            entries.by_task.remove(&oldest);
        }
    }

    fn lock(&self) -> LockGuard<'_, Entries> {
        self.entries.lock()
    }
}

impl HealthMonitor {
    /// Pass `Healthy` in `initial` for an adopted task that was already healthy.
    pub(in crate::worker) fn new(
        tasks: Arc<Tasks>,
        id: TaskId,
        check: HealthCheck,
        initial: HealthChange,
    ) -> Self {
        let monitor = Self {
            tasks,
            id,
            started: clock::instant(),
            health: TaskHealth {
                check,
                status: initial.status,
                ..TaskHealth::default()
            },
            change: initial,
        };
        monitor.store();
        monitor
    }

    /// Runs checks until the status changes. The error says why the task is unhealthy.
    pub(in crate::worker) async fn next_change(&mut self) -> Result<(), String> {
        let command = self.health.check.command().unwrap_or_default();
        let before = self.health.status;

        while self.health.status == before {
            let interval = if self.is_in_start_period() {
                self.health.check.start_interval()
            } else {
                self.health.check.interval()
            };
            sleep(interval).await;

            // Ask again, because the start period may have ended during the sleep.
            let counts = !self.is_in_start_period();
            let start = clock::now();
            let task = self.id.as_str();
            let limit = self.health.check.timeout();
            match self.tasks.runtime.exec(task, &command, limit).await {
                Ok(output) => self.record(start, output, counts),
                Err(error) => {
                    if is_new_failure(task, &error) {
                        tracing::warn!(task, %error, "cannot run a health check");
                    }
                }
            }
        }

        self.change.status = self.health.status;
        let _ = self.tasks.health.changes.0.send(self.change.clone()); // fails without subscribers

        if self.health.status == HealthStatus::Healthy {
            return Ok(());
        }
        Err(self.describe_failure())
    }

    fn is_in_start_period(&self) -> bool {
        let age = clock::instant().duration_since(self.started);
        self.health.status == HealthStatus::Starting
            && age < self.health.check.start_period.duration()
    }

    /// Records a result. `counts` is false during the start period, when failures are tolerated.
    fn record(&mut self, start: Timestamp, result: ExecOutput, counts: bool) {
        let health = &mut self.health;
        if result.code == Some(0) {
            health.failing_streak = 0;
            health.status = HealthStatus::Healthy;
        } else if counts {
            health.failing_streak += 1;
            if health.failing_streak >= health.check.retries() {
                health.status = HealthStatus::Unhealthy;
            }
        }

        let output = match result.code {
            Some(_) => result.output,
            None => format!(
                "Health check exceeded timeout ({:?})",
                health.check.timeout()
            ),
        };

        if health.log.len() >= LOG_LEN {
            health.log.pop_front();
        }
        health.log.push_back(HealthResult {
            start,
            end: clock::now(),
            exit_code: result.code.unwrap_or(-1),
            output,
        });
        self.store();
    }

    fn describe_failure(&self) -> String {
        let count = self.health.failing_streak;
        let times = if count == 1 { "time" } else { "times" };
        let mut text = format!("its health check failed {count} {times}");

        // Collapse whitespace, because the error is displayed on a single line.
        if let Some(last) = self.health.log.back() {
            let output = Vec::from_iter(last.output.split_whitespace()).join(" ");
            if output.is_empty() {
                text += &format!(" with exit code {}", last.exit_code);
            } else {
                text += &format!(": {output:.MAX_OUTPUT_CHARS$}");
            }
        }
        text
    }

    fn store(&self) {
        self.tasks
            .health
            .lock()
            .by_task
            .insert(self.id, self.health.clone());
    }
}

/// As in Docker.
const LOG_LEN: usize = 5;
const MAX_OUTPUT_CHARS: usize = 500;
const MAX_ENDED: usize = 32;
const MAX_QUEUED_CHANGES: usize = 256;
