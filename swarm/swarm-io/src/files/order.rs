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
};

use tokio::sync::watch;

/// The right to use a path. Dropping it lets the next operation begin.
pub(super) struct Turn {
    ticket: u64,
    path: PathBuf,
}

/// An operation that is waiting or running. Its channel closes when it finishes.
struct Queued {
    path: PathBuf,
    ended: watch::Sender<()>,
}

static QUEUE: Mutex<BTreeMap<u64, Queued>> = Mutex::new(BTreeMap::new());
static NEXT_TICKET: AtomicU64 = AtomicU64::new(0);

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
    let mut queue = queue();
    let earlier = queue
        .values()
        .filter(|other| other.path.starts_with(path) || path.starts_with(&other.path))
        .map(|other| other.ended.subscribe())
        .collect();

    let ticket = NEXT_TICKET.fetch_add(1, Ordering::Relaxed);
    let path = path.to_owned();
    let queued = Queued {
        path: path.clone(),
        ended: watch::Sender::new(()),
    };
    queue.insert(ticket, queued);

    (Turn { ticket, path }, earlier)
}

impl Turn {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        queue().remove(&self.ticket);
    }
}

fn queue() -> MutexGuard<'static, BTreeMap<u64, Queued>> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}
