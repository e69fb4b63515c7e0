//! How far a node has come with its shutdown.

use swarm_io::{Publisher, Subscriber};

#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Stage {
    #[default]
    Running,
    Stopping,
    Stopped,
}

/// The [`Stage`] of a node, which never goes back to an earlier one.
#[derive(Debug, Default)]
pub(super) struct Lifecycle(Publisher<Stage>);

impl Lifecycle {
    /// Asks the node's supervisor to stop it.
    pub(super) fn request_stop(&self) {
        self.advance_to(Stage::Stopping);
    }

    /// Announces that the node's tasks have ended, and that its data directory is free.
    pub(super) fn confirm_stop(&self) {
        self.advance_to(Stage::Stopped);
    }

    fn advance_to(&self, stage: Stage) {
        self.0.update(|current| *current = stage.max(*current));
    }

    pub(super) fn is_running(&self) -> bool {
        self.0.get() == Stage::Running
    }

    /// Waits until the node has reached or passed `stage`.
    pub(super) async fn reached(&self, stage: Stage) {
        self.0.wait_until(|current| *current >= stage).await;
    }

    pub(super) fn subscribe(&self) -> Subscriber<Stage> {
        self.0.subscribe()
    }
}
