//! Keeps the workers' writes to the store from crowding out heartbeats and the cluster's own commands.

use std::time::Duration;

use swarm_state::{
    NodeId, RequestError,
    store::{Batch, MAX_BATCH_SIZE},
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::rate_limiter::RateLimiter;
use crate::errors::unavailable;

pub(super) struct StoreThrottle {
    /// One permit for each byte that this manager may have proposed but not yet applied.
    in_flight: Semaphore,
    workers: RateLimiter,
}

impl StoreThrottle {
    pub(super) fn new() -> Self {
        Self {
            in_flight: Semaphore::new(MAX_BATCH_SIZE),
            workers: RateLimiter::new(BURST),
        }
    }

    /// Waits until a checked batch may be proposed. Keep the permit until it has been applied.
    pub(super) async fn admit(&self, batch: &Batch) -> Result<SemaphorePermit<'_>, RequestError> {
        let bytes = u32::try_from(batch.size().max(MIN_WRITE_SIZE)).expect("the size is checked");
        let permit = self.in_flight.acquire_many(bytes);
        match timeout(QUEUE_TIMEOUT, permit).await {
            Ok(permit) => Ok(permit.expect("the semaphore is never closed")),
            Err(_) => Err(unavailable(
                "too many writes are waiting for the leader; try again",
            )),
        }
    }

    /// Waits until a worker's rate limit allows this batch: 100 batches or 250 kB per second, after a burst of
    /// one second's worth.
    pub(super) async fn pace(&self, worker: NodeId, batch: &Batch) {
        self.workers.pace(worker, batch_cost(batch.size())).await;
    }
}

fn batch_cost(size: usize) -> Duration {
    let bytes = u32::try_from(size).unwrap_or(u32::MAX);
    (COST_PER_BYTE * bytes).max(MIN_BATCH_COST)
}

/// Smaller writes count as this many bytes, so that at most 256 of them are in flight.
const MIN_WRITE_SIZE: usize = MAX_BATCH_SIZE / 256;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
const BURST: Duration = Duration::from_secs(1);
const COST_PER_BYTE: Duration = Duration::from_micros(4);
const MIN_BATCH_COST: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn a_flooding_worker_is_slowed_down_and_others_are_not() {
        let [greedy, other] = [1, 2].map(|byte| NodeId::from_random([byte; 16]));

        for (size, allowed) in [(1, 1000), (125_000, 20)] {
            let limiter = StoreThrottle::new().workers;
            let start = clock::instant();
            let mut now = start;
            let mut written = 0;

            while now < start + Duration::from_secs(9) {
                match limiter.spend(now, greedy, batch_cost(size)) {
                    Ok(()) => written += 1,
                    Err(later) => now = later,
                }
                assert!(written <= allowed);
            }
            assert_eq!(written, allowed);
            assert_eq!(limiter.spend(now, other, batch_cost(size)), Ok(()));
        }
    }
}
