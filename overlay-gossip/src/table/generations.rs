//! Generations, which distinguish an owner's records before and after a restart.
//!
//! A record from a newer generation supersedes every version from older ones. When an owner starts
//! a new generation, its old records become stale and are removed after a grace period.
//!
//! Any holder of the key can forge a generation or version for any owner. We only accept a bounded step beyond the last
//! known generation (or the largest that a clock could produce), so that the owner can overtake a single false claim.
//! That does not stop a hostile member, because the step can be repeated, even within one message. The owner ignores a
//! claim that has moved so far ahead, and its records are then ignored by every node that has accepted the claim. This
//! outlasts the removal of the forger and a restart of the owner, and passes to any node that starts beside one of them. It ends only
//! when they have all been stopped at the same time.

use std::time::Instant;

use super::{CLEANUP_INTERVAL, Phase, StoredRecord, TableKey, Tables};
use crate::member_list::MemberList;
use crate::{MemberState, NetworkId, NodeName};

/// What this node knows about the generations of an owner.
#[derive(Debug, Default)]
pub(super) struct OwnerGenerations {
    /// The newest generation seen, or 0 if none.
    pub(super) current: u64,
    /// The generation in which the owner left the cluster. Records up to and including it are
    /// ignored.
    ended: u64,
    /// Time at which records of older generations are removed.
    remove_older_at: Option<Instant>,
}

impl OwnerGenerations {
    /// Whether a record of this generation is accepted.
    fn accepts(&self, generation: u64) -> bool {
        // Without a known generation there is nothing to bound the step by. The owner may
        // legitimately be far ahead, after overtaking a forgery.
        let max = if self.current == 0 {
            MAX_GENERATION
        } else {
            max_next(self.current)
        };
        generation >= self.current && generation > self.ended && generation <= max
    }
}

impl Tables {
    /// Updates the tables after a member's state has changed.
    pub(crate) fn on_owner_state(
        &mut self,
        now: Instant,
        owner: &NodeName,
        state: MemberState,
        members: &MemberList,
    ) {
        self.changes.members = true;
        self.mark_changed(owner);
        if *owner == self.local_name {
            return;
        }

        match state {
            MemberState::Left => {
                if let Some(generations) = self.generations.get_mut(owner) {
                    // Records that are still being gossiped must not come back.
                    generations.ended = generations.current;
                    generations.remove_older_at = None;
                }
                self.remove_all_records(owner);
            }
            MemberState::Alive => {
                // Accept any generation from an owner that left and came back, since its clock may
                // have been set back in the meantime.
                if let Some(generations) = self.generations.get_mut(owner)
                    && generations.ended != 0
                {
                    *generations = OwnerGenerations::default();
                }
                self.add_new_peer(now, &NetworkId::cluster(), owner, members);
            }
            MemberState::Suspect | MemberState::Dead => {}
        }
    }

    /// Removes everything about a member that was removed from the member list.
    pub(crate) fn remove_owner(&mut self, owner: &NodeName) {
        self.remove_all_records(owner);
        self.generations.remove(owner);
    }

    /// Starts a new generation when this node rejoins after leaving.
    pub(crate) fn start_new_generation(&mut self, now: Instant) {
        let next = self.generation.saturating_add(1).min(MAX_GENERATION);
        self.set_generation(now, next, self.version);
    }

    /// Republishes all our records under `generation`, with versions above `min_version`.
    pub(super) fn set_generation(&mut self, now: Instant, generation: u64, min_version: u64) {
        self.generation = generation;
        self.version = self.version.max(min_version).max(first_version(generation));

        let owner = self.local_name.clone();
        for network in self.store.networks_of(&owner) {
            let records: Vec<(TableKey, StoredRecord)> = self
                .store
                .records(&network, &owner)
                .map(|(key, record)| (key.clone(), record.clone()))
                .collect();
            for (key, record) in records {
                // Other members can make us write any number of tombstones, which must not all be queued at once.
                if record.phase == Phase::Gone && self.distribution.is_full() {
                    continue;
                }
                self.write(now, &network, key, record.phase, record.value);
            }
        }
    }

    /// Decides whether to accept an owner's records from `generation`. Seeing a new generation
    /// starts the countdown to removing the older records.
    pub(super) fn accept_generation(
        &mut self,
        now: Instant,
        owner: &NodeName,
        generation: u64,
    ) -> bool {
        let generations = self.generations.entry(owner.clone()).or_default();
        if !generations.accepts(generation) {
            return false;
        }

        if generation > generations.current {
            let is_first = generations.current == 0;
            generations.current = generation;
            if !is_first {
                let at = now + self.settings.old_generation_retention;
                generations.remove_older_at = Some(at);
                self.next_cleanup = self.next_cleanup.min(at);
                self.mark_changed(owner);
            }
        }

        true
    }

    pub(super) fn generation_of(&self, owner: &NodeName) -> u64 {
        if *owner == self.local_name {
            return self.generation;
        }
        self.generations
            .get(owner)
            .map_or(0, |generations| generations.current)
    }

    /// Removes old tombstones, records of old generations, and records of unknown members.
    pub(super) fn remove_expired_records(&mut self, now: Instant, members: &MemberList) {
        self.next_cleanup = now + CLEANUP_INTERVAL;

        let is_full = self.is_full();
        let networks: Vec<NetworkId> = self.store.networks().cloned().collect();
        for network in networks {
            for owner in self.store.owner_names(&network) {
                self.remove_expired_records_of(now, &network, &owner, members, is_full);
            }
        }

        self.generations.retain(|owner, _| {
            members.get(owner.as_str()).is_some() || self.store.has_owner(owner)
        });
        for generations in self.generations.values_mut() {
            match generations.remove_older_at {
                Some(at) if at <= now => generations.remove_older_at = None,
                Some(at) => self.next_cleanup = self.next_cleanup.min(at),
                None => {}
            }
        }
    }

    fn remove_expired_records_of(
        &mut self,
        now: Instant,
        network: &NetworkId,
        owner: &NodeName,
        members: &MemberList,
        is_full: bool,
    ) {
        // Live records need the room more than other members' tombstones do. If a withdrawn record comes back as a
        // result, its owner withdraws it again.
        let retention = self.settings.tombstone_retention;
        let tombstone_retention = if is_full && *owner != self.local_name {
            retention.min(CLEANUP_INTERVAL)
        } else {
            retention
        };

        let current = self.generation_of(owner);
        let remove_older_at = self
            .generations
            .get(owner)
            .and_then(|known| known.remove_older_at);
        let remove_older = remove_older_at.is_some_and(|at| at <= now);
        // Records can arrive before we hear of their owner, so keep them for as long as tombstones.
        let is_unknown = members.get(owner.as_str()).is_none();

        self.remove_records(network, owner, |record| {
            if remove_older && record.generation < current {
                return true;
            }

            let age = now.saturating_duration_since(record.changed_at);
            if record.phase == Phase::Gone {
                return age > tombstone_retention;
            }
            is_unknown && age > retention
        });
    }

    fn remove_all_records(&mut self, owner: &NodeName) {
        for network in self.store.networks_of(owner) {
            self.remove_records(&network, owner, |_| true);
        }
    }

    /// Reports all of an owner's records as changed, because their staleness may have flipped.
    fn mark_changed(&mut self, owner: &NodeName) {
        for network in self.store.networks_of(owner) {
            if network.is_cluster() {
                self.changes.members = true;
                continue;
            }

            for (key, _) in self.store.records(&network, owner) {
                self.changes
                    .add_record(&network, &key.table, owner, &key.key);
            }
        }
    }
}

/// Versions of a generation start above those of all older ones.
pub(super) const fn first_version(generation: u64) -> u64 {
    generation << VERSION_BITS
}

/// The highest version accepted in a generation, far beyond what a real owner reaches.
pub(super) const fn max_version(generation: u64) -> u64 {
    first_version(generation) + (1 << 42)
}

/// The largest generation that is accepted after this one.
pub(super) fn max_next(current: u64) -> u64 {
    current.max(MAX_CLOCK_GENERATION) + MARGIN
}

/// The highest generation whose versions still fit the wire format's 63-bit integers.
pub(super) const MAX_GENERATION: u64 = (1 << 43) - (1 << 22) - 1;
/// The highest generation expected from a clock: the year 2109, in Unix milliseconds.
pub(super) const MAX_CLOCK_GENERATION: u64 = 1 << 42;
/// How much a new generation may exceed the last one or [`MAX_CLOCK_GENERATION`].
pub(super) const MARGIN: u64 = 1 << 20;
const VERSION_BITS: u32 = 20;
