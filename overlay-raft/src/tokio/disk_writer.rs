use std::sync::mpsc::{self, TryRecvError};
use std::thread::JoinHandle;
use std::time::Duration;

use ::tokio::sync::mpsc as async_mpsc;

use super::request::{FatalError, catch_panic};
use super::spans::spawn_thread;
use crate::output::{Persist, PersistId};
use crate::{LogStore, StoreError};

/// Writes to the [`LogStore`] on its own thread, so that fsync never blocks the runtime.
pub(super) struct DiskWriter {
    queue: Option<mpsc::Sender<Persist>>,
    /// The last `Persist` of each completed write. After [`StoreError::Full`] the thread tries
    /// again.
    pub(super) results: async_mpsc::UnboundedReceiver<Result<PersistId, FatalError>>,
    thread: Option<JoinHandle<()>>,
}

impl DiskWriter {
    /// Starts the thread. Requests that arrive during one write are batched into the next (group
    /// commit).
    pub(super) fn spawn(store: impl LogStore) -> Self {
        let (queue, requests) = mpsc::channel::<Persist>();
        let (result_sender, results) = async_mpsc::unbounded_channel();
        let thread = spawn_thread(move || write_batches(store, &requests, &result_sender));

        Self {
            queue: Some(queue),
            results,
            thread: Some(thread),
        }
    }

    pub(super) fn write(&self, persist: Persist) {
        if let Some(queue) = &self.queue {
            let _ = queue.send(persist); // fails only after an error, which is in `results`
        }
    }

    /// Stops the thread and closes the store.
    pub(super) async fn close(&mut self) {
        self.queue = None;
        while self.results.recv().await.is_some() {}

        // This does not block, because `results` only closes when the thread is exiting.
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Runs until the member stops or the store fails.
fn write_batches(
    mut store: impl LogStore,
    requests: &mpsc::Receiver<Persist>,
    results: &async_mpsc::UnboundedSender<Result<PersistId, FatalError>>,
) {
    while let Ok(first) = requests.recv() {
        let mut batch = vec![first];
        batch.extend(requests.try_iter());

        // A full disk is the one error that can go away, so report it and keep retrying.
        let mut saved = save(&mut store, &batch);
        while matches!(saved, Err(FatalError::Store(StoreError::Full))) {
            let _ = results.send(Err(StoreError::Full.into()));
            if !wait_for_space(requests, &mut batch) {
                return;
            }
            saved = save(&mut store, &batch);
        }

        let has_failed = saved.is_err();
        let last_id = batch.last().map_or(PersistId(0), |last| last.id);
        if results.send(saved.map(|()| last_id)).is_err() || has_failed {
            return;
        }
    }
}

fn save(store: &mut impl LogStore, batch: &[Persist]) -> Result<(), FatalError> {
    Ok(catch_panic(|| store.save(batch))??)
}

/// Sleeps before a retry, then adds any new requests to the batch. Returns `false` if the member is
/// stopping.
fn wait_for_space(requests: &mpsc::Receiver<Persist>, batch: &mut Vec<Persist>) -> bool {
    std::thread::sleep(RETRY_INTERVAL);

    loop {
        match requests.try_recv() {
            Ok(persist) => batch.push(persist),
            Err(TryRecvError::Empty) => return true,
            Err(TryRecvError::Disconnected) => return false,
        }
    }
}

/// Pause between two attempts to write to a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
