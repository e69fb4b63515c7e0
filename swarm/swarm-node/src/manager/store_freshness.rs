//! Tracks whether a manager's replica of the store is current.

use std::{sync::atomic::AtomicBool, time::Instant};

use swarm_state::store::STALE_AFTER;
use tokio::sync::watch;

use crate::clock;

/// What a manager knows about how recent its replica is. Having a leader says little, because a full disk or a
/// slow link can hold the replica back, so only a completed read barrier counts.
#[derive(Default)]
pub(super) struct Freshness {
    pub(super) last_barrier: watch::Sender<Option<Barrier>>,
    pub(super) has_reader: AtomicBool,
}

/// When a read barrier began.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Barrier {
    term: u64,
    time: Instant,
}

impl Freshness {
    pub(super) fn term(&self) -> Option<u64> {
        self.last_barrier.borrow().map(|barrier| barrier.term)
    }

    pub(super) fn is_current_in(&self, term: u64) -> bool {
        self.last_barrier
            .borrow()
            .is_some_and(|barrier| barrier.term == term && barrier.time.elapsed() < STALE_AFTER)
    }

    pub(super) fn record(&self, barrier: Barrier) {
        let was_stale = !self.is_current_in(barrier.term);
        self.last_barrier.send_if_modified(|last| {
            *last = Some(barrier).max(*last);
            was_stale
        });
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
