//! Consistent hashing, using a variant of Maglev with bounded loads.
//!
//! As in [Maglev §3.4], each owner (backend) has its own permutation of the slots, and owners take
//! turns claiming them. In the original, a turn continues until it finds a free slot. Changing one
//! owner therefore shifts everyone else's turns, and up to 4 % of the slots move needlessly.
//!
//! Here a turn is a single attempt, so a slot goes to whichever owner's permutation reaches it
//! first, regardless of the others. That amounts to rendezvous hashing, whose shares are uneven, so
//! we cap each owner slightly above its fair share (see [`OVERLOAD`]).
//!
//! [Maglev §3.4]: https://research.google/pubs/pub44824/

mod permutation;

use alloc::{collections::BTreeMap, vec, vec::Vec};
use core::hash::Hasher as _;
use core::hint::select_unpredictable;

use crate::flow::mix;
use permutation::Permutation;

/// An owner may exceed its fair share by 1/6, give or take rounding. A tighter cap would move more
/// slots needlessly, and a looser one would balance worse.
const OVERLOAD: u64 = 6;

/// Marks an unowned slot.
pub(crate) const NO_OWNER: u32 = u32::MAX;

/// A candidate for slots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    /// The value stored in this owner's slots.
    pub(crate) id: u32,
    /// Seeds the permutation, and must be the same on all nodes.
    pub(crate) key: u64,
    /// Share of the slots, in proportion to the other weights.
    pub(crate) weight: u32,
}

/// Builds tables of a fixed length, reusing its buffers.
#[derive(Clone, Debug)]
pub(crate) struct TableBuilder {
    /// The result of the last [`TableBuilder::build`].
    table: Vec<u32>,
    /// The virtual time of an owner's n-th attempt. The spacing mimics a Poisson process, which
    /// makes the chance of reaching a slot first proportional to the owner's weight.
    schedule: Vec<f32>,
    claims: Vec<Claim>,
    contests: Vec<Contest>,
}

/// The state of one owner while a table is built.
#[derive(Clone, Copy, Debug)]
struct Claim {
    id: u32,
    permutation: Permutation,
    /// How many attempts the owner has made.
    attempts: u32,
    /// When it makes the next one.
    due: f32,
    /// The largest weight divided by this owner's, which stretches its schedule.
    slowness: f32,
    /// Slots that the owner may still take.
    room: u32,
}

/// A free slot, and the claim that would reach it first.
#[derive(Clone, Copy, Debug)]
struct Contest {
    slot: u32,
    winner: usize,
    time: f32,
}

impl TableBuilder {
    /// Creates a builder for `len` slots, rounded up to a power of two.
    pub(crate) fn new(len: usize) -> Self {
        let len = len.next_power_of_two();

        // This is the expected time until a random process hits a slot that it has not tried yet,
        // which grows as fewer remain.
        let schedule = (1..=len).rev().scan(0.0, |time, untried| {
            let now = *time;
            *time += len as f32 / untried as f32;
            Some(now)
        });

        Self {
            table: vec![NO_OWNER; len],
            schedule: schedule.collect(),
            claims: Vec::new(),
            contests: Vec::new(),
        }
    }

    /// Builds a table in which every owner with a positive weight has at least one slot, space
    /// permitting. With no such owner, all slots are [`NO_OWNER`].
    pub(crate) fn build(&mut self, owners: impl Iterator<Item = Owner> + Clone) -> &[u32] {
        let len = self.table.len();
        let heaviest = owners.clone().map(|owner| owner.weight).max().unwrap_or(0);
        let total = owners
            .clone()
            .map(|owner| u64::from(owner.weight))
            .sum::<u64>();

        self.claims.clear();
        for owner in owners.filter(|owner| owner.weight > 0) {
            // Count in 256ths of a slot, so that rounding can be left to `Claim::new`.
            let fair_share = len as u64 * u64::from(owner.weight) * 256 / total;
            let limit = fair_share + fair_share / OVERLOAD;
            self.claims.push(Claim::new(owner, len, heaviest, limit));
        }

        match *self.claims {
            [] => self.table.fill(NO_OWNER),
            [Claim { id, .. }] => self.table.fill(id),
            _ => {
                self.table.fill(NO_OWNER);
                self.take_turns();
                self.finish();
                debug_assert!(!self.table.contains(&NO_OWNER), "every slot needs an owner");
            }
        }

        &self.table
    }

    /// Fills the table until so few slots are free that most attempts would fail.
    fn take_turns(&mut self) {
        let Self {
            table,
            schedule,
            claims,
            ..
        } = self;

        // The result must not depend on the order in which the caller has listed the owners.
        claims.sort_unstable_by_key(|claim| (claim.permutation.slot(0), claim.id));

        // Give every owner one slot first, so that even the lightest receives some traffic.
        let mut free = table.len();
        for claim in claims.iter_mut() {
            while free > 0 && !claim.attempt(table, schedule) {}
            free = free.saturating_sub(1);
        }

        // Then, in each round, the owners that are due make one attempt.
        let mut now = 0.0;
        while free * (claims.len() + 8) > table.len() {
            let mut next = f32::INFINITY;
            for claim in claims.iter_mut().filter(|claim| claim.room > 0) {
                if claim.due <= now {
                    free -= usize::from(claim.attempt(table, schedule));
                }
                next = if claim.due < next { claim.due } else { next };
            }

            if next == f32::INFINITY {
                return; // all owners have reached their limits
            }
            now = next.max(now + 1.0);
        }
    }

    /// Assigns each remaining slot directly to the owner that would reach it first, which is faster
    /// than playing out the turns.
    fn finish(&mut self) {
        let Self {
            table,
            schedule,
            claims,
            contests,
        } = self;

        let free = (0..).zip(&*table).filter(|(_, id)| **id == NO_OWNER);
        contests.clear();
        contests.extend(free.map(|(slot, _)| Contest::new(slot, claims, schedule)));
        contests.sort_unstable_by(|one, other| {
            one.time
                .total_cmp(&other.time)
                .then(one.slot.cmp(&other.slot))
        });

        // Settle the slots in the order in which they would have been reached. A winner may have
        // filled up with earlier ones, in which case the contest is held again.
        for contest in &*contests {
            let has_room = claims
                .get(contest.winner)
                .is_some_and(|claim| claim.room > 0);
            let winner = if has_room {
                contest.winner
            } else {
                Contest::new(contest.slot, claims, schedule).winner
            };

            if let (Some(claim), Some(id)) =
                (claims.get_mut(winner), table.get_mut(contest.slot as usize))
            {
                claim.room = claim.room.saturating_sub(1);
                *id = claim.id;
            }
        }
    }
}

impl Contest {
    /// Finds the first owner with room to reach `slot`, falling back to owner 0 if all are full.
    fn new(slot: u32, claims: &[Claim], schedule: &[f32]) -> Self {
        let mut first = Self {
            slot,
            winner: 0,
            time: f32::INFINITY,
        };

        for (index, claim) in claims.iter().enumerate() {
            let time = claim.time_of(claim.permutation.position(slot), schedule);
            if claim.room > 0 && time < first.time {
                first = Self {
                    slot,
                    winner: index,
                    time,
                };
            }
        }
        first
    }
}

impl Claim {
    /// Creates a claim. `limit` is measured in 256ths of a slot.
    fn new(owner: Owner, len: usize, heaviest: u32, limit: u64) -> Self {
        let key = mix(owner.key);
        // Round each limit pseudo-randomly by key. With uniform rounding, adding one owner could
        // tip all the other limits over at the same time.
        let room = (limit + (key >> 56)) / 256;

        Self {
            id: owner.id,
            permutation: Permutation::new(key, len),
            attempts: 0,
            due: 0.0,
            slowness: heaviest as f32 / owner.weight as f32,
            room: u32::try_from(room).unwrap_or(u32::MAX).max(1),
        }
    }

    /// Takes the next slot of the permutation if it is free.
    #[inline]
    fn attempt(&mut self, table: &mut [u32], schedule: &[f32]) -> bool {
        let Some(slot) = table.get_mut(self.permutation.slot(self.attempts) as usize) else {
            debug_assert!(false, "the permutation leaves the table");
            return false;
        };

        let is_free = *slot == NO_OWNER;
        *slot = select_unpredictable(is_free, self.id, *slot);
        self.room -= u32::from(is_free);

        self.attempts += 1;
        self.due = self.time_of(self.attempts, schedule);
        is_free
    }

    #[inline]
    fn time_of(&self, attempt: u32, schedule: &[f32]) -> f32 {
        schedule
            .get(attempt as usize)
            .map_or(f32::INFINITY, |time| time * self.slowness)
    }
}

/// Builds a weighted consistent-hashing table for a data plane that does its own hashing.
///
/// `len` is rounded up to a power of two, and a flow with hash `h` belongs to slot `h % len`. The
/// table depends only on the arguments, so every node builds the same one. Adding, removing or
/// reweighting a key moves hardly any slots beyond those that have to move;
/// `cargo bench -p overlay-lb` measures how many.
///
/// Each key receives at most 1/6 more than its fair share (rounded up) and, space permitting, at
/// least one slot. Keys with weight 0 receive none, and the table is empty if no weight is
/// positive.
///
/// ```
/// use std::collections::BTreeMap;
///
/// let table = overlay_lb::slots(&BTreeMap::from([("a", 3), ("b", 1), ("idle", 0)]), 1024);
/// assert!((700..=896).contains(&table.iter().filter(|key| **key == "a").count()));
/// assert!(table.len() == 1024 && !table.contains(&"idle"));
/// ```
#[must_use]
pub fn slots<K: Ord + Clone + AsRef<[u8]>>(weights: &BTreeMap<K, u32>, len: usize) -> Vec<K> {
    let keys: Vec<&K> = weights.keys().collect();
    let mut builder = TableBuilder::new(len);
    builder
        .build(owners(weights))
        .iter()
        .filter_map(|id| keys.get(*id as usize).copied().cloned())
        .collect()
}

/// Converts keys to owners, using their positions as ids.
pub(crate) fn owners<K: AsRef<[u8]>>(
    weights: &BTreeMap<K, u32>,
) -> impl Iterator<Item = Owner> + Clone {
    (0..).zip(weights).map(|(id, (key, weight))| Owner {
        id,
        key: key_of(key.as_ref()),
        weight: *weight,
    })
}

/// Hashes a key with FNV-1a, which is stable across platforms and releases.
pub(crate) fn key_of(bytes: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}
