use alloc::{collections::VecDeque, vec::Vec};
use core::ops::{Index, IndexMut};

use super::health::HealthRecord;
use crate::{
    Backend, BackendState, Frontend, Policy,
    maglev::{NO_OWNER, Owner, TableBuilder},
};

#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) serial: u64,
    pub(super) frontends: Vec<Frontend>,
    pub(super) policy: Policy,
    /// Indices of its backends, in an order that is the same on all nodes.
    pub(super) members: Vec<u32>,
    /// A backend for each slot; empty for policies that need none.
    pub(super) slots: Vec<u32>,
    /// Whether `slots` needs recomputing.
    pub(super) is_stale: bool,
}

/// A backend of a service.
#[derive(Clone, Debug)]
pub(super) struct Member<S, B> {
    pub(super) service: S,
    pub(super) id: B,
    pub(super) backend: Backend,
    /// Hash of its address.
    pub(super) key: u64,
    /// The effective weight, which is 0 while the backend is draining or has failed.
    pub(super) share: u16,
    /// Whether existing flows may keep using this backend.
    pub(super) keeps_flows: bool,
    /// Position in the rotation of [`Policy::RoundRobin`].
    pub(super) turn: i64,
    pub(super) health: HealthRecord,
}

/// A slab of all services' backends. An index is only reused once no flow refers to it.
#[derive(Clone, Debug)]
pub(super) struct Members<S, B> {
    members: Vec<Member<S, B>>,
    removed: VecDeque<u32>,
}

impl Service {
    pub(super) const fn new(serial: u64) -> Self {
        Self {
            serial,
            frontends: Vec::new(),
            policy: Policy::Maglev,
            members: Vec::new(),
            slots: Vec::new(),
            is_stale: true,
        }
    }

    pub(super) fn set(&mut self, frontends: &[Frontend], policy: Policy) {
        self.is_stale |= self.policy != policy;

        self.frontends.clear();
        self.frontends.extend_from_slice(frontends);
        self.policy = policy;
    }

    /// Decides which backends receive new flows and which keep their existing ones.
    pub(super) fn update_shares<S, B>(&mut self, members: &mut Members<S, B>) {
        // Fail open: if every backend has failed, broken checks are likelier than a total outage.
        let ignores_health = !self
            .members
            .iter()
            .map(|index| &members[*index])
            .any(|member| member.is_active() && member.health.takes_new_flows());

        for index in &self.members {
            let member = &mut members[*index];
            let is_healthy = member.health.takes_new_flows() || ignores_health;
            let share = if member.is_active() && is_healthy {
                member.backend.weight
            } else {
                0
            };

            member.keeps_flows =
                member.health.keeps_flows() || ignores_health || member.is_draining();
            if member.share != share {
                member.share = share;
                member.turn = 0;
                self.is_stale = true;
            }
        }
    }

    /// Rebuilds the slot table if it is stale.
    pub(super) fn refresh_slots<S, B>(
        &mut self,
        members: &Members<S, B>,
        builder: &mut TableBuilder,
    ) {
        if !self.is_stale {
            return;
        }
        self.is_stale = false;
        self.slots.clear();

        if matches!(self.policy, Policy::RoundRobin | Policy::LeastConnections) {
            return;
        }

        let owners = self.members.iter().map(|index| {
            let member = &members[*index];
            Owner {
                id: *index,
                key: member.key,
                weight: member.share.into(),
            }
        });
        self.slots.extend_from_slice(builder.build(owners));
    }

    /// The backend in the hash's slot, or in the first following slot that is not excluded.
    pub(super) fn at_slot(&self, hash: u64, excluded: &[u32]) -> Option<u32> {
        let position = hash % (self.slots.len() as u64).max(1);
        let (before, from_position) = self
            .slots
            .split_at_checked(usize::try_from(position).ok()?)?;

        from_position
            .iter()
            .chain(before)
            .copied()
            .find(|index| !excluded.contains(index))
            .filter(|index| *index != NO_OWNER)
    }

    /// The next backend in smooth weighted round robin: each backend adds its share to its counter;
    /// the largest counter wins and is reduced by the sum of all shares.
    pub(super) fn next_in_turn<S, B>(
        &self,
        members: &mut Members<S, B>,
        excluded: &[u32],
    ) -> Option<u32> {
        let mut total = 0;
        let mut next = None;
        for index in self
            .members
            .iter()
            .filter(|index| !excluded.contains(index))
        {
            let member = &mut members[*index];
            let share = i64::from(member.share);
            member.turn += share;
            total += share;
            if share > 0 && next.is_none_or(|(turn, _)| member.turn > turn) {
                next = Some((member.turn, *index));
            }
        }

        let (_, index) = next?;
        members[index].turn -= total;
        Some(index)
    }

    /// The backend with the fewest flows relative to its share. Ties are broken by hash, so that
    /// several nodes do not all pile onto the same backend.
    pub(super) fn least_loaded<S, B>(
        &self,
        members: &Members<S, B>,
        flows_of: impl Fn(u32) -> u32,
        hash: u64,
        excluded: &[u32],
    ) -> Option<u32> {
        let start = hash % (self.members.len() as u64).max(1);
        let (before, from_start) = self
            .members
            .split_at_checked(usize::try_from(start).ok()?)?;
        let available = from_start
            .iter()
            .chain(before)
            .copied()
            .filter(|index| members[*index].share > 0 && !excluded.contains(index));

        // Cross-multiply to compare flows / share without dividing.
        available.min_by(|one, other| {
            let load = u64::from(flows_of(*one)) * u64::from(members[*other].share);
            let other_load = u64::from(flows_of(*other)) * u64::from(members[*one].share);
            load.cmp(&other_load)
        })
    }
}

impl<S, B> Member<S, B> {
    pub(super) const fn new(
        service: S,
        id: B,
        backend: Backend,
        key: u64,
        health: HealthRecord,
    ) -> Self {
        Self {
            service,
            id,
            backend,
            key,
            share: 0,
            keeps_flows: true,
            turn: 0,
            health,
        }
    }

    /// Whether the backend is eligible for new flows, health permitting.
    pub(super) const fn is_active(&self) -> bool {
        !self.is_draining() && self.backend.weight > 0 && !self.health.awaits_first_success()
    }

    #[inline]
    pub(super) const fn is_draining(&self) -> bool {
        matches!(self.backend.state, BackendState::Draining)
    }
}

impl<S, B> Members<S, B> {
    pub(super) const fn new() -> Self {
        Self {
            members: Vec::new(),
            removed: VecDeque::new(),
        }
    }

    /// Stores a backend, reusing a removed index unless `has_flows` says that it is still
    /// referenced.
    pub(super) fn insert(&mut self, member: Member<S, B>, has_flows: impl Fn(u32) -> bool) -> u32 {
        if let Some(index) = self.removed.pop_front() {
            if !has_flows(index) {
                self[index] = member;
                return index;
            }
            // Try only the oldest index, so that an insert takes constant time.
            self.removed.push_back(index);
        }

        self.members.push(member);
        u32::try_from(self.members.len() - 1)
            .expect("each of them takes more than one byte of memory")
    }

    pub(super) fn remove(&mut self, index: u32) {
        self[index].keeps_flows = false;
        self[index].share = 0;
        self[index].health = HealthRecord::default();
        self.removed.push_back(index);
    }
}

#[expect(
    clippy::indexing_slicing,
    reason = "indices come from `insert` and stay valid"
)]
impl<S, B> Index<u32> for Members<S, B> {
    type Output = Member<S, B>;

    #[inline]
    fn index(&self, index: u32) -> &Member<S, B> {
        &self.members[index as usize]
    }
}

#[expect(
    clippy::indexing_slicing,
    reason = "indices come from `insert` and stay valid"
)]
impl<S, B> IndexMut<u32> for Members<S, B> {
    #[inline]
    fn index_mut(&mut self, index: u32) -> &mut Member<S, B> {
        &mut self.members[index as usize]
    }
}
