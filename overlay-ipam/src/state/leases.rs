//! Storage for all leases, indexed by owner.

use std::collections::BTreeMap;

use hashbrown::HashTable;

use crate::{AddressKind, Owner, OwnerKey, key::KeyRepr, state::interner::Interner};

/// A slab of leases with two indices:
///
/// ```text
///   by_network_owner  (network, owner) ─▶ first lease there ─▶ second lease (the other IP version)
///   by_owner          owner ─▶ its leases in all networks, those of one network next to each other
/// ```
///
/// An owner's leases form a doubly linked list, using slab ids that never leave the state machine.
/// Each lease costs 56 bytes, plus two five-byte index slots and an entry in its subnet's
/// [`LeaseMap`](super::lease_map::LeaseMap).
///
/// Never iterate over the indices. Their order depends on past operations and on the CPU, so
/// replicas would diverge.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leases {
    /// Chunks of at most [`CHUNK_LEN`] leases, so that growth never copies all of them.
    chunks: Vec<Vec<LeaseEntry>>,
    /// The head of the free list, which is linked through `next`.
    unused: Option<u32>,
    len: usize,
    by_network_owner: HashTable<u32>,
    by_owner: HashTable<u32>,
    key_texts: Interner,
}

/// One leased address.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseEntry {
    key: [u64; 2],
    offset: [u64; 2],
    pub(crate) generation: u64,
    pub(crate) network: u32,
    next: u32,
    prev: u32,
    pub(crate) subnet: u16,
    kind: u8,
}

/// A new lease without its owner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewLease {
    pub(crate) network: u32,
    pub(crate) subnet: u16,
    pub(crate) offset: u128,
    pub(crate) generation: u64,
}

/// An owner as stored in a [`LeaseEntry`], with string keys interned.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct PackedOwner {
    kind: u8,
    key: [u64; 2],
}

impl Leases {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, id: u32) -> Option<&LeaseEntry> {
        entry(&self.chunks, id)
    }

    pub(crate) fn owner(&self, entry: &LeaseEntry) -> Owner {
        let [_, number] = entry.key;
        let key = match entry.kind & TEXT_KEY {
            0 => KeyRepr::Id(entry.key),
            _ => KeyRepr::Text(self.key_texts.text(number)),
        };
        let kind = entry.kind & !TEXT_KEY;

        // Only the gateway is stored without a key.
        Owner::from_kind(kind, (kind > 0).then_some(OwnerKey(key))).unwrap_or(Owner::Gateway)
    }

    /// Converts an owner to its stored form. Returns `None` if its key has not been interned, in
    /// which case it has no leases.
    #[inline]
    pub(crate) fn pack(&self, owner: &Owner) -> Option<PackedOwner> {
        let kind = owner.kind();
        match owner.key().map(|key| &key.0) {
            None => Some(PackedOwner { kind, key: [0, 0] }),
            Some(KeyRepr::Id(key)) => Some(PackedOwner { kind, key: *key }),
            Some(KeyRepr::Text(text)) => Some(PackedOwner {
                kind: kind | TEXT_KEY,
                key: [0, self.key_texts.number(text)?],
            }),
        }
    }

    /// The leases of an owner in a network.
    #[inline]
    pub(crate) fn of_owner_in(
        &self,
        network: u32,
        owner: PackedOwner,
    ) -> impl Iterator<Item = (u32, &LeaseEntry)> {
        let first = self.first_of_owner_in(network, owner);
        self.linked(first)
            .take_while(move |(_, entry)| entry.network == network)
    }

    /// An owner's leases in all networks. Gateways and auxiliary addresses are not indexed this
    /// way.
    pub(crate) fn of_owner(&self, owner: PackedOwner) -> impl Iterator<Item = (u32, &LeaseEntry)> {
        let first = self.by_owner.find(hash_owner(owner), |id| {
            self.get(*id)
                .is_some_and(|entry| packed_owner(entry) == owner)
        });
        self.linked(first.copied())
    }

    /// The distinct owners, excluding gateways and auxiliary addresses.
    pub(crate) fn owners(&self) -> impl Iterator<Item = Owner> {
        self.chunks
            .iter()
            .flatten()
            .filter(|entry| entry.prev == NO_LEASE && entry.is_used() && !entry.is_fixed())
            .map(|entry| self.owner(entry))
    }

    /// Adds a lease, which inherits the generation of any lease that the owner already has in the
    /// network.
    pub(crate) fn insert(&mut self, owner: &Owner, lease: NewLease) -> u32 {
        let owner = self.intern(owner);
        let last = self
            .of_owner_in(lease.network, owner)
            .last()
            .map(|(id, entry)| (id, *entry));

        let mut entry = LeaseEntry::new(owner, lease);
        if let Some((_, last)) = last {
            entry.generation = last.generation;
        }

        let id = self.store(entry);
        self.link(id, &entry, last.map(|(id, _)| id));
        self.len += 1;
        id
    }

    /// Stores a lease while restoring a snapshot. It is not indexed until
    /// [`build_indices`](Self::build_indices) runs.
    pub(crate) fn append(&mut self, owner: &Owner, lease: NewLease) -> u32 {
        let owner = self.intern(owner);
        self.len += 1;
        self.store(LeaseEntry::new(owner, lease))
    }

    /// Indexes the [appended](Self::append) leases. Fails with the first one that conflicts with
    /// another lease of the same owner in the same network.
    pub(crate) fn build_indices(
        &mut self,
        conflict: impl Fn(&LeaseEntry, &LeaseEntry) -> bool,
    ) -> Result<(), LeaseEntry> {
        // Size the tables up front, because each rehash would revisit every lease in random order.
        self.by_network_owner = HashTable::with_capacity(self.len);
        self.by_owner = HashTable::with_capacity(self.len);

        for id in 0..to_id(self.len) {
            let Some(entry) = self.get(id).copied() else {
                continue;
            };

            // Checking two is enough, as there are only two IP versions. Gateways and auxiliary
            // addresses can have more leases, but those all share one generation.
            let first = self.first_of_owner_in(entry.network, packed_owner(&entry));
            for (_, other) in self.linked(first).take(2) {
                if other.network == entry.network && conflict(other, &entry) {
                    return Err(entry);
                }
            }

            self.link(id, &entry, first);
        }

        Ok(())
    }

    pub(crate) fn remove(&mut self, id: u32) {
        let Some(entry) = self.get(id).copied().filter(LeaseEntry::is_used) else {
            debug_assert!(false, "lease {id} was removed twice");
            return;
        };
        let owner = packed_owner(&entry);
        self.unlink(id, &entry, owner);

        if let Some(removed) = self.get_mut(id) {
            removed.kind = UNUSED;
        }
        self.set_next(id, self.unused.unwrap_or(NO_LEASE));
        self.unused = Some(id);

        if owner.kind & TEXT_KEY != 0 {
            let [_, number] = owner.key;
            self.key_texts.remove(number);
        }
        self.len -= 1;
    }

    pub(crate) fn set_offset(&mut self, id: u32, offset: u128) {
        if let Some(entry) = self.get_mut(id) {
            entry.offset = halves(offset);
        }
    }

    /// Whether both indices find every lease, in time linear in the number of leases.
    pub(crate) fn is_consistent(&self) -> bool {
        let mut key_texts: BTreeMap<u64, u32> = BTreeMap::new();
        let mut len = 0;
        let mut network_owners = 0;
        let mut owners = 0;

        for (id, entry) in (0..).zip(self.chunks.iter().flatten()) {
            if !entry.is_used() {
                continue;
            }
            len += 1;

            let owner = packed_owner(entry);
            if !self
                .of_owner_in(entry.network, owner)
                .any(|(found, _)| found == id)
            {
                return false;
            }
            if self.first_of_owner_in(entry.network, owner) == Some(id) {
                network_owners += 1;
            }

            if !entry.is_fixed() && entry.prev == NO_LEASE {
                owners += 1;
                if self.of_owner(owner).next().map(|(found, _)| found) != Some(id) {
                    return false;
                }
            }

            if owner.kind & TEXT_KEY != 0 {
                let [_, number] = owner.key;
                *key_texts.entry(number).or_default() += 1;
            }
        }

        // Equal counts mean that the indices have no other entries.
        len == self.len
            && network_owners == self.by_network_owner.len()
            && owners == self.by_owner.len()
            && self.key_texts.has_counts(&key_texts)
    }

    fn first_of_owner_in(&self, network: u32, owner: PackedOwner) -> Option<u32> {
        let first = self
            .by_network_owner
            .find(hash_network_owner(network, owner), |id| {
                self.get(*id)
                    .is_some_and(|entry| entry.network == network && packed_owner(entry) == owner)
            });
        first.copied()
    }

    /// A lease and those that are linked after it.
    fn linked(&self, first: Option<u32>) -> impl Iterator<Item = (u32, &LeaseEntry)> {
        let first = first.and_then(|id| self.with_id(id));
        std::iter::successors(first, |(_, entry)| self.with_id(entry.next))
    }

    fn with_id(&self, id: u32) -> Option<(u32, &LeaseEntry)> {
        Some((id, self.get(id)?))
    }

    fn intern(&mut self, owner: &Owner) -> PackedOwner {
        let kind = owner.kind();
        match owner.key().map(|key| &key.0) {
            None => PackedOwner { kind, key: [0, 0] },
            Some(KeyRepr::Id(key)) => PackedOwner { kind, key: *key },
            Some(KeyRepr::Text(text)) => PackedOwner {
                kind: kind | TEXT_KEY,
                key: [0, self.key_texts.add(text)],
            },
        }
    }

    fn store(&mut self, entry: LeaseEntry) -> u32 {
        if let Some(id) = self.unused
            && let Some(unused) = self.get_mut(id)
        {
            debug_assert!(!unused.is_used(), "lease {id} is on the free list");
            let next = unused.next;
            *unused = entry;
            self.unused = (next != NO_LEASE).then_some(next);
            return id;
        }

        let has_room = self
            .chunks
            .last()
            .is_some_and(|chunk| chunk.len() < CHUNK_LEN);
        if !has_room {
            // The first chunk grows step by step, so that a small state stays small.
            let capacity = if self.chunks.is_empty() { 4 } else { CHUNK_LEN };
            self.chunks.push(Vec::with_capacity(capacity));
        }

        let full_chunks = self.chunks.len() - 1;
        let chunk = self.chunks.last_mut().expect("one has room, or was added");
        chunk.push(entry);
        to_id(full_chunks * CHUNK_LEN + chunk.len() - 1)
    }

    /// Links a lease after `sibling`, a lease of its owner in the same network. Without one, it
    /// becomes the first lease of its owner.
    fn link(&mut self, id: u32, entry: &LeaseEntry, sibling: Option<u32>) {
        if let Some(before) = sibling {
            let after = self.get(before).map_or(NO_LEASE, |before| before.next);
            self.set_next(before, id);
            self.set_prev(id, before);
            self.set_next(id, after);
            self.set_prev(after, id);
            return;
        }

        let chunks = &self.chunks;
        self.by_network_owner
            .insert_unique(hash_in_network(entry), id, |id| {
                self::entry(chunks, *id).map_or(0, hash_in_network)
            });

        // Gateways and auxiliary addresses are never released by owner.
        if entry.is_fixed() {
            return;
        }

        let owner = packed_owner(entry);
        let hash = hash_owner(owner);
        let first = self.by_owner.find_mut(hash, |id| {
            self::entry(chunks, *id).is_some_and(|entry| packed_owner(entry) == owner)
        });

        // The new lease becomes the head of its owner's list.
        if let Some(first) = first {
            let second = std::mem::replace(first, id);
            self.set_next(id, second);
            self.set_prev(second, id);
        } else {
            self.by_owner
                .insert_unique(hash, id, |id| hash_owner_of(chunks, *id));
        }
    }

    fn unlink(&mut self, id: u32, entry: &LeaseEntry, owner: PackedOwner) {
        // The indices point at the first lease of a run, so if that is this one, its successor
        // takes over.
        let next_in_network = match self.get(entry.next) {
            Some(next) if next.network == entry.network => entry.next,
            Some(_) | None => NO_LEASE,
        };
        replace_first(
            &mut self.by_network_owner,
            hash_in_network(entry),
            id,
            next_in_network,
        );
        if entry.prev == NO_LEASE && !entry.is_fixed() {
            replace_first(&mut self.by_owner, hash_owner(owner), id, entry.next);
        }

        self.set_next(entry.prev, entry.next);
        self.set_prev(entry.next, entry.prev);
    }

    fn set_next(&mut self, id: u32, next: u32) {
        if let Some(entry) = self.get_mut(id) {
            entry.next = next;
        }
    }

    fn set_prev(&mut self, id: u32, prev: u32) {
        if let Some(entry) = self.get_mut(id) {
            entry.prev = prev;
        }
    }

    fn get_mut(&mut self, id: u32) -> Option<&mut LeaseEntry> {
        let (chunk, index) = split(id);
        self.chunks.get_mut(chunk)?.get_mut(index)
    }
}

impl LeaseEntry {
    /// An entry without links.
    fn new(owner: PackedOwner, lease: NewLease) -> Self {
        Self {
            key: owner.key,
            offset: halves(lease.offset),
            generation: lease.generation,
            network: lease.network,
            next: NO_LEASE,
            prev: NO_LEASE,
            subnet: lease.subnet,
            kind: owner.kind,
        }
    }

    /// Offset from the first address of the subnet.
    pub(crate) fn offset(&self) -> u128 {
        let [high, low] = self.offset;
        u128::from(high) << 64 | u128::from(low)
    }

    /// Whether the owner is a gateway or an auxiliary address.
    pub(crate) fn is_fixed(&self) -> bool {
        // The numbers are those of `Owner::kind`.
        matches!(self.kind & !TEXT_KEY, 0 | 5)
    }

    pub(crate) fn address_kind(&self) -> AddressKind {
        // 1 is the `Owner::kind` of a VIP.
        if self.kind & !TEXT_KEY == 1 {
            AddressKind::Virtual
        } else {
            AddressKind::Endpoint
        }
    }

    fn is_used(&self) -> bool {
        self.kind != UNUSED
    }
}

/// If `id` is in the index, replaces it by `next`, or removes it if `next` is [`NO_LEASE`].
fn replace_first(index: &mut HashTable<u32>, hash: u64, id: u32, next: u32) {
    let Ok(mut slot) = index.find_entry(hash, |first| *first == id) else {
        return;
    };

    if next == NO_LEASE {
        slot.remove();
    } else {
        *slot.get_mut() = next;
    }
}

fn entry(chunks: &[Vec<LeaseEntry>], id: u32) -> Option<&LeaseEntry> {
    let (chunk, index) = split(id);
    chunks.get(chunk)?.get(index)
}

fn packed_owner(entry: &LeaseEntry) -> PackedOwner {
    PackedOwner {
        kind: entry.kind,
        key: entry.key,
    }
}

fn hash_in_network(entry: &LeaseEntry) -> u64 {
    hash_network_owner(entry.network, packed_owner(entry))
}

#[inline]
fn hash_network_owner(network: u32, owner: PackedOwner) -> u64 {
    let [high, low] = owner.key;
    mix(
        high ^ u64::from(owner.kind) << 56,
        low,
        u64::from(network) + 1,
    )
}

#[inline]
fn hash_owner(owner: PackedOwner) -> u64 {
    let [high, low] = owner.key;
    mix(high ^ u64::from(owner.kind) << 56, low, 0)
}

fn hash_owner_of(chunks: &[Vec<LeaseEntry>], id: u32) -> u64 {
    entry(chunks, id).map_or(0, |entry| hash_owner(packed_owner(entry)))
}

/// An unkeyed hash function. Free-form names cannot be crafted to collide, because they are
/// interned before they are hashed.
#[inline]
fn mix(a: u64, b: u64, c: u64) -> u64 {
    let mut hash = a.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ b.rotate_left(32);
    hash = (hash ^ hash >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) ^ c;
    hash = (hash ^ hash >> 32).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

/// Chunk and index of a lease.
#[inline]
fn split(id: u32) -> (usize, usize) {
    let id = usize::try_from(id).unwrap_or(usize::MAX);
    (id / CHUNK_LEN, id % CHUNK_LEN)
}

fn to_id(index: usize) -> u32 {
    u32::try_from(index).unwrap_or(NO_LEASE)
}

fn halves(offset: u128) -> [u64; 2] {
    [offset >> 64, offset].map(|bits| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(0))
}

const CHUNK_LEN: usize = 1024;
const NO_LEASE: u32 = u32::MAX;
/// A flag in `kind` indicating that the key is an interned string.
const TEXT_KEY: u8 = 0x80;
/// The `kind` of unused entries.
const UNUSED: u8 = 0x7f;
