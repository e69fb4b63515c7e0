//! Keeps the workers' writes to the store from crowding out heartbeats and the cluster's own commands.

use std::time::{Duration, Instant};

use swarm_io::Lock;
use swarm_state::{
    NodeId, RequestError,
    store::{Batch, MAX_BATCH_SIZE, WriteBudget},
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{sleep_until, timeout},
};

use crate::{clock, errors::unavailable};

pub(super) struct StoreThrottle {
    /// One permit for each byte that this manager may have proposed but not yet applied.
    in_flight: Semaphore,
    workers: Lock<WriteBudget>,
}

impl StoreThrottle {
    pub(super) fn new() -> Self {
        Self {
            in_flight: Semaphore::new(MAX_BATCH_SIZE),
            workers: Lock::default(),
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

    /// Waits until a worker's rate limit allows this batch.
    pub(super) async fn pace(&self, worker: NodeId, batch: &Batch) {
        while let Err(later) = self.spend(worker, batch) {
            sleep_until(later.into()).await;
        }
    }

    fn spend(&self, worker: NodeId, batch: &Batch) -> Result<(), Instant> {
        let mut budget = self.workers.lock();
        budget.spend(clock::instant(), worker, batch.size())
    }
}

/// Smaller writes count as this many bytes, so that at most 256 of them are in flight.
const MIN_WRITE_SIZE: usize = MAX_BATCH_SIZE / 256;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
