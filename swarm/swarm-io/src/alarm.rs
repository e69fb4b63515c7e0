//! How the owner of background tasks learns that one of them has failed.

use std::sync::Arc;

use crate::Publisher;

/// Remembers the first failure of a background task. Clones share it, so several
/// [`TaskGroup`](crate::TaskGroup)s can report to the same owner.
#[derive(Clone, Debug, Default)]
pub struct Alarm(Arc<Publisher<Option<TaskFailure>>>);

/// A background task has panicked, or a loop has returned. Either is a bug.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the background task \"{task}\" {reason}")]
pub struct TaskFailure {
    /// The name under which the task was spawned.
    pub task: &'static str,
    /// What happened, such as `panicked: index out of bounds`.
    pub reason: String,
}

impl Alarm {
    /// Logs the failure and, if it is the first one, wakes everyone in [`raised`](Self::raised).
    pub fn raise(&self, failure: TaskFailure) {
        tracing::error!("{failure}");

        // Later failures are usually consequences of the first one.
        self.0.update_if(|first| {
            let is_first = first.is_none();
            first.get_or_insert(failure);
            is_first
        });
    }

    /// Returns the first failure, if there has been one.
    #[must_use]
    pub fn failure(&self) -> Option<TaskFailure> {
        self.0.get()
    }

    /// Waits for the first failure.
    pub async fn raised(&self) -> TaskFailure {
        let failure = self.0.wait_until(Option::is_some).await;
        failure.expect("that was the condition")
    }
}
