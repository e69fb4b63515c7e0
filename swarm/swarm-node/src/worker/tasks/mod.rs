//! Runs the tasks that the leader assigns to this node. Only a node with a runtime has this part.
//!
//! Without the `unstable` feature, this module is replaced by `without_tasks.rs`.

mod deleted_tasks;
mod driver;
pub(crate) mod engine_networks;
mod errors;
mod evacuation;
mod files;
#[cfg_attr(
    not(feature = "unstable"),
    allow(unreachable_pub, reason = "`unstable` exports it")
)]
pub(crate) mod health;
mod host_ports;
mod images;
pub(crate) mod launch_spec;
mod logs;
mod name_resolution;
mod start;
mod supervisor;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use swarm_diagnosis::{
    checks::socket_checks, findings::listening::Unreachable, trace::runner::NameFiles,
};
use swarm_io::{Alarm, Publisher, Subscriber, TaskFailure};
use swarm_runtime::{AdoptedTask, TaskRuntime};
use swarm_state::{Assignment, TaskId, object::TaskStatus};

pub(super) use swarm_runtime::RuntimeError as AdoptError;

use self::evacuation::ShutdownProgress;
pub(crate) use self::evacuation::{Shutdown, stop_unsupervised};
pub(crate) use self::health::HealthChanges;
#[cfg(feature = "unstable")]
use self::health::TaskHealth;
use self::health::{HealthStatus, HealthTable};
pub(super) use self::logs::output;
use super::{
    Worker,
    cluster::ClusterWatch,
    network::{ConnectError, LocalWorkload, NodeNetwork},
    reports::ReportSenders,
};
use crate::config::NodeConfig;

/// The tasks that the previous daemon left running.
pub(super) struct Adopted {
    runtime: Arc<dyn TaskRuntime>,
    /// The assignment that the previous daemon saved.
    saved: Option<Arc<Assignment>>,
    tasks: BTreeMap<TaskId, AdoptedTask>,
}

/// State shared by all task drivers.
pub(super) struct Tasks {
    runtime: Arc<dyn TaskRuntime>,
    cluster: ClusterWatch,
    network: Arc<NodeNetwork>,
    reports: Arc<ReportSenders>,
    health: HealthTable,
    /// Set once the drivers have an assignment from the leader, rather than the saved one.
    is_current: Subscriber<bool>,
    shutdown: ShutdownProgress,
    unreachable: Subscriber<BTreeMap<TaskId, Unreachable>>,
}

impl Adopted {
    /// `None` if the node has no runtime.
    pub(super) async fn find(
        config: &NodeConfig,
        saved: Option<Arc<Assignment>>,
    ) -> Result<Option<Self>, AdoptError> {
        let Some(runtime) = config.runtime.clone() else {
            return Ok(None);
        };

        let mut tasks = BTreeMap::new();
        for mut found in runtime.adopt().await? {
            let Ok(task) = found.launch.task.parse() else {
                continue;
            };

            // If the runtime's record is unreadable, recover the host ports from the task's last status.
            if found.launch_error.is_some()
                && let Some(assigned) = saved.as_ref().and_then(|saved| saved.task(task))
            {
                found
                    .launch
                    .host_ports
                    .clone_from(&assigned.task.status.port_status);
                found.launch.engine_networks =
                    engine_networks::of_task(saved.as_deref(), &assigned.task);
            }
            tasks.insert(task, found);
        }

        Ok(Some(Self {
            runtime,
            saved,
            tasks,
        }))
    }

    /// Describes the tasks to the data plane. Must be called before its first pass, which would
    /// otherwise remove their interfaces.
    pub(super) async fn connect(&self, network: &Arc<NodeNetwork>) -> Result<(), ConnectError> {
        for (&task, found) in &self.tasks {
            let Some(netns) = &found.netns else { continue };
            let workload = LocalWorkload::task(Arc::clone(netns), &found.launch);
            if !found.launch.host_network {
                network.adopt(task, workload).await?;
            }
            tracing::info!(%task, "adopted a running task");
        }
        Ok(())
    }

    /// Starts supervising the adopted tasks and any that are assigned later.
    pub(super) fn supervise(
        self,
        worker: &Worker,
        health_changes: HealthChanges,
        alarm: &Alarm,
    ) -> Arc<Tasks> {
        let Worker {
            group,
            leader,
            diagnostics,
            ..
        } = worker;
        let is_current = Publisher::new(false);
        let tasks = Arc::new(Tasks {
            runtime: Arc::clone(&self.runtime),
            cluster: worker.cluster.clone(),
            network: Arc::clone(&worker.network),
            reports: Arc::clone(&worker.reports),
            health: HealthTable::new(health_changes),
            is_current: is_current.subscribe(),
            shutdown: ShutdownProgress::default(),
            unreachable: diagnostics.unreachable_tasks.subscribe(),
        });

        let supervisor = supervisor::run(Arc::clone(&tasks), group.spawner(), self, is_current);
        group.spawn_loop("task supervisor", supervisor);

        let interval = worker.network.config.node.image_cleanup_interval;
        let image_cleanup = images::run(Arc::clone(&tasks.runtime), leader.clone(), interval);
        group.spawn_loop("image cleanup", image_cleanup);

        let task_cleanup = deleted_tasks::run(Arc::clone(&tasks), leader.clone());
        group.spawn_loop("task cleanup", task_cleanup);

        let network_cleanup = engine_networks::remove_stale(Arc::clone(&tasks));
        group.spawn_loop("network cleanup", network_cleanup);

        let watcher = watch_runtime(Arc::clone(&tasks.runtime), alarm.clone());
        group.spawn("runtime watcher", watcher);

        let checked = Arc::clone(&tasks);
        let diagnostics = Arc::clone(diagnostics);
        group.spawn_loop("socket checks", async move {
            let healthy_status = |id| checked.healthy_status(id);
            let node = diagnostics.node.clone();
            socket_checks::run(node, healthy_status, &diagnostics.unreachable_tasks).await;
        });

        tasks
    }
}

impl Tasks {
    /// Stops and removes all tasks. Call it when their drivers have stopped.
    pub(super) async fn remove_all(&self) {
        // Host-network tasks are unknown to the data plane, so find them through their statuses.
        let mut tasks = BTreeSet::from_iter(self.network.workloads());
        tasks.extend(self.reports.statuses().keys());
        join_all(tasks.into_iter().map(|task| async move {
            stop_and_remove(&*self.runtime, task.as_str()).await;
            self.network.detach(task).await;
        }))
        .await;

        remove_leftovers(&self.network.config.node).await;
    }

    fn healthy_status(&self, id: TaskId) -> Option<TaskStatus> {
        let is_healthy = self
            .health
            .get(id)
            .is_none_or(|health| health.status == HealthStatus::Healthy);
        if !is_healthy {
            return None;
        }

        self.reports.statuses().get(&id).cloned()
    }
}

impl Worker {
    /// The health of a local task that has a health check.
    #[cfg(feature = "unstable")]
    pub(crate) fn task_health(&self, task: TaskId) -> Option<TaskHealth> {
        self.tasks.as_ref()?.health.get(task)
    }
}

/// Stops and removes the tasks that no worker has adopted.
pub(super) async fn remove_leftovers(config: &NodeConfig) {
    let Some(runtime) = &config.runtime else {
        return;
    };

    let running = runtime.adopt().await.inspect_err(|error| {
        tracing::warn!(%error, "some tasks may keep running");
    });
    for found in running.unwrap_or_default() {
        stop_and_remove(&**runtime, &found.launch.task).await;
    }

    for task in runtime.ended().await {
        runtime.remove(&task).await;
    }
    engine_networks::remove_all(&**runtime).await;
    remove_task_dir(config).await;
}

/// Returns once the task cannot be running. Nobody needs its exit status, so this does not wait for that.
async fn stop_and_remove(runtime: &dyn TaskRuntime, task: &str) {
    tokio::select! {
        _ = runtime.stop(task, "", STOP_GRACE) => {}
        () = runtime.wait_for_process(task) => {}
    }
    runtime.remove(task).await;
}

/// Deletes the task records. Only a node with a runtime may do this, because any task still running could
/// never be stopped afterwards.
async fn remove_task_dir(config: &NodeConfig) {
    swarm_io::files::discard(&config.data_dir.join("tasks")).await;
    swarm_io::files::discard(&evacuation::interrupted_file(config)).await;
}

/// Returns a task's `/etc/hosts` additions and its `/etc/resolv.conf`, or `None` if it is not assigned. Does
/// blocking I/O.
pub(super) fn name_files(
    cluster: &ClusterWatch,
    network: &NodeNetwork,
    id: TaskId,
) -> Option<NameFiles> {
    let assignment = cluster.assignment()?;
    let assigned = assignment.task(id)?;

    let mut launch = launch_spec::launch_spec(&network.config.node, assigned).ok()?;
    launch_spec::add_own_name(&mut launch, cluster, network, assigned);
    name_resolution::resolve_host_gateway(&mut launch, network);
    Some(NameFiles {
        resolv_conf: launch.resolv_conf,
        hosts: format!("{}\n", launch.hosts.join("\n")),
    })
}

async fn watch_runtime(runtime: Arc<dyn TaskRuntime>, alarm: Alarm) {
    let reason = format!("has failed: {}", runtime.failed().await);
    alarm.raise(TaskFailure {
        task: "task runtime",
        reason,
    });
}

/// Time for tasks to stop when the node leaves the swarm.
const STOP_GRACE: Duration = Duration::from_secs(2);
