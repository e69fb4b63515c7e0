//! Stops the workloads of a host that is about to power off.
//!
//! The node announces the shutdown, and the leader moves its tasks as it would for a drained node. The
//! host cannot wait for a leader, though, so the node soon stops whatever is left on its own. Either way
//! the tasks go through their usual drain, which only needs gossip.
//!
//! A task's grace period starts with the shutdown, so that these waits do not prolong it:
//!
//! ```text
//!   ├─ leader, successor ─┼─ drain ─┼─ stop signal ──────────────────────┤ SIGKILL
//!   ├────────────────────────── grace period ────────────────────────────┤
//! ```

use std::{
    collections::BTreeSet,
    future::pending,
    path::PathBuf,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::join_all};
use swarm_io::{Publisher, Subscriber, files};
use swarm_state::{
    TaskId,
    election::election_and,
    object::{Task, TaskState},
    spec::TaskSpec,
};
use tokio::time::{sleep, timeout, timeout_at};

use super::Tasks;
use swarm_state::worker::attachments::deadlines::RECONNECT_TIME;

use crate::{
    clock,
    config::NodeConfig,
    worker::{Worker, attachments},
};

/// The progress of the host's shutdown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shutdown {
    began: Instant,
    /// How long the node has waited so far for the leader to stop the tasks.
    waited: Duration,
}

/// Tells the tasks' drivers about the host's shutdown. It is `None` until that begins.
#[derive(Default)]
pub(super) struct ShutdownProgress(Publisher<Option<Shutdown>>);

impl ShutdownProgress {
    pub(super) fn get(&self) -> Option<Shutdown> {
        self.0.get()
    }

    pub(super) fn subscribe(&self) -> Subscriber<Option<Shutdown>> {
        self.0.subscribe()
    }
}

impl Shutdown {
    pub(crate) fn begin() -> Self {
        Self {
            began: clock::instant(),
            waited: Duration::ZERO,
        }
    }

    /// Whether the task has to stop, whatever the assignment says.
    pub(super) fn must_stop(self, task: &Task) -> bool {
        self.waited >= handover_timeout(task)
    }

    /// The time between a stop signal at `now` and SIGKILL. However long the waits took, a task keeps
    /// half of its grace period, because killing it early could lose data.
    pub(super) fn remaining_grace(self, now: Instant, grace: Duration) -> Duration {
        let spent = now.saturating_duration_since(self.began);
        grace.saturating_sub(spent).max(grace / 2)
    }
}

impl Worker {
    /// Drains all workloads and stops the tasks. Every step has a timeout.
    pub(crate) async fn evacuate(&self, shutdown: Shutdown) {
        let sessions = self.watch_sessions();
        self.reports.announce_shutdown();

        let drain = timeout(DRAIN_TIMEOUT, attachments::drain_all(&self.attachments));
        let (drained, ()) = tokio::join!(drain, self.stop_tasks(shutdown, sessions));
        if drained.is_err() {
            tracing::warn!("some nodes may still send connections to this node's attachments");
        }
    }

    /// The announcement is sent by opening a new session, so `sessions` changes once a leader has received it.
    async fn stop_tasks(&self, mut shutdown: Shutdown, mut sessions: Subscriber<()>) {
        let Some(tasks) = &self.tasks else { return };

        let assigned = self.assigned_tasks();
        let interrupted = assigned.iter().map(|assigned| assigned.task.id).collect();
        record_interrupted(&self.network.config.node, interrupted).await;
        tasks.shutdown.0.set(Some(shutdown));

        // A leader that knows of the shutdown stops most tasks immediately. Those with `start-first` keep
        // serving until their successors do, so it is worth waiting for as long as there is such a leader.
        let began = shutdown.began;
        let is_handing_over = || {
            let assigned = self.assigned_tasks();
            assigned.iter().any(|assigned| assigned.task.should_run())
        };
        let announcement_failed = async {
            let deadline = began + ANNOUNCEMENT_TIMEOUT;
            if timeout_at(deadline.into(), sessions.changed())
                .await
                .is_ok()
            {
                pending().await
            }
        }
        .shared();

        // Each task has its own handover timeout. Step through them in ascending order, and publish each one as it
        // passes so that the tasks with that timeout stop.
        let limits = BTreeSet::from_iter(
            assigned
                .iter()
                .map(|assigned| handover_timeout(&assigned.task)),
        );
        for limit in limits {
            let time_left = limit.saturating_sub(began.elapsed());
            tokio::select! {
                () = self.wait_until(time_left, || !is_handing_over()) => {}
                () = announcement_failed.clone() => {}
                () = self.leader_lost() => {}
            }
            shutdown.waited = limit;
            tasks.shutdown.0.set(Some(shutdown));
        }

        // This covers any task that has been assigned in the meantime.
        shutdown.waited = Duration::MAX;
        tasks.shutdown.0.set(Some(shutdown));

        let running = self.started_tasks();
        let longest = running.iter().map(|task| grace_period(&task.spec)).max();
        let limit = longest.unwrap_or_default().saturating_add(STOP_MARGIN);
        self.wait_until(limit, || self.started_tasks().is_empty())
            .await;

        // Give the final statuses time to reach the leader. Replacement tasks wait for them, and would otherwise start
        // only when the leader notices that this host is gone.
        tokio::select! {
            () = self.wait_until(REPORT_TIMEOUT, || self.assigned_tasks().is_empty()) => {}
            () = self.leader_lost() => {}
        }
    }

    /// Returns once the node has been without a session for longer than a redirect takes.
    async fn leader_lost(&self) {
        let contact = &self.managers.contact;
        loop {
            let changed = contact.changed();
            if contact.has_session() {
                changed.await;
                continue;
            }

            sleep(RECONNECT_TIME).await;
            if !contact.has_session() {
                return;
            }
        }
    }

    /// Waits at most `limit` for a condition on the assigned tasks.
    async fn wait_until(&self, limit: Duration, is_done: impl Fn() -> bool) {
        let mut assignments = self.watch_assignment();
        let mut statuses = self.reports.watch_statuses();
        let done = async {
            while !is_done() {
                tokio::select! {
                    () = assignments.changed() => {}
                    () = statuses.changed() => {}
                }
            }
        };
        let _ = timeout(limit, done).await;
    }

    /// The tasks that have a process or are about to get one.
    fn started_tasks(&self) -> Vec<Task> {
        let started = TaskState::Starting..=TaskState::Running;
        let tasks = self
            .assigned_tasks()
            .into_iter()
            .map(|assigned| assigned.task);

        // An engine that has already shut down will never say how a dead task has exited.
        tasks
            .filter(|task| started.contains(&task.status.state) && !task.status.is_node_at_fault)
            .collect()
    }
}

impl Tasks {
    /// Whether the task was stopped because the host shut down.
    pub(super) async fn was_interrupted(&self, task: TaskId) -> bool {
        load_interrupted(&self.network.config.node)
            .await
            .contains(&task)
    }
}

/// Stops the tasks when no worker is running to supervise them, for example on a manager that is still locked.
pub(crate) async fn stop_unsupervised(config: &NodeConfig, shutdown: Shutdown) {
    let Some(runtime) = &config.runtime else {
        return;
    };
    let Ok(Ok(running)) = timeout(STOP_MARGIN, runtime.adopt()).await else {
        tracing::warn!("cannot list the running tasks, so some may not be stopped gracefully");
        return;
    };

    let ids = running
        .iter()
        .filter_map(|task| task.launch.task.parse().ok())
        .collect();
    record_interrupted(config, ids).await;

    let mut stops = Vec::new();
    for task in running.iter().filter(|task| task.netns.is_some()) {
        let spec = &task.launch.spec;
        let signal = spec
            .container_spec
            .as_ref()
            .map_or("", |container| container.stop_signal.as_str());
        let grace = shutdown.remaining_grace(clock::instant(), grace_period(spec));
        let stop = runtime.stop(&task.launch.task, signal, grace);
        stops.push(timeout(grace.saturating_add(STOP_MARGIN), stop));
    }
    join_all(stops).await;
}

/// Most processes exit with status 0 on their stop signal. If no leader hears about the shutdown, the next
/// daemon would report them as complete, so a job would count as done and an `on-failure` service would
/// stay down. This record tells it to disregard their exit status.
async fn record_interrupted(config: &NodeConfig, mut tasks: BTreeSet<TaskId>) {
    let Some(runtime) = config.runtime.as_ref().filter(|_| !tasks.is_empty()) else {
        return;
    };

    let save = async {
        // Keep the entries from a previous shutdown for as long as the runtime remembers those tasks' exit statuses.
        for earlier in load_interrupted(config).await {
            if runtime.past_exit(earlier.as_str()).await.is_some() {
                tasks.insert(earlier);
            }
        }
        files::save(&interrupted_file(config), &tasks).await
    };
    if !matches!(timeout(SAVE_TIMEOUT, save).await, Ok(Ok(()))) {
        tracing::warn!(
            "cannot record the interrupted tasks; after the next boot they may count as complete"
        );
    }
}

async fn load_interrupted(config: &NodeConfig) -> BTreeSet<TaskId> {
    match files::load(&interrupted_file(config)).await {
        Ok(tasks) => tasks.unwrap_or_default(),
        Err(error) => {
            tracing::warn!(%error, "tasks that a shutdown interrupted may count as complete");
            BTreeSet::new()
        }
    }
}

pub(super) fn interrupted_file(config: &NodeConfig) -> PathBuf {
    config.data_dir.join("interrupted-tasks.json")
}

fn grace_period(spec: &TaskSpec) -> Duration {
    let container = spec.container_spec.clone().unwrap_or_default();
    container.stop_grace_period().duration()
}

/// How long the leader has to stop a task before the node does.
fn handover_timeout(task: &Task) -> Duration {
    (grace_period(&task.spec) / 2).max(MIN_HANDOVER_TIMEOUT)
}

/// How long a leader has to acknowledge the shutdown.
const ANNOUNCEMENT_TIMEOUT: Duration = election_and(Duration::from_secs(1));
/// Gives the leader a chance even if a task has no grace period.
const MIN_HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long attachments wait for the other nodes. Tasks have the same limit.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Covers the drain and a slow container engine, so that only a stuck task runs into the timeout.
const STOP_MARGIN: Duration = Duration::from_secs(20);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::fixtures;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_interrupted_tasks_of_version_0_3_are_loaded() {
        assert_sample_is_loaded("0.3").await;
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_interrupted_tasks_of_version_0_4_are_loaded() {
        assert_sample_is_loaded("0.4").await;
    }

    async fn assert_sample_is_loaded(version: &str) {
        let config = NodeConfig::new(fixtures(version));
        let task = "6s0v70ddw3p5iu0y8kkbc7qsa".parse().unwrap();
        assert_eq!(load_interrupted(&config).await, BTreeSet::from([task]));
    }

    #[test]
    fn waiting_uses_up_at_most_half_of_the_grace_period() {
        let shutdown = Shutdown::begin();
        for (waited, remaining) in [(0, 10), (3, 7), (5, 5), (60, 5)] {
            let now = shutdown.began + Duration::from_secs(waited);
            let grace = shutdown.remaining_grace(now, Duration::from_secs(10));
            assert_eq!(grace, Duration::from_secs(remaining));
        }
    }
}
