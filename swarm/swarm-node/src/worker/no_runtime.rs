//! Rejects tasks on a node that has no runtime.
//!
//! The scheduler shouldn't assign it any, but the node may have had a runtime before it restarted, and it
//! does not rely on the managers to keep code off its host.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use swarm_io::files;
use swarm_state::{
    Assignment, TaskId,
    object::{TaskState, TaskStatus},
};

use super::{cluster::ClusterWatch, reports::ReportSenders};
use crate::clock;

/// Warns about tasks left by a previous runtime, which this node can neither connect nor stop.
pub(super) async fn warn_about_former_tasks(data_dir: &Path) {
    for dir in ["tasks", "containers"].map(|name| data_dir.join(name)) {
        if files::list(&dir).await.is_ok_and(|paths| !paths.is_empty()) {
            tracing::warn!(
                dir = %dir.display(),
                "tasks of a former runtime may still run; start the node with that runtime to stop them"
            );
        }
    }
}

/// Rejects every assigned task, until the worker stops.
pub(super) async fn reject_tasks(cluster: ClusterWatch, reports: Arc<ReportSenders>) {
    let mut assignments = cluster.assignment.subscribe();
    loop {
        if let Some(assignment) = assignments.latest() {
            reports.change_statuses(|statuses| reject(&assignment, statuses));
        }
        assignments.changed().await;
    }
}

fn reject(assignment: &Assignment, statuses: &mut BTreeMap<TaskId, TaskStatus>) {
    statuses.retain(|id, _| assignment.task(*id).is_some());

    for assigned in &assignment.tasks {
        statuses
            .entry(assigned.task.id)
            .or_insert_with(|| TaskStatus {
                timestamp: clock::now(),
                state: TaskState::Rejected,
                err: "this node runs no tasks, because it has no runtime".to_owned(),
                ..TaskStatus::default()
            });
    }
}
