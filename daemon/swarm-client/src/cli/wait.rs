//! Waiting until a service has converged.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use swarm_api::{NodeView, ServiceView, TaskView};
use swarm_state::object::{TaskState, UpdateState};
use swarm_state::spec::{Availability, NodeState};

use super::ClientError;
use super::lookup::find;
use crate::api::{Client, filters, with_own_commands};
use crate::{clock, escape, out};

/// Prints progress until all of the service's up-to-date tasks are running, which means that they receive
/// connections. For a job, waits until they have completed.
///
/// # Errors
///
/// [`ClientError::NotConverged`] if the update has failed, or after [`PROGRESS_TIMEOUT`] without
/// progress.
pub(super) async fn until_converged(client: &Client, service: &str) -> Result<(), ClientError> {
    let begin = clock::now();
    let mut last_line = String::new();
    let mut most_running = 0;
    let mut last_progress = begin;
    loop {
        let found = find(client, service).await?;
        let id = &found.id;
        let up_to_date = filters(&[("service", id), ("_up-to-date", "true")]);
        let tasks: Vec<TaskView> = client.get_as(&format!("/tasks?{up_to_date}")).await?;
        let nodes: Vec<NodeView> = client.get_as("/nodes").await?;
        let progress = Progress::new(&found, &tasks, &nodes);

        let line = progress.to_string();
        if line != last_line {
            out::stderr_line(&line);
            last_line = line;
        }

        // A job may take arbitrarily long, so any running task counts as progress.
        if progress.running > most_running || progress.has_working_job {
            most_running = progress.running;
            last_progress = clock::now();
        }

        // Updating a service clears its update status, so any rollback that we see belongs to our update.
        let update_state = found.update_state();
        if update_state == Some(UpdateState::RollbackCompleted) {
            let service = found.spec.name.clone();
            return Err(ClientError::RolledBack { service });
        }

        if progress.running >= progress.desired
            && matches!(update_state, None | Some(UpdateState::Completed))
        {
            for note in &progress.notes {
                out::stderr_line(note);
            }
            out::stderr_line(format_args!("Service {id} converged"));
            return Ok(());
        }

        let is_paused = matches!(
            update_state,
            Some(UpdateState::Paused | UpdateState::RollbackPaused)
        );
        if is_paused || last_progress.elapsed() > timeout(&found, &progress) {
            // A task's error says more than the status of the update.
            let update = found.update_status.unwrap_or_default();
            let reason = [progress.error.as_str(), &update.message]
                .into_iter()
                .find(|reason| !reason.is_empty())
                .unwrap_or("its tasks are not running yet");
            return Err(ClientError::NotConverged {
                service: found.spec.name.clone(),
                seconds: begin.elapsed().as_secs(),
                reason: with_own_commands(reason),
            });
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns how long to wait without progress, allowing for the service's own update delays.
fn timeout(service: &ServiceView, progress: &Progress) -> Duration {
    let limit = if progress.has_starting_task {
        STARTING_TIMEOUT
    } else {
        PROGRESS_TIMEOUT
    };
    let config = service.spec.update_config.clone().unwrap_or_default();
    limit + config.delay.duration() + config.monitor.unwrap_or_default().duration()
}

#[derive(Debug, Eq, PartialEq)]
struct Progress {
    /// The number of running tasks or, for a job, completed ones.
    running: usize,
    has_working_job: bool,
    has_starting_task: bool,
    desired: usize,
    /// The last error of a task.
    error: String,
    /// Status messages from running tasks, such as a published port not being open.
    notes: BTreeSet<String>,
}

impl Progress {
    fn new(service: &ServiceView, tasks: &[TaskView], nodes: &[NodeView]) -> Self {
        // Each update runs a job again, and the tasks of earlier runs do not count.
        let iteration = service.job_iteration();
        let tasks: Vec<&TaskView> = tasks
            .iter()
            .filter(|task| task.job_iteration.as_ref() == iteration)
            .collect();
        let is_job = iteration.is_some();

        let has_constraints = !service.spec.task_template.constraints().is_empty();
        let wanted = tasks
            .iter()
            .filter(|task| {
                matches!(
                    task.desired_state,
                    TaskState::Ready | TaskState::Running | TaskState::Complete
                )
            })
            .count();

        let mut mode = service.spec.mode.clone();
        mode.fill_defaults();
        let desired = match mode.scale_mut() {
            Some(count) => usize::try_from(count.unwrap_or(1)).unwrap_or(usize::MAX),
            // A global service has a task on each available node that meets its constraints.
            None if has_constraints && wanted > 0 => wanted,
            None => nodes.iter().filter(|node| is_available(node)).count(),
        };

        let goal = if is_job {
            TaskState::Complete
        } else {
            TaskState::Running
        };
        let running = tasks
            .iter()
            .filter(|task| task.status.state == goal && (is_job || task.desired_state == goal));
        let error = tasks
            .iter()
            .map(|task| task.status.err.as_str())
            .rfind(|error| !error.is_empty());

        let messages = running.clone().map(|task| task.status.message.as_str());
        let notes = messages.filter(|message| !is_job && !matches!(*message, "" | "started"));

        Self {
            notes: notes.map(escape::single_line).collect(),
            running: running.count().min(desired),
            has_working_job: is_job
                && tasks
                    .iter()
                    .any(|task| task.status.state == TaskState::Running),
            has_starting_task: tasks
                .iter()
                .any(|task| task.status.state == TaskState::Starting),
            desired,
            error: escape::single_line(error.unwrap_or_default()),
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "overall progress: {} out of {} tasks",
            self.running, self.desired
        )?;
        if !self.error.is_empty() {
            write!(f, " (last error: {})", self.error)?;
        }
        Ok(())
    }
}

fn is_available(node: &NodeView) -> bool {
    node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(70);
/// Longer than the ten minutes after which a task with a closed port fails an update.
const STARTING_TIMEOUT: Duration = Duration::from_secs(610);

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn progress_counts_running_tasks_and_keeps_the_last_error() {
        let tasks = [
            task("running", "running", ""),
            task("rejected", "shutdown", "No such image: x"),
        ]
        .map(|task| from_value(task).unwrap());
        let service = json!({"Spec": {"Mode": {"Replicated": {"Replicas": 2}}}});
        let progress = Progress::new(&from_value(service).unwrap(), &tasks, &[]);
        assert_eq!(
            progress,
            Progress {
                running: 1,
                has_working_job: false,
                has_starting_task: false,
                desired: 2,
                error: "No such image: x".into(),
                notes: BTreeSet::new(),
            }
        );
        let global = json!({"Spec": {"Mode": {"Global": {}}}});
        let nodes = ["ready", "down"]
            .map(|state| json!({"Status": {"State": state}, "Spec": {"Availability": "active"}}))
            .map(|node| from_value(node).unwrap());
        assert_eq!(
            Progress::new(&from_value(global).unwrap(), &tasks, &nodes).desired,
            1
        );
    }

    fn task(state: &str, desired_state: &str, error: &str) -> Value {
        json!({"DesiredState": desired_state, "Status": {"State": state, "Err": error}})
    }
}
