//! Tracks whether a manager's replica of the store is current.

use std::{path::Path, sync::atomic::AtomicBool, time::Instant};

use overlay_raft::{Entry, LogStore as _, Payload, RedbLog};
use swarm_io::{Publisher, files};
use swarm_state::store::STALE_AFTER;
use swarm_state::{Command, Operation};

use crate::{
    clock,
    state_file::{Shown, shown_revision_file},
};

/// What a manager knows about how recent its replica is. Having a leader says little, because a full disk or a
/// slow link can hold the replica back, so once the store is in use, only a completed read barrier counts.
#[derive(Default)]
pub(super) struct Freshness {
    last_barrier: Publisher<Option<Barrier>>,
    /// Whether the program has ever been told if the replica is stale.
    pub(super) has_reader: AtomicBool,
}

/// When a read barrier began.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Barrier {
    term: u64,
    time: Instant,
}

impl Freshness {
    pub(super) fn term(&self) -> Option<u64> {
        self.last_barrier.get().map(|barrier| barrier.term)
    }

    pub(super) fn is_current_in(&self, term: u64) -> bool {
        self.last_barrier
            .get()
            .is_some_and(|barrier| barrier.term == term && barrier.time.elapsed() < STALE_AFTER)
    }

    pub(super) fn record(&self, barrier: Barrier) {
        self.last_barrier
            .update(|last| *last = Some(barrier).max(*last));
    }

    /// Waits for the next barrier, or until the last one is too old.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let barriers = self.last_barrier.subscribe();
        let expiry = barriers.get().map(|barrier| barrier.time + STALE_AFTER);
        barriers.changed_or_expired(expiry)
    }
}

impl Barrier {
    pub(super) fn begin(term: u64) -> Self {
        Self {
            term,
            time: clock::instant(),
        }
    }
}

/// Deletes the note of the last shown revision if a crash may have left it behind. That is the case if the log
/// ends with writes that are not replayed, although they may have been committed and shown. This blocks.
pub(super) fn check_shown_revision(data_dir: &Path, log: &mut RedbLog) {
    let file = shown_revision_file(data_dir);
    if let Ok(Some(Shown {
        is_final: false, ..
    })) = files::sync::load(&file)
        && let Ok(Some(stored)) = log.load()
        && stored
            .entries
            .iter()
            .any(|entry| entry.index > stored.hard_state.commit && is_write(entry))
    {
        files::sync::discard(&file);
    }
}

fn is_write(entry: &Entry) -> bool {
    let (Payload::Command(command) | Payload::Forwarded { command, .. }) = &entry.payload else {
        return false;
    };
    Command::from_json(command)
        .is_ok_and(|command| matches!(command.operation, Operation::WriteStore { .. }))
}
