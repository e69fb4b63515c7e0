//! Access to this node's own tasks, which works on workers too.

use std::{collections::BTreeSet, time::Duration};

use swarm_diagnosis::wording::wording;
use swarm_state::{
    AssignedTask, RequestError, RequestErrorKind, State, TaskId,
    object::{ContainerStatus, EngineNetwork, Task, TaskStatus},
    spec::{AccessPolicy, Labels},
};

use tokio::time::{sleep, timeout};

use super::RawNode;
use crate::{
    errors::cannot,
    rpc::{LogOptions, session::Request},
    runtime::{LogReader, process_container_id},
    worker::tasks::{
        engine_networks::{definition, ids},
        launch_spec::container_labels,
    },
};

/// A task that this node has started.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct OwnTask {
    /// The task, with the newest status.
    pub task: Task,
    /// The task's container or process.
    pub container: ContainerStatus,
    /// The labels of its container, with Docker's `com.docker.swarm.*`.
    pub labels: Labels,
    /// Whether the task runs outside the container engine, which therefore doesn't list it.
    pub is_process: bool,
}

impl RawNode {
    /// Creates this node's instance of a network unless it exists, so that any container can join it.
    ///
    /// # Errors
    /// The container engine is missing, or cannot create the network.
    pub async fn create_engine_network(&self, network: &EngineNetwork) -> Result<(), RequestError> {
        let failed = |text: String| RequestError::new(RequestErrorKind::FailedPrecondition, text);
        let Some(runtime) = &self.inner.config.runtime else {
            return Err(failed("this node has no container engine".to_owned()));
        };

        let created = runtime.create_network(&definition(network)).await;
        created.map_err(|error| failed(error.to_string()))
    }

    /// Removes this node's instances of the networks that the swarm no longer has.
    ///
    /// # Errors
    /// This node is not a manager, the engine does not answer, or a container is still in one of them.
    pub async fn remove_stale_engine_networks(&self) -> Result<(), RequestError> {
        let Some(runtime) = &self.inner.config.runtime else {
            return Ok(());
        };

        let kept = self.read(|state| ids(state.engine_networks()))?;
        runtime
            .retain_networks(&kept)
            .await
            .map_err(cannot("remove the engine's networks"))
    }

    /// Returns this node's running tasks that are wanted. On a manager, finished tasks from the task history are included.
    #[must_use]
    pub fn own_tasks(&self, is_wanted: impl Fn(&Task, &ContainerStatus) -> bool) -> Vec<OwnTask> {
        let Some(node) = self.active() else {
            return Vec::new();
        };

        let is_selected = |task: &Task, status: &TaskStatus| {
            let container = status.container.as_ref();
            container
                .is_some_and(|container| !container.id.is_empty() && is_wanted(task, container))
        };
        let mut tasks = node.worker.select_tasks(is_selected);

        let assigned = BTreeSet::from_iter(tasks.iter().map(|assigned| assigned.task.id));
        let ended = self.read(|state| {
            let ended = state.tasks_on(node.node_id).filter(|task| {
                task.has_ended() && !assigned.contains(&task.id) && is_selected(task, &task.status)
            });
            Vec::from_iter(ended.map(|task| with_service(state, task)))
        });
        tasks.extend(ended.unwrap_or_default());

        let has_engine = self.engine().is_some();
        let own = tasks.into_iter().filter_map(|assigned| {
            let container = assigned.task.status.container.clone()?;
            let process_id = process_container_id(assigned.task.id.as_str());
            Some(OwnTask {
                is_process: !has_engine || container.id == process_id,
                labels: container_labels(&assigned),
                task: assigned.task,
                container,
            })
        });
        own.collect()
    }

    /// Returns the output of one of the [`own_tasks`](Self::own_tasks). This works without a leader.
    ///
    /// # Errors
    /// `NotFound` if the node has no log of this task.
    pub async fn own_task_logs(
        &self,
        task: TaskId,
        options: LogOptions,
    ) -> Result<LogReader, RequestError> {
        let reader = match &self.inner.config.runtime {
            Some(runtime) => runtime.logs(task.as_str(), options).await.ok(),
            None => None,
        };

        reader.ok_or_else(|| {
            let text = format!("this node no longer has the log of task {task}");
            RequestError::new(RequestErrorKind::NotFound, text)
        })
    }

    /// Waits for one of the [`own_tasks`](Self::own_tasks) to exit.
    pub async fn wait_for_own_task(&self, task: TaskId) {
        if let Some(runtime) = &self.inner.config.runtime {
            runtime.wait(task.as_str()).await;
        }
    }

    /// Sends `signal` to one of the [`own_tasks`](Self::own_tasks), kills it after `grace`, and waits for it
    /// to exit. The task is not drained first, and its restart policy applies.
    pub async fn stop_own_task(&self, task: TaskId, signal: &str, grace: Duration) {
        if let Some(runtime) = &self.inner.config.runtime {
            runtime.stop(task.as_str(), signal, grace).await;
        }
    }

    /// Replaces an exited task with a new one on this node, unless its restart policy has already done so.
    /// Returns once the new task exists.
    ///
    /// # Errors
    /// No leader answers, the task has been removed, or this node may no longer run it.
    pub async fn start_own_task_again(&self, task: TaskId) -> Result<(), RequestError> {
        let answer = self.on_worker(move |worker| {
            let leader = worker.leader();
            timeout(START_AGAIN_TIMEOUT, async move {
                // Retry, because the task's exit takes a moment to reach the managers. Don't retry if the
                // session closes, since the leader may have carried out the request.
                loop {
                    let session = leader.session().await;
                    match session.ask(Request::StartAgain(task)).await {
                        Some(Err(error)) if error.kind == RequestErrorKind::Unavailable => {}
                        answer => return answer,
                    }
                    sleep(START_AGAIN_INTERVAL).await;
                }
            })
        });

        let Ok(Some(answer)) = answer.await? else {
            let text = wording().restart_not_confirmed(&task);
            return Err(RequestError::new(RequestErrorKind::OutcomeUnknown, text));
        };
        answer.map(drop)
    }
}

fn with_service(state: &State, task: &Task) -> AssignedTask {
    let spec = state.service(task.service_id).map(|service| &service.spec);
    AssignedTask {
        rollout: swarm_state::Rollout::default(),
        task: task.clone(),
        service_name: spec.map(|spec| spec.name.clone()).unwrap_or_default(),
        service_labels: spec.map(|spec| spec.labels.clone()).unwrap_or_default(),
        registry_auth: None,
        access: AccessPolicy::default(),
    }
}

/// Long enough to cover the time that the old task spends draining.
const START_AGAIN_TIMEOUT: Duration = Duration::from_secs(30);
const START_AGAIN_INTERVAL: Duration = Duration::from_millis(200);
