//! Indexes by name and address. Ids are positions in [`MemberList::entries`](MemberList).

use std::hash::{Hash, Hasher};
use std::net::SocketAddr;

use rand::RngExt;
use rand::rngs::StdRng;

use super::{Entry, MemberList};
use crate::NodeName;

impl MemberList {
    /// Allocates memory for `additional` members.
    pub(crate) fn reserve(&mut self, additional: usize) {
        self.entries.reserve_exact(additional);
        self.probe_order.reserve_exact(additional);
        self.by_name
            .reserve(additional, |id| name_hash_of(&self.entries, self.salt, *id));
        self.by_addr
            .reserve(additional, |id| addr_hash_of(&self.entries, self.salt, *id));
    }

    pub(crate) fn remove(&mut self, name: &NodeName) {
        let Some(id) = self.id(name.as_str()) else {
            return;
        };

        self.remove_from_totals(id, true);
        let hash = hash_name(self.salt, name.as_str());
        if let Ok(entry) = self.by_name.find_entry(hash, |other| *other == id) {
            entry.remove();
        }
        self.probe_order.retain(|other| *other != id);

        // `swap_remove` moves the last entry into the freed position, so renumber it in the indexes first.
        let last = u32::try_from(self.entries.len() - 1).unwrap_or(u32::MAX);
        if last != id {
            self.replace_id(last, id);
        }
        self.entries.swap_remove(to_usize(id));
        self.assert_counts();
    }

    /// Changes an id in all indexes. The entry must still be at its old position.
    fn replace_id(&mut self, old: u32, new: u32) {
        let name_hash = name_hash_of(&self.entries, self.salt, old);
        if let Some(id) = self.by_name.find_mut(name_hash, |id| *id == old) {
            *id = new;
        }

        let addr_hash = addr_hash_of(&self.entries, self.salt, old);
        if let Some(id) = self.by_addr.find_mut(addr_hash, |id| *id == old) {
            *id = new;
        }

        if let Some(id) = self.probe_order.iter_mut().find(|id| **id == old) {
            *id = new;
        }
    }

    pub(super) fn id(&self, name: &str) -> Option<u32> {
        let id = self.by_name.find(hash_name(self.salt, name), |id| {
            self.entry(*id)
                .is_some_and(|entry| entry.member.name.as_str() == name)
        });
        id.copied()
    }

    pub(super) fn addr_id(&self, addr: SocketAddr) -> Option<u32> {
        let id = self.by_addr.find(hash_addr(self.salt, addr), |id| {
            self.entry(*id)
                .is_some_and(|entry| entry.member.addr == addr)
        });
        id.copied()
    }

    pub(super) fn entry(&self, id: u32) -> Option<&Entry> {
        self.entries.get(to_usize(id))
    }

    /// Appends an entry and inserts it at a random position of the probe order.
    pub(super) fn append(&mut self, id: u32, entry: Entry, rng: &mut StdRng) {
        let hash = hash_name(self.salt, entry.member.name.as_str());
        let is_local = entry.member.name == self.local_name;

        // Grow by an eighth: doubling would waste too much memory in large simulations.
        if self.entries.len() == self.entries.capacity() {
            self.reserve(self.entries.len() / 8 + 4);
        }

        self.entries.push(entry);
        self.by_name
            .insert_unique(hash, id, |id| name_hash_of(&self.entries, self.salt, *id));

        // A node never probes itself. The random position keeps nodes from all probing a newcomer at once.
        if !is_local {
            self.probe_order.push(id);
            let last = self.probe_order.len() - 1;
            self.probe_order.swap(rng.random_range(0..=last), last);
        }
    }

    /// Indexes a member by its address. If several members share an address, the latest one wins.
    pub(super) fn index_addr(&mut self, id: u32) {
        let Some(addr) = self.entry(id).map(|entry| entry.member.addr) else {
            return;
        };

        let hash = hash_addr(self.salt, addr);
        let known = self.by_addr.find_mut(hash, |other| {
            self.entries
                .get(to_usize(*other))
                .is_some_and(|entry| entry.member.addr == addr)
        });
        if let Some(slot) = known {
            *slot = id;
        } else {
            self.by_addr
                .insert_unique(hash, id, |id| addr_hash_of(&self.entries, self.salt, *id));
        }
    }
}

pub(super) fn to_usize(id: u32) -> usize {
    usize::try_from(id).unwrap_or(usize::MAX)
}

#[expect(
    clippy::indexing_slicing,
    reason = "the indexes hold only positions of entries"
)]
fn name_hash_of(entries: &[Entry], salt: u64, id: u32) -> u64 {
    hash_name(salt, entries[to_usize(id)].member.name.as_str())
}

#[expect(
    clippy::indexing_slicing,
    reason = "the indexes hold only positions of entries"
)]
fn addr_hash_of(entries: &[Entry], salt: u64, id: u32) -> u64 {
    hash_addr(salt, entries[to_usize(id)].member.addr)
}

fn hash_name(salt: u64, name: &str) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    hasher.write_u64(salt);
    hasher.write(name.as_bytes());
    hasher.finish()
}

pub(super) fn hash_addr(salt: u64, addr: SocketAddr) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    hasher.write_u64(salt);
    addr.hash(&mut hasher);
    hasher.finish()
}
