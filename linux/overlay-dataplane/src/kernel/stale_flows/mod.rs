//! Deletes conntrack entries that point to a removed backend, lack their NAT, or have expired.
//!
//! Every UDP datagram and every retransmitted SYN refreshes its conntrack entry, so such a flow
//! would stay pinned to a dead backend indefinitely. Established TCP connections are left to close
//! normally for as long as their backend exists, even if it is draining. Once it has ended or its host is
//! down, its FIN may be lost. Deleting the entry then sends the next packet to another workload, or to a
//! rule, which resets the connection.
//!
//! The kernel keeps one table for all namespaces and every search walks all of it, so we search
//! only after a change that can make entries stale, and only in the affected ports and namespaces
//! (the *suspects*).

mod search;
mod suspects;
mod targets;

use std::{
    mem,
    panic::resume_unwind,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::Notify,
    task::{JoinError, spawn_blocking},
    time::{Instant, sleep},
};

pub(crate) use self::search::delete_all;
use self::{
    search::Search,
    suspects::{NetworksWithVips, Suspects},
};
use crate::{model::topology::DesiredState, pace::Pace};

/// Hands suspects from the reconciler to the search, which runs in the background because a busy
/// host can have hundreds of thousands of entries.
#[derive(Debug, Default)]
pub(crate) struct StaleFlows {
    pending: Mutex<Pending>,
    has_suspects: Notify,
}

#[derive(Debug, Default)]
struct Pending {
    /// What the kernel contains; `None` before the first pass.
    state: Option<DesiredState>,
    suspects: Suspects,
    with_vips: NetworksWithVips,
    last_error: Option<String>,
}

impl StaleFlows {
    /// Records the state that a pass has applied. `has_repaired_ports` means that the rules of
    /// published ports were not as we had left them, so any connection may have missed its DNAT.
    pub(crate) fn record(&self, state: DesiredState, has_repaired_ports: bool) {
        let pending = &mut *self.pending();
        pending.with_vips.update(pending.state.as_ref(), &state);
        pending
            .suspects
            .add_change(pending.state.as_ref(), &state, &pending.with_vips);
        if has_repaired_ports {
            pending.suspects.add_published_ports(&state);
        }

        // The program in a new namespace has rarely started yet. By the time of the search it has, and its
        // connections would cost a walk of the whole table.
        if let Some(before) = &pending.state {
            pending.suspects.namespaces.retain(|inode| {
                let new = state.topology.namespaces.get(inode);
                let new = new.filter(|_| !before.topology.namespaces.contains_key(inode));
                new.is_none_or(|namespace| !search::has_no_entries(&namespace.netns))
            });
        }
        pending.state = Some(state);

        if !pending.suspects.is_empty() {
            self.has_suspects.notify_one();
        }
    }

    /// Makes the next [`record`](Self::record) suspect everything, for when the kernel may not have
    /// matched the recorded state.
    pub(crate) fn forget(&self) {
        self.pending().state = None;
    }

    /// Deletes stale and expired entries until the data plane stops.
    pub(crate) async fn run(self: Arc<Self>, pace: Pace) {
        let mut expiry = pace.rounds(EXPIRED_INTERVAL);

        loop {
            tokio::select! {
                () = self.has_suspects.notified() => self.delete_stale().await,
                _ = expiry.tick() => self.delete_expired().await,
            }
        }
    }

    /// Searches until no suspects remain. Each is searched twice, because a packet in flight during
    /// the change may still create an entry under the old rules.
    async fn delete_stale(&self) {
        let mut search = Search::default();
        let mut again = Suspects::default();
        let mut failed = Suspects::default();

        loop {
            let (state, fresh) = {
                let mut pending = self.pending();
                (pending.state.clone(), mem::take(&mut pending.suspects))
            };
            again.extend(&fresh);

            let state = match state {
                Some(state) if !again.is_empty() => state,
                Some(_) | None => {
                    // Defer failed searches to the next pass, so that a persistent error does not
                    // spin.
                    self.pending().suspects.extend(&failed);
                    return;
                }
            };

            let start = Instant::now();
            let searched = spawn_blocking(move || {
                let errors = search.delete_stale(&state, &again);
                (search, again, errors)
            });
            let errors;
            (search, again, errors) = match searched.await.map_err(JoinError::try_into_panic) {
                Ok(searched) => searched,
                Err(Ok(panic)) => resume_unwind(panic),
                Err(Err(_)) => return, // the runtime is shutting down
            };

            for error in errors {
                failed.extend(&again);
                if self.pending().last_error.replace(error.clone()).as_ref() != Some(&error) {
                    tracing::warn!(error, "cannot delete stale conntrack entries");
                }
            }

            // The suspects that were new in this round still need their second search. The older
            // ones are done, unless a connection was spared and has to be looked at again.
            if !search.awaits_replies() {
                again = fresh;
            }

            // A namespace without any entry had no traffic during the change. That is the usual case for a new one.
            again
                .namespaces
                .retain(|inode| !search.has_found_empty(*inode));

            // Search less often when a large table or an overloaded host makes it slow.
            sleep((start.elapsed() * 4).clamp(SEARCH_INTERVAL, MAX_SEARCH_INTERVAL)).await;
        }
    }

    async fn delete_expired(&self) {
        let state = self.pending().state.clone();
        if let Some(state) = state {
            let deleted = spawn_blocking(move || search::delete_expired(&state.topology)).await;
            if let Ok(Err(error)) = deleted {
                tracing::debug!(%error, "cannot delete expired conntrack entries");
            }
        }
    }

    /// Returns whether a search is pending, and cancels it.
    #[cfg(test)]
    pub(crate) fn take_has_suspects(&self) -> bool {
        !mem::take(&mut self.pending().suspects).is_empty()
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The minimum time between searches: long enough for a SYN to be answered, and well below the
/// second after which the client retransmits it.
const SEARCH_INTERVAL: Duration = Duration::from_millis(200);
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// How often to purge expired entries. The kernel may keep them for a minute, which at 10,000
/// connections per second would overflow its table.
const EXPIRED_INTERVAL: Duration = Duration::from_secs(10);
