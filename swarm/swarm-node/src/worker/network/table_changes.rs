//! Waits for changes in the endpoints and the assignment.

use tokio::sync::watch::{self, error::RecvError};

/// A subscription to the changes of a node's tables.
///
/// It hides the channel's lock, which writers take while they hold the tables. A reader that took the two in the
/// opposite order, as a condition of [`watch::Receiver::wait_for`] does, would deadlock with them.
#[derive(Clone)]
pub(crate) struct TableChanges(watch::Receiver<()>);

impl TableChanges {
    pub(super) fn subscribe(changes: &watch::Sender<()>) -> Self {
        Self(changes.subscribe())
    }

    /// Waits for a change that has not been seen yet. Fails if the tables are gone.
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        self.0.changed().await
    }

    /// Waits until `condition` holds or the tables are gone. The condition may lock them.
    pub(crate) async fn wait_until(&mut self, condition: impl Fn() -> bool) {
        while !condition() && self.changed().await.is_ok() {}
    }

    pub(crate) fn mark_unchanged(&mut self) {
        self.0.mark_unchanged();
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread, time::Duration};

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_condition_can_wait_for_a_writer_that_announces_a_change() {
        let changes = watch::Sender::new(());
        let wait_for_writer = || {
            let changes = changes.clone();
            let (unlock, unlocked) = mpsc::channel();
            thread::spawn(move || {
                changes.send_replace(());
                unlock.send(true)
            });
            unlocked
                .recv_timeout(Duration::from_secs(30))
                .expect("a deadlock")
        };

        TableChanges::subscribe(&changes)
            .wait_until(wait_for_writer)
            .await;
    }
}
