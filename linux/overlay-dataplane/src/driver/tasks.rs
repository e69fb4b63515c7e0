//! Supervises the background tasks that run alongside the passes.

use std::collections::BTreeMap;

use tokio::task::{AbortHandle, JoinSet};

use crate::DataPlaneFailure;

/// Owns the driver's tasks. Dropping it aborts them.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    running: JoinSet<()>,
    named: BTreeMap<&'static str, AbortHandle>,
    /// The panics since the tasks were last restarted.
    panics: Vec<DataPlaneFailure>,
}

impl Tasks {
    /// Starts the task with this name unless it is running.
    pub(super) fn ensure<F>(&mut self, name: &'static str, task: impl FnOnce() -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.named.get(name).is_none_or(AbortHandle::is_finished) {
            self.named.insert(name, self.running.spawn(task()));
        }
    }

    /// The set for tasks that the caller restarts and aborts itself.
    pub(super) const fn set(&mut self) -> &mut JoinSet<()> {
        &mut self.running
    }

    /// Waits until a task panics and records the failure. Cancel-safe.
    pub(super) async fn next_panic(&mut self) {
        loop {
            match self.running.join_next().await {
                Some(Err(error)) if error.is_panic() => {
                    let reason =
                        format!("a background task has failed and will be restarted: {error}");
                    self.panics.push(DataPlaneFailure::of_host(reason));
                    return;
                }
                Some(_) => {}
                None => std::future::pending().await,
            }
        }
    }

    pub(super) fn panics(&self) -> &[DataPlaneFailure] {
        &self.panics
    }

    /// Forgets the panics. Returns whether there were any, in which case the caller restarts the tasks.
    pub(super) fn take_panics(&mut self) -> bool {
        !std::mem::take(&mut self.panics).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_panic_is_recorded_and_only_its_task_is_started_again() {
        let mut tasks = Tasks::default();
        tasks.ensure("healthy", std::future::pending);
        tasks.ensure("broken", || async { panic!("a bug") });
        tasks.set().spawn(std::future::pending()).abort();

        tasks.next_panic().await;
        let [failure] = tasks.panics() else {
            panic!("{:?}", tasks.panics());
        };
        assert!(failure.reason.contains("a bug"), "{failure}");

        let mut started = Vec::new();
        for name in ["healthy", "broken"] {
            tasks.ensure(name, || {
                started.push(name);
                std::future::pending()
            });
        }
        assert_eq!(started, ["broken"]);
    }
}
