use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use super::network::Learning;
use crate::MacAddr;

/// Maps MAC addresses to the VTEPs from which we have seen them send.
#[derive(Debug)]
pub(super) struct LearnedTable {
    config: Learning,
    entries: HashMap<MacAddr, Entry>,
    /// When the next entry expires.
    sweep_at: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    vtep: IpAddr,
    expires: Instant,
}

/// What [`LearnedTable::learn`] did.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Learned {
    Refreshed,
    New,
    Moved,
    TableFull,
}

impl LearnedTable {
    pub(super) fn new(mut config: Learning) -> Self {
        config.ageing_time = config.ageing_time.min(MAX_AGEING_TIME);
        Self {
            config,
            entries: HashMap::new(),
            sweep_at: None,
        }
    }

    #[inline]
    pub(super) fn learn(&mut self, now: Instant, mac: MacAddr, vtep: IpAddr) -> Learned {
        let expires = now + self.config.ageing_time;

        if let Some(entry) = self.entries.get_mut(&mac) {
            let moved = entry.vtep != vtep && entry.expires > now;
            *entry = Entry { vtep, expires };
            return if moved {
                Learned::Moved
            } else {
                Learned::Refreshed
            };
        }

        // Reclaim expired entries before concluding that the table is full.
        if self.entries.len() >= self.config.max_entries {
            self.sweep(now);
            if self.entries.len() >= self.config.max_entries {
                return Learned::TableFull;
            }
        }

        self.entries.insert(mac, Entry { vtep, expires });
        self.sweep_at.get_or_insert(expires);
        Learned::New
    }

    #[inline]
    pub(super) fn find(&self, now: Instant, mac: MacAddr) -> Option<&IpAddr> {
        self.entries
            .get(&mac)
            .filter(|entry| entry.expires > now)
            .map(|entry| &entry.vtep)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Takes over the entries of `other` for which `keep` is true.
    pub(super) fn inherit(&mut self, other: Self, keep: impl Fn(MacAddr, IpAddr) -> bool) {
        self.entries = other.entries;
        self.sweep_at = other.sweep_at;
        self.entries.retain(|mac, entry| keep(*mac, entry.vtep));

        // If the limit was lowered, relearn everything. Picking entries to keep would depend on
        // hash order and make the result non-deterministic.
        if self.entries.len() > self.config.max_entries {
            self.entries.clear();
        }
    }

    /// Removes the entries of a VTEP and returns their number.
    pub(super) fn flush(&mut self, vtep: IpAddr) -> usize {
        let before = self.entries.len();
        self.entries.retain(|_, entry| entry.vtep != vtep);
        before - self.entries.len()
    }

    /// Removes expired entries. Does nothing before [`sweep_at`](Self::sweep_at).
    pub(super) fn sweep(&mut self, now: Instant) {
        if self.sweep_at.is_none_or(|at| at > now) {
            return;
        }

        let mut next: Option<Instant> = None;
        self.entries.retain(|_, entry| {
            let stays = entry.expires > now;
            if stays {
                next = Some(next.map_or(entry.expires, |next| next.min(entry.expires)));
            }
            stays
        });

        // A sweep scans the whole table, so run at most 16 per ageing period. `find` ignores
        // entries that expire in between.
        self.sweep_at = next.map(|next| next.max(now + self.config.ageing_time / 16));
    }

    pub(super) const fn sweep_at(&self) -> Option<Instant> {
        self.sweep_at
    }
}

/// Ten years. Without a limit the sum of an `Instant` and a configured time could overflow.
const MAX_AGEING_TIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
