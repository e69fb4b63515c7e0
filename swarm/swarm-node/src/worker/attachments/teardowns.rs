//! Keeps a wave of detaches from holding up an attach.
//!
//! The kernel takes a millisecond or two to delete the links of a workload, and creates no others meanwhile. A new
//! workload has to wait for every deletion that was described before it, so those are described a few at a time.

use std::time::Duration;

use swarm_io::{Publisher, Subscriber};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};

pub(super) struct Teardowns {
    turns: Semaphore,
    /// Has a subscriber for each attach in progress.
    attaches: Publisher<()>,
}

impl Teardowns {
    pub(super) fn new() -> Self {
        Self {
            turns: Semaphore::new(MAX_AT_ONCE),
            attaches: Publisher::default(),
        }
    }

    /// Holds back the queued teardowns until the result is dropped.
    pub(super) fn give_way(&self) -> Subscriber<()> {
        self.attaches.subscribe()
    }

    /// Waits for the right to remove a workload. Only a teardown that finds a queue gives way to attaches.
    pub(super) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        if let Ok(turn) = self.turns.try_acquire() {
            return Some(turn);
        }

        // The time in the queue counts too, so a steady stream of attaches cannot make the queue grow.
        let deadline = Instant::now() + MAX_DELAY;
        let turn = self.turns.acquire().await.ok();
        let _ = timeout_at(deadline, self.attaches.unsubscribed()).await; // either way it is our turn
        turn
    }
}

const MAX_AT_ONCE: usize = 2;
const MAX_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn only_a_queued_teardown_waits_for_an_attach_and_not_for_long() {
        let teardowns = Teardowns::new();
        for (has_attach, delay) in [(true, MAX_DELAY), (false, Duration::ZERO)] {
            let _attach = has_attach.then(|| teardowns.give_way());
            let start = Instant::now();
            let first = [teardowns.turn().await, teardowns.turn().await];
            assert_eq!(start.elapsed(), Duration::ZERO);

            let (queued, ()) = tokio::join!(biased; teardowns.turn(), async { drop(first) });
            assert!(queued.is_some());
            assert_eq!(start.elapsed(), delay);
        }
    }
}
