//! Makes operations on overlapping paths take turns.
//!
//! The queue is process-wide because a node that has been dropped may still be writing when the
//! next one opens the same directory.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

/// File operations that take this long delay each change of the swarm noticeably.
pub const SLOW_OPERATION: Duration = Duration::from_millis(500);

/// The right to use a path. Dropping it lets the next operation begin.
pub(super) struct Turn {
    ticket: u64,
    path: PathBuf,
}

/// An operation that is waiting or running. Its channel closes when it finishes.
struct Queued {
    path: PathBuf,
    since: Instant,
    ended: watch::Sender<()>,
}

static QUEUE: Mutex<BTreeMap<u64, Queued>> = Mutex::new(BTreeMap::new());
static NEXT_TICKET: AtomicU64 = AtomicU64::new(0);
static END_OF_SLOW_OPERATION: Mutex<Option<Instant>> = Mutex::new(None);

/// Whether a [slow operation](SLOW_OPERATION) of this process is under way, or has ended within `period`.
pub fn were_slow_within(period: Duration) -> bool {
    let end = *lock(&END_OF_SLOW_OPERATION);
    end.is_some_and(|end| end.elapsed() < period) || lock(&QUEUE).values().any(Queued::is_slow)
}

/// Waits for all earlier operations on `path`, on something inside it, or on a directory above it.
pub(super) async fn wait_for_turn(path: &Path) -> Turn {
    let (turn, earlier) = enqueue(path);
    for mut operation in earlier {
        // Nothing is ever sent, so this returns when the channel closes.
        let _ = operation.changed().await;
    }
    turn
}

fn enqueue(path: &Path) -> (Turn, Vec<watch::Receiver<()>>) {
    // Find the earlier operations and register this one under the same lock, so that two concurrent callers cannot miss
    // each other.
    let mut queue = lock(&QUEUE);
    let earlier = queue
        .values()
        .filter(|other| other.path.starts_with(path) || path.starts_with(&other.path))
        .map(|other| other.ended.subscribe())
        .collect();

    let ticket = NEXT_TICKET.fetch_add(1, Ordering::Relaxed);
    let path = path.to_owned();
    let queued = Queued {
        path: path.clone(),
        since: Instant::now(),
        ended: watch::Sender::new(()),
    };
    queue.insert(ticket, queued);

    (Turn { ticket, path }, earlier)
}

impl Queued {
    fn is_slow(&self) -> bool {
        self.since.elapsed() >= SLOW_OPERATION
    }
}

impl Turn {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let ended = lock(&QUEUE).remove(&self.ticket);
        if ended.is_some_and(|ended| ended.is_slow()) {
            *lock(&END_OF_SLOW_OPERATION) = Some(Instant::now());
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
