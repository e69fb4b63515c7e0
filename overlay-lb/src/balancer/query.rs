use core::{borrow::Borrow, net::SocketAddr};

use super::{Balancer, Health, Stats};
use crate::{Backend, FlowCounts, Frontend, Policy, Protocol};

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// The ids of all services, in ascending order.
    pub fn services(&self) -> impl Iterator<Item = &S> {
        self.services.keys()
    }

    /// Finds the service that listens on `socket`.
    #[must_use]
    pub fn service_at(&self, protocol: Protocol, socket: SocketAddr) -> Option<S> {
        self.frontends.service_at(protocol, socket).cloned()
    }

    /// The frontends of a service; `None` if it is unknown.
    #[must_use]
    pub fn frontends<Q>(&self, service: &Q) -> Option<&[Frontend]>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        Some(&self.services.get(service)?.frontends)
    }

    /// The policy of a service; `None` if it is unknown.
    #[must_use]
    pub fn policy<Q>(&self, service: &Q) -> Option<Policy>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        Some(self.services.get(service)?.policy)
    }

    /// A service's backends as configured, in no particular order.
    pub fn backends<Q>(
        &self,
        service: &Q,
    ) -> impl Iterator<Item = (&B, &Backend)> + use<'_, S, B, Q>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let service = self.services.get(service);
        service
            .into_iter()
            .flat_map(|service| &service.members)
            .map(|index| &self.members[*index])
            .map(|member| (&member.id, &member.backend))
    }

    /// A backend as configured.
    #[must_use]
    pub fn backend<Q, R>(&self, service: &Q, id: &R) -> Option<&Backend>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
        B: Borrow<R>,
        R: Eq + ?Sized,
    {
        let index = self.index_of(service, id)?;
        Some(&self.members[index].backend)
    }

    /// The health of a backend; `None` if it is unknown.
    #[must_use]
    pub fn health<Q, R>(&self, service: &Q, id: &R) -> Option<Health>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
        B: Borrow<R>,
        R: Eq + ?Sized,
    {
        let index = self.index_of(service, id)?;
        Some(self.members[index].health.state)
    }

    /// Counts a backend's connections and UDP flows.
    ///
    /// A proxy's connections count from [`Balancer::open`] until [`Balancer::close`], even if their
    /// backend has failed, or was removed and perhaps added again.
    ///
    /// Expired flows are removed lazily, by [`Balancer::handle_timeout`] and as new flows arrive.
    /// Provided that either happens regularly, they linger in the count for at most 10 s.
    #[must_use]
    pub fn flow_counts<Q, R>(&self, service: &Q, id: &R) -> FlowCounts
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
        B: Borrow<R>,
        R: Eq + ?Sized,
    {
        let mut counts = FlowCounts::default();
        if let Some(index) = self.index_of(service, id) {
            counts = self.flows.flows_of(index);
            counts.connections += self.connections.count(index);
        }

        for index in self.connections.removed_backends() {
            let member = &self.members[index];
            if member.service.borrow() == service && member.id.borrow() == id {
                counts.connections += self.connections.count(index);
            }
        }
        counts
    }

    /// The total of [`Balancer::flow_counts`]. For a draining backend this eventually reaches 0
    /// once its connections have closed, even if its UDP clients keep sending.
    #[must_use]
    pub fn flows_of<Q, R>(&self, service: &Q, id: &R) -> u32
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
        B: Borrow<R>,
        R: Eq + ?Sized,
    {
        self.flow_counts(service, id).total()
    }

    /// Returns the balancer's counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats {
            flows: self.flows.len() + self.connections.len(),
            evicted: self.flows.evicted(),
            ..self.stats
        }
    }
}
