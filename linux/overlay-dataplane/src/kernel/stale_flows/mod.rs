//! Deletes conntrack entries whose DNAT target no longer serves, and those of closed connections.
//!
//! An established TCP connection eventually closes. But each datagram of a flow, and each repeated
//! SYN, renews its conntrack entry, and with it the DNAT to the old address. Established
//! connections lose their entry only if their host is down: then the next packet reaches another
//! workload, which resets the connection.
//!
//! The kernel has one table for all namespaces, and every search walks all of it. So we search only
//! after a change that can make an entry stale, and only where it can.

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
    time::{Instant, interval, sleep},
};

pub(crate) use self::search::delete_all;
use self::{search::Search, suspects::Suspects};
use crate::model::topology::DesiredState;

/// Connects the passes, which change the rules, with the search. Passes do not wait for it, because a
/// busy host has hundreds of thousands of entries.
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
}

impl StaleFlows {
    /// Records the state that a pass has applied. `has_repaired_ports` means that the rules of
    /// published ports were not as we had left them, so any connection may have missed its DNAT.
    pub(crate) fn record(&self, state: DesiredState, has_repaired_ports: bool) {
        let pending = &mut *self.pending();
        pending.suspects.add_change(pending.state.as_ref(), &state);
        if has_repaired_ports {
            pending.suspects.add_published_ports(&state);
        }
        pending.state = Some(state);

        if !pending.suspects.is_empty() {
            self.has_suspects.notify_one();
        }
    }

    /// Makes everything suspect at the next [`record`](Self::record), because the kernel did not have
    /// the recorded state.
    pub(crate) fn forget(&self) {
        self.pending().state = None;
    }

    /// Deletes stale and expired entries until the data plane stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut expiry = interval(EXPIRED_INTERVAL);
        expiry.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        loop {
            tokio::select! {
                () = self.has_suspects.notified() => self.delete_stale().await,
                _ = expiry.tick() => self.delete_expired().await,
            }
        }
    }

    /// Searches until no suspect is left. Each one is searched twice, because packets that were on
    /// their way during the change may create an entry by the old rules.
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
            let Some(state) = state.filter(|_| !again.is_empty()) else {
                // They are tried again after the next pass, so that a lasting error causes no loop.
                self.pending().suspects.extend(&failed);
                return;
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
                tracing::warn!(error, "cannot delete stale conntrack entries");
            }

            if !search.awaits_replies() {
                again = fresh;
            }
            // A large table or an overloaded host makes searches slow, and then they are rarer.
            sleep((start.elapsed() * 4).clamp(SEARCH_INTERVAL, MAX_SEARCH_INTERVAL)).await;
        }
    }

    async fn delete_expired(&self) {
        let state = self.pending().state.clone();
        if let Some(state) = state {
            let _ = spawn_blocking(move || search::delete_expired(&state.topology)).await;
        }
    }

    /// Whether a search is due, which then is not any more.
    #[cfg(test)]
    pub(crate) fn take_has_suspects(&self) -> bool {
        !mem::take(&mut self.pending().suspects).is_empty()
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The time between two searches. The reply to a SYN arrives earlier. Without one, the client
/// repeats the SYN after a second.
const SEARCH_INTERVAL: Duration = Duration::from_millis(200);
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two deletions of expired entries. The kernel may leave them for a minute, and
/// with 10,000 connections per second that is more than its table has room for.
const EXPIRED_INTERVAL: Duration = Duration::from_secs(10);
