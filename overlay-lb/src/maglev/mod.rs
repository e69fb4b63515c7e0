//! Tables that assign hashes to owners: Maglev with bounded loads.
//!
//! As in [Maglev §3.4] each owner has a permutation of the slots, and the owners take turns in
//! claiming slots. In Maglev a turn lasts until a free slot is found, so a change of one owner
//! shifts the turns of all others, and up to 4 % of the slots change hands without need. Here a
//! turn is one attempt. A slot belongs to the owner whose permutation reaches it first, which does
//! not depend on the other owners. This is rendezvous hashing, and its shares are uneven; therefore
//! an owner stops at a limit that is [`OVERLOAD`] above its fair share.
//!
//! [Maglev §3.4]: https://research.google/pubs/pub44824/

mod permutation;

use alloc::{collections::BTreeMap, vec, vec::Vec};
use core::hash::Hasher as _;
use core::hint::select_unpredictable;

use crate::flow::mix;
use permutation::Permutation;

/// An owner gets at most 1/6 more slots than its weight demands, rounded up or down. With a lower
/// limit more slots change hands without need, with a higher one the shares are less even.
const OVERLOAD: u64 = 6;

/// The owner of a slot in a table without owners.
pub(crate) const NO_OWNER: u32 = u32::MAX;

/// A candidate for slots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    /// What is written into the table.
    pub(crate) id: u32,
    /// Determines the permutation; the same on all nodes.
    pub(crate) key: u64,
    /// Share of the slots, in proportion to the other weights.
    pub(crate) weight: u32,
}

/// Computes tables of one length.
#[derive(Clone, Debug)]
pub(crate) struct TableBuilder {
    /// The result of the last [`TableBuilder::build`].
    table: Vec<u32>,
    /// When an owner makes its attempts. They follow each other like the events of a Poisson
    /// process: then the chance to be the first at a slot is proportional to the weight.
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
    /// The heaviest owner's weight in relation to this one.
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
    /// For tables of `len` slots, rounded up to a power of two.
    pub(crate) fn new(len: usize) -> Self {
        let len = len.next_power_of_two();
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

    /// Each owner of positive weight gets at least one slot, if there are enough. Without owners
    /// all slots have [`NO_OWNER`].
    pub(crate) fn build(&mut self, owners: impl Iterator<Item = Owner> + Clone) -> &[u32] {
        let len = self.table.len();
        let heaviest = owners.clone().map(|owner| owner.weight).max().unwrap_or(0);
        let total = owners
            .clone()
            .map(|owner| u64::from(owner.weight))
            .sum::<u64>();

        self.claims.clear();
        for owner in owners.filter(|owner| owner.weight > 0) {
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
            }
        }

        &self.table
    }

    /// Fills the table until most attempts fail.
    fn take_turns(&mut self) {
        let Self {
            table,
            schedule,
            claims,
            ..
        } = self;

        // The result must not depend on the order in which the caller has listed the owners.
        claims.sort_unstable_by_key(|claim| (claim.permutation.slot(0), claim.id));

        // First, each owner gets one slot.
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

    /// Gives the free slots to the owners that would reach them first: the same result as more
    /// turns, in less time.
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
    /// Owners without room win only where no other one is.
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
    /// `limit` is in 1/256 of a slot.
    fn new(owner: Owner, len: usize, heaviest: u32, limit: u64) -> Self {
        let key = mix(owner.key);
        // Limits are rounded by chance: otherwise one more owner could change the limits of all
        // others at once.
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

/// A table of `len` slots in which each key has a share that follows its weight: for data planes
/// that hash by themselves.
///
/// A flow with hash `h` belongs to slot `h % len`. `len` is rounded up to a power of two. The table
/// depends on its arguments alone, so every node builds the same one. When a key joins, leaves or
/// changes its weight, almost no slots change hands but those that the change requires
/// (`cargo bench -p overlay-lb` prints the shares).
///
/// A key gets at most 1/6 more than its share, rounded up, and at least one slot if there are
/// enough. A key of weight 0 gets none. Without any positive weight the table is empty.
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

/// The keys as owners whose ids are their positions.
pub(crate) fn owners<K: AsRef<[u8]>>(
    weights: &BTreeMap<K, u32>,
) -> impl Iterator<Item = Owner> + Clone {
    (0..).zip(weights).map(|(id, (key, weight))| Owner {
        id,
        key: key_of(key.as_ref()),
        weight: *weight,
    })
}

/// FNV-1a: the same number on every platform and in every release.
pub(crate) fn key_of(bytes: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}
