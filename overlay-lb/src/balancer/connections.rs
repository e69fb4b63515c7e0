//! A proxy's connections, from [`open`](Balancer::open) until [`close`](Balancer::close).
//!
//! The flow table expires, evicts and occasionally confuses its entries. A proxy cannot afford that,
//! because it stops a backend when the count reaches 0, and it reports no packets that would bring a
//! lost entry back. Its connections are therefore kept apart, under their full 5-tuples.

use alloc::collections::{BTreeMap, BTreeSet};
use core::{borrow::Borrow, ops::RangeInclusive};

use super::{Balancer, Verdict};
use crate::{Flow, flow_table::Seconds};

/// The open connections, and the index of each one's backend.
#[derive(Clone, Debug, Default)]
pub(super) struct Connections {
    /// The key includes a serial number, because a client may reconnect from the same port before
    /// the proxy has closed its previous connection.
    backends: BTreeMap<(Flow, u64), u32>,
    last_serial: u64,
    /// The number of connections of each backend that has any.
    counts: BTreeMap<u32, u32>,
    /// Removed backends that still have connections.
    removed: BTreeSet<u32>,
}

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// Chooses the backend of a proxy's new connection, and starts counting it.
    pub(super) fn open_connection<Q>(
        &mut self,
        now: Seconds,
        service: &Q,
        flow: Flow,
        excluded: &[u32],
    ) -> Verdict<B>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        if self.connections.len() >= self.config.max_flows {
            self.stats.refused += 1;
            return Verdict::NoBackend;
        }

        // `close` cannot tell connections with the same 5-tuple apart, which does not matter as long
        // as they share a backend.
        let shared = self.connections.newest(flow).filter(|index| {
            let member = &self.members[*index];
            member.share > 0 && member.service.borrow() == service && !excluded.contains(index)
        });
        let hash = self.hasher.flow(&flow);
        let Some(index) = shared.or_else(|| self.choose(now, service, &flow, hash, excluded))
        else {
            self.stats.without_backend += 1;
            return Verdict::NoBackend;
        };

        self.connections.insert(flow, index);
        Verdict::Forward(self.members[index].id.clone())
    }
}

impl Connections {
    pub(super) fn len(&self) -> usize {
        self.backends.len()
    }

    pub(super) fn count(&self, backend: u32) -> u32 {
        self.counts.get(&backend).copied().unwrap_or(0)
    }

    /// The removed backends that still have connections.
    pub(super) fn removed_backends(&self) -> impl Iterator<Item = u32> {
        self.removed.iter().copied()
    }

    /// The backend of the latest connection with this 5-tuple.
    pub(super) fn newest(&self, flow: Flow) -> Option<u32> {
        let (_, backend) = self.backends.range(keys_of(flow)).next_back()?;
        Some(*backend)
    }

    pub(super) fn mark_removed(&mut self, backend: u32) {
        if self.count(backend) > 0 {
            self.removed.insert(backend);
        }
    }

    /// Removes the earliest connection with this 5-tuple, and returns its backend.
    pub(super) fn remove_oldest(&mut self, flow: Flow) -> Option<u32> {
        let (key, _) = self.backends.range(keys_of(flow)).next()?;
        self.remove(*key)
    }

    /// Removes the latest connection with this 5-tuple, and returns its backend.
    pub(super) fn remove_newest(&mut self, flow: Flow) -> Option<u32> {
        let (key, _) = self.backends.range(keys_of(flow)).next_back()?;
        self.remove(*key)
    }

    fn insert(&mut self, flow: Flow, backend: u32) {
        self.last_serial += 1;
        self.backends.insert((flow, self.last_serial), backend);
        *self.counts.entry(backend).or_default() += 1;
    }

    fn remove(&mut self, key: (Flow, u64)) -> Option<u32> {
        let backend = self.backends.remove(&key)?;

        let count = self.counts.entry(backend).or_default();
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&backend);
            self.removed.remove(&backend);
        }
        Some(backend)
    }
}

const fn keys_of(flow: Flow) -> RangeInclusive<(Flow, u64)> {
    (flow, 0)..=(flow, u64::MAX)
}
