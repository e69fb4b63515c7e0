//! Keeps a wave of calls from holding up each attach until its end.
//!
//! The kernel takes milliseconds to create or delete the links of a workload, and a pass of the data plane answers
//! nobody until it has done all that was described. So workloads are described a few at a time, and new ones first.

use std::time::Duration;

use swarm_io::{Publisher, Subscriber};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};

pub(super) struct Turns {
    connections: Semaphore,
    teardowns: Semaphore,
    /// Has a subscriber for each attach in progress.
    attaches: Publisher<()>,
}

impl Turns {
    pub(super) fn new() -> Self {
        Self {
            connections: Semaphore::new(MAX_CONNECTIONS),
            teardowns: Semaphore::new(MAX_TEARDOWNS),
            attaches: Publisher::default(),
        }
    }

    /// Holds back the queued teardowns until the result is dropped.
    pub(super) fn give_way(&self) -> Subscriber<()> {
        self.attaches.subscribe()
    }

    /// Waits for the right to connect a workload.
    pub(super) async fn connection(&self) -> Option<SemaphorePermit<'_>> {
        self.connections.acquire().await.ok()
    }

    /// Waits for the right to remove a workload. Only a teardown that finds a queue gives way to attaches.
    pub(super) async fn teardown(&self) -> Option<SemaphorePermit<'_>> {
        if let Ok(turn) = self.teardowns.try_acquire() {
            return Some(turn);
        }

        // The time in the queue counts too, so a steady stream of attaches cannot make the queue grow.
        let deadline = Instant::now() + MAX_DELAY;
        let turn = self.teardowns.acquire().await.ok();
        let _ = timeout_at(deadline, self.attaches.unsubscribed()).await; // either way it is our turn
        turn
    }
}

const MAX_CONNECTIONS: usize = 8;
const MAX_TEARDOWNS: usize = 2;
const MAX_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn only_a_queued_teardown_waits_for_an_attach_and_not_for_long() {
        let turns = Turns::new();
        for (has_attach, delay) in [(true, MAX_DELAY), (false, Duration::ZERO)] {
            let _attach = has_attach.then(|| turns.give_way());
            let start = Instant::now();
            let first = [turns.teardown().await, turns.teardown().await];
            assert_eq!(start.elapsed(), Duration::ZERO);

            let (queued, ()) = tokio::join!(biased; turns.teardown(), async { drop(first) });
            assert!(queued.is_some());
            assert_eq!(start.elapsed(), delay);
        }
    }
}
