//! The member list, with indexes by name and address, an order for probes and a digest.
//!
//! Entries are kept small (about 50 bytes, plus a [`Member`] that simulated nodes share) so that a
//! simulated cluster of ten thousand nodes fits into one process.

mod digest;
mod index;
mod select;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashTable;
use rand::RngExt;
use rand::rngs::StdRng;

pub(crate) use self::digest::bucket_of;
use self::index::to_usize;
use crate::{Member, MemberState, NodeName};

/// All known members, including this node.
#[derive(Debug)]
pub(crate) struct MemberList {
    local_name: NodeName,
    start: Instant,
    /// Randomises the index hashes so that peers cannot choose colliding names.
    salt: u64,
    entries: Vec<Entry>,
    by_name: HashTable<u32>,
    by_addr: HashTable<u32>,
    /// All members but this node, in the order in which they are probed.
    probe_order: Vec<u32>,
    dead: BTreeSet<NodeName>,
    up: usize,
    up_with_extensions: usize,
    digest: u64,
}

/// A member and what this node has observed of it.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) member: Arc<Member>,
    state_changed: Tick,
    /// Last time that this node received something from the member itself.
    last_received: Tick,
    /// The member's last probe succeeded only over TCP.
    pub(crate) udp_blocked: bool,
}

/// A compact timestamp: tenths of a second since this node started, plus one, so that 0 can mean
/// [`NEVER`](Self::NEVER). It saturates after 13 years.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Tick(u32);

impl Tick {
    const NEVER: Self = Self(0);

    /// The time since `earlier`.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(100) * self.0.saturating_sub(earlier.0)
    }
}

impl Entry {
    pub(crate) fn state_changed(&self) -> Tick {
        self.state_changed
    }

    /// Whether to gossip to this member. Recently dead members are included so that they can
    /// refute.
    pub(crate) fn receives_gossip(&self, now: Tick, gossip_to_the_dead_time: Duration) -> bool {
        match self.member.state {
            MemberState::Alive | MemberState::Suspect => true,
            MemberState::Dead => now.since(self.state_changed) < gossip_to_the_dead_time,
            MemberState::Left => false,
        }
    }
}

impl MemberList {
    pub(crate) fn new(local_name: NodeName, start: Instant, rng: &mut StdRng) -> Self {
        Self {
            local_name,
            start,
            salt: rng.random(),
            entries: Vec::new(),
            by_name: HashTable::new(),
            by_addr: HashTable::new(),
            probe_order: Vec::new(),
            dead: BTreeSet::new(),
            up: 0,
            up_with_extensions: 0,
            digest: 0,
        }
    }

    pub(crate) fn tick(&self, now: Instant) -> Tick {
        let tenths = now.saturating_duration_since(self.start).as_millis() / 100;
        Tick(u32::try_from(tenths).unwrap_or(u32::MAX).saturating_add(1))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Entry> {
        self.entry(self.id(name)?)
    }

    pub(crate) fn member(&self, name: &str) -> Option<&Arc<Member>> {
        self.get(name).map(|entry| &entry.member)
    }

    pub(crate) fn addr_of(&self, name: &str) -> Option<SocketAddr> {
        self.member(name).map(|member| member.addr)
    }

    /// Whether the member is known and supports this crate's extensions.
    pub(crate) fn has_extensions(&self, name: &str) -> bool {
        self.member(name)
            .is_some_and(|member| member.versions.has_extensions())
    }

    /// This node. It is added first and never removed.
    pub(crate) fn local(&self) -> Option<&Entry> {
        self.entries.first()
    }

    /// Use this only for fields outside the digest and the indexes. Changes to those must go
    /// through [`update`](Self::update).
    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut Entry> {
        let id = self.id(name)?;
        self.entries.get_mut(to_usize(id))
    }

    pub(crate) fn by_addr(&self, addr: SocketAddr) -> Option<&NodeName> {
        let id = self.addr_id(addr)?;
        self.entry(id).map(|entry| &entry.member.name)
    }

    /// Records that a valid datagram arrived from this address.
    pub(crate) fn received_from_addr(&mut self, now: Instant, addr: SocketAddr) {
        let tick = self.tick(now);
        if let Some(id) = self.addr_id(addr)
            && let Some(entry) = self.entries.get_mut(to_usize(id))
        {
            entry.last_received = tick;
        }
    }

    /// Records that this member replied.
    pub(crate) fn received_from(&mut self, now: Instant, name: &NodeName) {
        let tick = self.tick(now);
        if let Some(entry) = self.get_mut(name.as_str()) {
            entry.last_received = tick;
        }
    }

    /// Whether we have heard directly from the member within `max_age`.
    pub(crate) fn has_received_within(
        &self,
        now: Instant,
        name: &NodeName,
        max_age: Duration,
    ) -> bool {
        let Some(entry) = self.get(name.as_str()) else {
            return false;
        };
        entry.last_received != Tick::NEVER && self.tick(now).since(entry.last_received) < max_age
    }

    /// All entries in arbitrary order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Number of members that are alive or suspect, including this node.
    pub(crate) fn up(&self) -> usize {
        self.up
    }

    /// Number of members that are alive or suspect and support this crate's extensions, including
    /// this node.
    pub(crate) fn up_with_extensions(&self) -> usize {
        self.up_with_extensions
    }

    pub(crate) fn is_up(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|entry| entry.member.state.is_up())
    }

    /// Hash of the names and incarnations of all members that are up.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// Adds or replaces a member.
    pub(crate) fn update(&mut self, now: Instant, member: Arc<Member>, rng: &mut StdRng) {
        let tick = self.tick(now);
        match self.id(member.name.as_str()) {
            Some(id) => self.replace(tick, id, member),
            None => self.add(tick, member, rng),
        }
        self.assert_counts();
    }

    /// Checks, in constant time, that the indexes and totals agree with the entries.
    fn assert_counts(&self) {
        debug_assert_eq!(self.by_name.len(), self.entries.len());
        debug_assert!(self.by_addr.len() <= self.entries.len());
        debug_assert!(
            self.entries.len() - self.probe_order.len() <= 1,
            "every member but the local one is probed"
        );
        debug_assert!(self.up + self.dead.len() <= self.entries.len());
        debug_assert!(self.up_with_extensions <= self.up);
    }

    fn add(&mut self, now: Tick, member: Arc<Member>, rng: &mut StdRng) {
        let Ok(id) = u32::try_from(self.entries.len()) else {
            return;
        };

        self.add_to_totals(&member);
        let entry = Entry {
            member,
            state_changed: now,
            last_received: Tick::NEVER,
            udp_blocked: false,
        };
        self.append(id, entry, rng);
        self.index_addr(id);
    }

    fn replace(&mut self, now: Tick, id: u32, member: Arc<Member>) {
        let addr_changed = self
            .entry(id)
            .is_none_or(|old| old.member.addr != member.addr);

        // Remove the old entry from the address index before overwriting it, because the lookup hashes its address.
        self.remove_from_totals(id, addr_changed);
        self.add_to_totals(&member);

        if let Some(entry) = self.entries.get_mut(to_usize(id)) {
            if entry.member.state != member.state {
                entry.state_changed = now;
            }
            entry.member = member;
        }

        if addr_changed {
            self.index_addr(id);
        }
    }

    /// Swaps in this allocation if the stored member is equal to it, so that simulated nodes share memory.
    #[cfg(feature = "sim-hooks")]
    pub(crate) fn intern(&mut self, member: &Arc<Member>) {
        if let Some(entry) = self.get_mut(member.name.as_str())
            && entry.member == *member
        {
            entry.member = Arc::clone(member);
        }
    }
}

/// `ceil(log10(members + 1))`, at least 1: the factor by which memberlist scales retransmissions
/// and timeouts.
pub(crate) fn log_scale(members: usize) -> u32 {
    members.checked_ilog10().map_or(1, |log| log + 1)
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tests need a moment to start from"
)]
mod tests {
    use std::collections::BTreeMap;

    use rand::SeedableRng;

    use super::*;
    use crate::ProtocolVersions;

    fn member(i: u32, port: u16, state: MemberState) -> Arc<Member> {
        Arc::new(Member {
            name: NodeName::new(format!("n{i}")).unwrap(),
            addr: SocketAddr::from(([10, 0, 0, 1], port)),
            state,
            incarnation: 1,
            metadata: crate::Metadata::default(),
            versions: ProtocolVersions::MEMBERLIST,
        })
    }

    #[test]
    fn indexes_are_consistent_after_random_changes() {
        let mut rng = StdRng::seed_from_u64(1);
        let now = Instant::now();
        let mut members = MemberList::new(NodeName::new("n0").unwrap(), now, &mut rng);
        let mut model: BTreeMap<u32, (u16, MemberState)> = BTreeMap::new();

        for _ in 0..3000 {
            let i = rng.random_range(0..40u32);
            let port = u16::try_from(1000 + i + 100 * rng.random_range(0..3u32)).unwrap();
            match rng.random_range(0..4) {
                0 if i != 0 => {
                    members.remove(&NodeName::new(format!("n{i}")).unwrap());
                    model.remove(&i);
                }
                kind => {
                    let state = if kind == 1 {
                        MemberState::Dead
                    } else {
                        MemberState::Alive
                    };
                    members.update(now, member(i, port, state), &mut rng);
                    model.insert(i, (port, state));
                }
            }

            assert_eq!(members.len(), model.len());
            assert_eq!(
                members.probe_order.len(),
                model.keys().filter(|i| **i != 0).count()
            );
            assert_eq!(
                members.up(),
                model.values().filter(|(_, s)| s.is_up()).count()
            );
            assert_eq!(members.dead.len(), model.len() - members.up());
            for (i, (port, state)) in &model {
                let name = format!("n{i}");
                assert_eq!(members.get(&name).unwrap().member.state, *state);
                let addr = SocketAddr::from(([10, 0, 0, 1], *port));
                assert_eq!(members.by_addr(addr).unwrap().as_str(), name);
            }

            let sum = members.digest_buckets(1)[0];
            let all = members
                .digest_buckets(7)
                .into_iter()
                .fold(0u32, u32::wrapping_add);
            assert_eq!(sum, all);
        }
    }
}
