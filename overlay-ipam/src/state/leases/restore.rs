//! Fast insertion of all leases of a snapshot.
//!
//! [`Leases::insert`] has several cache misses per lease at random places of the indices. Here the
//! leases are stored first; then both indices are filled in the order of their slots.

use super::{LeaseEntry, Leases, NewLease, Owner, hash_in_network, hash_owner, packed_owner};
use crate::state::hash_index::HashIndex;

/// A lease with its id.
type IdEntry = (u32, LeaseEntry);

impl Leases {
    /// Stores a lease. The indices do not contain it before [`build_indices`](Self::build_indices).
    pub(crate) fn append(&mut self, owner: &Owner, lease: NewLease) -> u32 {
        let owner = self.intern(owner);
        self.len += 1;
        self.store(LeaseEntry::new(owner, lease))
    }

    /// Builds the indices of leases that were all [appended](Self::append). Returns the first lease
    /// that is in conflict with another one of the same owner and network.
    pub(crate) fn build_indices(
        &mut self,
        conflict: impl Fn(&LeaseEntry, &LeaseEntry) -> bool,
    ) -> Result<(), LeaseEntry> {
        let mut network_owners = Vec::with_capacity(self.len);
        let mut owners = Vec::with_capacity(self.len);
        let mut fixed: Vec<IdEntry> = Vec::new();
        for (id, entry) in (0..).zip(self.chunks.iter().flatten()) {
            network_owners.push((hash_in_network(entry), id));
            if entry.is_fixed() {
                fixed.push((id, *entry));
            } else {
                owners.push((hash_owner(packed_owner(entry)), id));
            }
        }
        let mut is_first = vec![true; network_owners.len()];
        self.link_all(fixed, &mut is_first, &conflict)?;
        self.by_owner = HashIndex::with_capacity(owners.len());
        for same_hash in self
            .by_owner
            .sort_by_slot(owners)
            .chunk_by(|(a, _), (b, _)| a == b)
        {
            if let [(hash, id)] = same_hash {
                self.by_owner.push(*hash, *id);
            } else {
                let leases = same_hash
                    .iter()
                    .filter_map(|(_, id)| Some((*id, *self.get(*id)?)));
                self.link_all(leases.collect(), &mut is_first, &conflict)?;
            }
        }
        self.by_network_owner = HashIndex::with_capacity(network_owners.len());
        for (hash, id) in self.by_network_owner.sort_by_slot(network_owners) {
            if is_first.get(usize::try_from(id).unwrap_or(usize::MAX)) == Some(&true) {
                self.by_network_owner.push(hash, id);
            }
        }
        Ok(())
    }

    /// Links the leases of each owner, those of one network next to each other.
    fn link_all(
        &mut self,
        mut leases: Vec<IdEntry>,
        is_first: &mut [bool],
        conflict: impl Fn(&LeaseEntry, &LeaseEntry) -> bool,
    ) -> Result<(), LeaseEntry> {
        leases.sort_unstable_by_key(|(id, entry)| (entry.kind, entry.key, entry.network, *id));
        for of_owner in leases.chunk_by(|(_, a), (_, b)| packed_owner(a) == packed_owner(b)) {
            for in_network in of_owner.chunk_by(|(_, a), (_, b)| a.network == b.network) {
                let [(_, first), more @ ..] = in_network else {
                    continue;
                };
                let conflicting = more.iter().find(|(_, other)| conflict(first, other));
                // There are only two IP versions, so a third lease is too many.
                let third = more.get(1).filter(|_| !first.is_fixed());
                if let Some((_, entry)) = conflicting.or(third) {
                    return Err(*entry);
                }
                for (id, _) in more {
                    if let Some(is_first) =
                        is_first.get_mut(usize::try_from(*id).unwrap_or(usize::MAX))
                    {
                        *is_first = false;
                    }
                }
                if first.is_fixed() {
                    self.link_sequence(in_network);
                }
            }
            if let [(id, first), ..] = of_owner
                && !first.is_fixed()
            {
                self.by_owner.push(hash_owner(packed_owner(first)), *id);
                self.link_sequence(of_owner);
            }
        }
        Ok(())
    }

    fn link_sequence(&mut self, leases: &[IdEntry]) {
        for pair in leases.windows(2) {
            if let [(before, _), (after, _)] = pair {
                self.set_next(*before, *after);
                self.set_prev(*after, *before);
            }
        }
    }
}
