//! Maps flows to backends, using a fixed-size hash table in which almost every lookup touches a
//! single cache line.
//!
//! Each line holds five flows, and a flow whose *home* line is full spills into the following ones.
//! At the maximum load of three flows per line, 19 out of 20 are in their home line.
//!
//! We store only a 32-bit fingerprint of each flow's keyed hash. About one new flow in 10⁹ is
//! therefore mistaken for a known one and sent to the same backend.
//!
//! A flow is *unconfirmed* until its second packet. A full table evicts those first, just as
//! conntrack drops entries that are not "assured".
#![expect(
    clippy::indexing_slicing,
    reason = "positions come from the table itself, and its length does not change"
)]

use alloc::{collections::BTreeMap, vec, vec::Vec};
use core::{fmt, hint::select_unpredictable, time::Duration};

use crate::{Flow, FlowCounts};

/// A timestamp or duration in whole seconds.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Seconds(u32);

#[derive(Clone)]
pub(crate) struct FlowTable {
    lines: Vec<Line>,
    len: usize,
    max_len: usize,
    /// The next line to sweep for expired flows.
    sweep: usize,
    /// How many lines the sweep was behind schedule at `sweep_time`.
    due_lines: usize,
    sweep_time: Seconds,
    /// The flow counts, by backend index.
    counts: Vec<FlowCounts>,
    udp_len: usize,
    unconfirmed_len: usize,
    evicted: u64,
    /// The full 5-tuples of [watched](FlowTable::watch) flows.
    watched: BTreeMap<FlowId, Flow>,
    /// Watched flows that have been removed and have not reappeared.
    expired: BTreeMap<FlowId, Flow>,
}

/// The parts of a hash that can be recovered from the table.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct FlowId {
    home: usize,
    fingerprint: u32,
}

/// A flow for [`FlowTable::insert`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewFlow {
    pub(crate) hash: u64,
    pub(crate) backend: u32,
    pub(crate) expires: Seconds,
    pub(crate) is_udp: bool,
}

/// A cache line.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Line {
    /// Zero marks an empty slot.
    fingerprints: [u32; SLOTS],
    /// Backend indices, with [`FLAGS`] in the top bits.
    backends: [u32; SLOTS],
    expires: [Seconds; SLOTS],
    /// Each flow's distance from its home line, packed into six bits per slot.
    distances: u32,
}

/// Where a flow is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    line: usize,
    slot: usize,
}

#[derive(Clone, Copy)]
struct Entry {
    fingerprint: u32,
    backend: u32,
    expires: Seconds,
    distance: u32,
}

const SLOTS: usize = 5;
const FLOWS_PER_LINE: usize = 3;
/// The furthest that a flow may be from its home line.
const MAX_DISTANCE: u32 = 63;
/// The flow has ended, so further packets do not extend its expiry.
const CLOSING: u32 = 1 << 31;
/// Only the flow's first packet has been seen, though possibly retransmitted.
const UNCONFIRMED: u32 = 1 << 30;
const UDP: u32 = 1 << 29;
const FLAGS: u32 = CLOSING | UNCONFIRMED | UDP;
/// Unconfirmed flows may take 1/16 of the table from idle confirmed ones. Without that, a table
/// full of dead connections would have no room for a handshake.
const UNCONFIRMED_RESERVE: usize = 16;
/// How long one sweep over the whole table takes.
const SWEEP_SECONDS: usize = 10;
/// Caps the sweeping done during an insert, to bound a new flow's latency.
const MAX_LINES_PER_INSERT: usize = 1024;
const EVICTION_CANDIDATES: usize = 8;

impl Seconds {
    #[inline]
    pub(crate) fn new(time: Duration) -> Self {
        Self(u32::try_from(time.as_secs()).unwrap_or(u32::MAX))
    }

    /// Converts a timeout, rounding up and adding a second. Timestamps are truncated, so without
    /// the extra second a flow could expire early.
    pub(crate) fn timeout(timeout: Duration) -> Self {
        let Self(seconds) = Self::new(timeout);
        Self(seconds.saturating_add(1 + u32::from(timeout.subsec_nanos() > 0)))
    }

    #[inline]
    pub(crate) const fn after(self, timeout: Self) -> Self {
        Self(self.0.saturating_add(timeout.0))
    }
}

impl FlowTable {
    pub(crate) fn new(max_len: usize) -> Self {
        let max_len = max_len.max(1);
        let lines = vec![Line::EMPTY; max_len.div_ceil(FLOWS_PER_LINE)];
        Self {
            lines,
            len: 0,
            max_len,
            sweep: 0,
            due_lines: 0,
            sweep_time: Seconds(0),
            counts: Vec::new(),
            udp_len: 0,
            unconfirmed_len: 0,
            evicted: 0,
            watched: BTreeMap::new(),
            expired: BTreeMap::new(),
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// The number of flows evicted because the table was full.
    pub(crate) const fn evicted(&self) -> u64 {
        self.evicted
    }

    pub(crate) fn flows_of(&self, backend: u32) -> FlowCounts {
        self.counts
            .get(backend as usize)
            .copied()
            .unwrap_or_default()
    }

    /// When [`FlowTable::sweep`] next has work to do, or `None` if there are no UDP flows.
    pub(crate) fn next_udp_sweep(&self) -> Option<Duration> {
        let next = Duration::from_secs(u64::from(self.sweep_time.0) + 1);
        (self.udp_len > 0).then_some(next)
    }

    /// Asks for a flow to be reported by [`FlowTable::pop_expired`] once it is removed.
    pub(crate) fn watch(&mut self, hash: u64, flow: Flow) {
        let id = FlowId {
            home: self.home(hash),
            fingerprint: fingerprint(hash),
        };
        self.expired.remove(&id);
        self.watched.insert(id, flow);
    }

    pub(crate) fn pop_expired(&mut self) -> Option<Flow> {
        self.expired.pop_first().map(|(_, flow)| flow)
    }

    /// Reads from a flow's home line as a portable prefetch. Doing this for a whole batch before
    /// [`FlowTable::refresh`] lets the cache misses overlap.
    #[inline]
    pub(crate) fn touch(&self, hash: u64) -> u32 {
        self.lines[self.home(hash)].distances
    }

    /// The fast path, which refreshes a confirmed flow in its home line and returns its backend.
    /// All other flows need [`FlowTable::find`].
    #[inline]
    pub(crate) fn refresh(&mut self, now: Seconds, hash: u64, expires: Seconds) -> Option<u32> {
        let home = self.home(hash);
        let line = &mut self.lines[home];
        let slot = line.slot_of(fingerprint(hash));
        let known = line.expires.get_mut(slot).filter(|known| **known > now)?;
        let backend = line.backends[slot];
        if backend & UNCONFIRMED != 0 {
            return None;
        }

        // The expiry changes at most once a second, so avoid dirtying the cache line otherwise.
        if *known != expires && backend & CLOSING == 0 {
            *known = expires;
        }
        Some(backend & !FLAGS)
    }

    /// The position and the backend of a flow.
    pub(crate) fn find(&mut self, now: Seconds, hash: u64) -> Option<(Position, u32)> {
        let mut line = self.home(hash);
        for _ in 0..=MAX_DISTANCE {
            let slot = self.lines[line].slot_of(fingerprint(hash));
            if slot < SLOTS {
                let position = Position { line, slot };
                if self.lines[line].expires[slot] > now {
                    return Some((position, self.lines[line].backends[slot] & !FLAGS));
                }
                self.remove(position);
                return None;
            }

            // A flow only spills past full lines, so it cannot be any further on.
            if !self.lines[line].is_full() {
                return None;
            }
            line = self.next(line);
        }
        None
    }

    pub(crate) fn is_confirmed(&self, position: Position) -> bool {
        self.lines[position.line].backends[position.slot] & UNCONFIRMED == 0
    }

    /// The expiry of a flow that is neither confirmed nor closed.
    pub(crate) fn handshake_expiry(&self, position: Position) -> Option<Seconds> {
        let entry = self.lines[position.line].entry(position.slot);
        (entry.backend & (UNCONFIRMED | CLOSING) == UNCONFIRMED).then_some(entry.expires)
    }

    pub(crate) fn confirm(&mut self, position: Position) {
        if !self.is_confirmed(position) {
            self.lines[position.line].backends[position.slot] &= !UNCONFIRMED;
            self.unconfirmed_len -= 1;
        }
    }

    /// Updates a flow's expiry, unless [`FlowTable::close`] has fixed it.
    pub(crate) fn set_expiry(&mut self, position: Position, expires: Seconds) {
        let line = &mut self.lines[position.line];
        if line.backends[position.slot] & CLOSING == 0 {
            line.expires[position.slot] = expires;
        }
    }

    /// Sets the final expiry of a flow.
    pub(crate) fn close(&mut self, position: Position, expires: Seconds) {
        self.set_expiry(position, expires);
        self.lines[position.line].backends[position.slot] |= CLOSING;
    }

    /// Sweeps the lines that are due for expired flows: at least one, and at most `max_lines`.
    pub(crate) fn sweep(&mut self, now: Seconds, max_lines: usize) {
        // Each elapsed second makes an equal share of the table due, so that one pass takes
        // `SWEEP_SECONDS`. What exceeds `max_lines` stays due for the next call.
        if now > self.sweep_time {
            let seconds = ((now.0 - self.sweep_time.0) as usize).min(SWEEP_SECONDS);
            let due = self.due_lines + seconds * self.lines.len().div_ceil(SWEEP_SECONDS);
            self.due_lines = due.min(self.lines.len());
            self.sweep_time = now;
        }

        let lines = self.due_lines.min(max_lines);
        self.due_lines -= lines;
        for _ in 0..lines.max(1) {
            self.remove_expired(now);
        }
    }

    /// Adds a flow that is not in the table, as unconfirmed. A full table evicts another flow.
    pub(crate) fn insert(&mut self, now: Seconds, flow: NewFlow) -> Position {
        let hash = flow.hash;
        self.sweep(now, MAX_LINES_PER_INSERT);
        if self.len >= self.max_len {
            self.evict(hash);
        }

        // Even a table with room may have none within `MAX_DISTANCE` of the home line.
        let (line, distance) = loop {
            match self.line_with_room(hash) {
                Some(found) => break found,
                None => self.evict(hash),
            }
        };

        let slot = self.lines[line].slot_of(0);
        debug_assert_eq!(flow.backend & FLAGS, 0, "the index overlaps the flags");
        let protocol = if flow.is_udp { UDP } else { 0 };
        let entry = Entry {
            fingerprint: fingerprint(hash),
            backend: flow.backend | UNCONFIRMED | protocol,
            expires: flow.expires,
            distance,
        };
        self.lines[line].set(slot, entry);
        self.count_added(flow);
        debug_assert!(self.len <= self.max_len, "eviction must make room");

        Position { line, slot }
    }

    /// Removes a flow, reporting it as expired if it is watched.
    pub(crate) fn remove(&mut self, position: Position) {
        let Position {
            line: mut hole,
            mut slot,
        } = position;
        self.count_removed(position);

        // Backward-shift deletion: move displaced flows back into the hole, so that a lookup can
        // always stop at the first line that is not full.
        let mut was_full = self.lines[hole].is_full();
        self.lines[hole].set(slot, Entry::FREE);

        let mut line = self.next(hole);
        let mut steps = 1; // from the hole to `line`
        while was_full && steps <= MAX_DISTANCE {
            was_full = self.lines[line].is_full();

            // A flow may move into the hole only if that is not before its home line.
            let moved = (0..SLOTS).find(|slot| self.lines[line].entry(*slot).distance >= steps);
            if let Some(from) = moved {
                let mut entry = self.lines[line].entry(from);
                entry.distance -= steps;
                self.lines[hole].set(slot, entry);
                self.lines[line].set(from, Entry::FREE);

                hole = line;
                slot = from;
                steps = 0;
            }

            line = self.next(line);
            steps += 1;
        }
    }

    fn count_added(&mut self, flow: NewFlow) {
        self.len += 1;
        self.unconfirmed_len += 1;

        let index = flow.backend as usize;
        if self.counts.len() <= index {
            self.counts.resize(index + 1, FlowCounts::default());
        }
        if flow.is_udp {
            self.udp_len += 1;
            self.counts[index].udp_flows += 1;
        } else {
            self.counts[index].connections += 1;
        }
    }

    fn count_removed(&mut self, position: Position) {
        let entry = self.lines[position.line].entry(position.slot);
        debug_assert_ne!(entry.fingerprint, 0, "the position is stale");
        self.len -= 1;
        if entry.backend & UNCONFIRMED != 0 {
            self.unconfirmed_len -= 1;
        }

        let counts = &mut self.counts[(entry.backend & !FLAGS) as usize];
        if entry.backend & UDP == 0 {
            counts.connections -= 1;
            return;
        }
        counts.udp_flows -= 1;
        self.udp_len -= 1;

        // Recover the flow's id from its position, because the hash itself is not stored.
        let lines = self.lines.len();
        let id = FlowId {
            home: (position.line + lines - entry.distance as usize) % lines,
            fingerprint: entry.fingerprint,
        };
        if let Some(flow) = self.watched.remove(&id) {
            self.expired.insert(id, flow);
        }
    }

    /// The first line with a free slot, and its distance from the home line.
    fn line_with_room(&self, hash: u64) -> Option<(usize, u32)> {
        let mut line = self.home(hash);
        for distance in 0..=MAX_DISTANCE {
            if !self.lines[line].is_full() {
                return Some((line, distance));
            }
            line = self.next(line);
        }
        None
    }

    /// Sweeps the next line.
    fn remove_expired(&mut self, now: Seconds) {
        let line = self.sweep;
        for slot in 0..SLOTS {
            // Loop, because a removal may shift another expired flow into the same slot.
            while self.lines[line].fingerprints[slot] != 0 && self.lines[line].expires[slot] <= now
            {
                self.remove(Position { line, slot });
            }
        }
        self.sweep = self.next(line);
    }

    /// Samples a few flows, starting at the home line of `hash`, and evicts the one closest to
    /// expiry. Confirmed flows are spared once unconfirmed ones have filled their reserve.
    fn evict(&mut self, hash: u64) {
        let spares_confirmed = self.unconfirmed_len > self.max_len / UNCONFIRMED_RESERVE;
        let available = if spares_confirmed {
            self.unconfirmed_len
        } else {
            self.len
        };

        let mut line = self.home(hash);
        let mut candidates = 0;
        let mut oldest = None;
        while candidates < EVICTION_CANDIDATES.min(available) {
            for slot in 0..SLOTS {
                let position = Position { line, slot };
                let is_free = self.lines[line].fingerprints[slot] == 0;
                if is_free || (spares_confirmed && self.is_confirmed(position)) {
                    continue;
                }

                candidates += 1;
                let expires = self.lines[line].expires[slot];
                if oldest.is_none_or(|(earliest, _)| expires < earliest) {
                    oldest = Some((expires, position));
                }
            }
            line = self.next(line);
        }

        if let Some((_, position)) = oldest {
            self.remove(position);
            self.evicted += 1;
        }
    }

    /// Maps a hash to its home line, using a multiply and shift instead of a division.
    #[inline]
    fn home(&self, hash: u64) -> usize {
        (((hash >> 32) * self.lines.len() as u64) >> 32) as usize
    }

    #[inline]
    fn next(&self, line: usize) -> usize {
        if line + 1 == self.lines.len() {
            0
        } else {
            line + 1
        }
    }
}

impl Line {
    const EMPTY: Self = Self {
        fingerprints: [0; SLOTS],
        backends: [0; SLOTS],
        expires: [Seconds(0); SLOTS],
        distances: 0,
    };

    /// The slot holding `fingerprint`, or [`SLOTS`] if there is none.
    #[inline]
    fn slot_of(&self, fingerprint: u32) -> usize {
        // Keep this branchless, so that the CPU can run ahead to the next packets while this line
        // is still loading.
        self.fingerprints
            .iter()
            .enumerate()
            .fold(SLOTS, |found, (slot, known)| {
                select_unpredictable(*known == fingerprint, slot, found)
            })
    }

    fn is_full(&self) -> bool {
        self.slot_of(0) == SLOTS
    }

    fn entry(&self, slot: usize) -> Entry {
        Entry {
            fingerprint: self.fingerprints[slot],
            backend: self.backends[slot],
            expires: self.expires[slot],
            distance: self.distances >> (slot * 6) & MAX_DISTANCE,
        }
    }

    fn set(&mut self, slot: usize, entry: Entry) {
        self.fingerprints[slot] = entry.fingerprint;
        self.backends[slot] = entry.backend;
        self.expires[slot] = entry.expires;

        debug_assert!(entry.distance <= MAX_DISTANCE);
        let shift = slot * 6;
        self.distances &= !(MAX_DISTANCE << shift);
        self.distances |= entry.distance << shift;
    }
}

impl Entry {
    const FREE: Self = Self {
        fingerprint: 0,
        backend: 0,
        expires: Seconds(0),
        distance: 0,
    };
}

/// The low half of the hash (the high half selects the line), adjusted so that it is never 0.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "one half of the hash")]
const fn fingerprint(hash: u64) -> u32 {
    let bits = hash as u32;
    bits + (bits == 0) as u32
}

impl fmt::Debug for FlowTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FlowTable")
            .field("len", &self.len)
            .field("max_len", &self.max_len)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::flow::mix;

    /// Many flows share few lines, so that most operations reach several of them.
    #[test]
    fn flows_are_found_until_they_are_removed_or_evicted() {
        let now = Seconds(1);
        let expires = Seconds(2);
        for max_len in [1, 2, 10, 100, 1_000] {
            let mut table = FlowTable::new(max_len);
            let mut model: BTreeMap<u64, u32> = BTreeMap::new();
            for step in 0..20_000_u64 {
                let flow = mix(step) % (max_len as u64 + 1);
                // The upper half decides where a search begins: mostly in the first third of the
                // table.
                let hash = mix(flow) >> (flow % 3);
                match (table.find(now, hash), model.get(&hash)) {
                    (Some((position, backend)), Some(known)) => {
                        assert_eq!(backend, *known);
                        assert!(
                            table
                                .refresh(now, hash, expires)
                                .is_none_or(|backend| backend == *known)
                        );
                        table.remove(position);
                        model.remove(&hash);
                    }
                    (None, None) => {
                        let backend = u32::try_from(step % 5).unwrap();
                        let evicted = table.evicted();
                        let new = NewFlow {
                            hash,
                            backend,
                            expires,
                            is_udp: step % 2 == 0,
                        };
                        let position = table.insert(now, new);
                        if step % 3 > 0 {
                            table.confirm(position);
                        }
                        model.insert(hash, backend);
                        if table.evicted() > evicted {
                            model.retain(|hash, _| table.find(now, *hash).is_some());
                        }
                    }
                    (found, known) => panic!("step {step}: {found:?}, expected {known:?}"),
                }
                assert_eq!(table.len(), model.len());
            }

            for backend in 0..5 {
                let flows = model.values().filter(|known| **known == backend).count();
                assert_eq!(table.flows_of(backend).total() as usize, flows);
            }

            for _ in 0..table.lines.len() {
                table.remove_expired(expires);
            }
            assert_eq!([table.len, table.udp_len, table.unconfirmed_len], [0; 3]);
        }
    }
}
