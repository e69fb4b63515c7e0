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
    pub fn frontends(&self, service: impl Borrow<S>) -> Option<&[Frontend]> {
        Some(&self.services.get(service.borrow())?.frontends)
    }

    /// The policy of a service; `None` if it is unknown.
    #[must_use]
    pub fn policy(&self, service: impl Borrow<S>) -> Option<Policy> {
        Some(self.services.get(service.borrow())?.policy)
    }

    /// A service's backends as configured, in no particular order.
    pub fn backends(&self, service: impl Borrow<S>) -> impl Iterator<Item = (&B, &Backend)> {
        let service = self.services.get(service.borrow());
        service
            .into_iter()
            .flat_map(|service| &service.members)
            .map(|index| &self.members[*index])
            .map(|member| (&member.id, &member.backend))
    }

    /// A backend as configured.
    #[must_use]
    pub fn backend(&self, service: impl Borrow<S>, id: impl Borrow<B>) -> Option<&Backend> {
        let index = self.index_of(service.borrow(), id.borrow())?;
        Some(&self.members[index].backend)
    }

    /// The health of a backend; `None` if it is unknown.
    #[must_use]
    pub fn health(&self, service: impl Borrow<S>, id: impl Borrow<B>) -> Option<Health> {
        let index = self.index_of(service.borrow(), id.borrow())?;
        Some(self.members[index].health.state)
    }

    /// Counts a backend's connections and UDP flows.
    ///
    /// Expired flows are removed lazily, by [`Balancer::handle_timeout`] and as new flows arrive.
    /// Provided that either happens regularly, they linger in the count for at most 10 s.
    #[must_use]
    pub fn flow_counts(&self, service: impl Borrow<S>, id: impl Borrow<B>) -> FlowCounts {
        match self.index_of(service.borrow(), id.borrow()) {
            Some(index) => self.flows.flows_of(index),
            None => FlowCounts::default(),
        }
    }

    /// The total of [`Balancer::flow_counts`]. For a draining backend this eventually reaches 0
    /// once its connections have closed, even if its UDP clients keep sending.
    #[must_use]
    pub fn flows_of(&self, service: impl Borrow<S>, id: impl Borrow<B>) -> u32 {
        self.flow_counts(service, id).total()
    }

    /// Returns the balancer's counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats {
            flows: self.flows.len(),
            evicted: self.flows.evicted(),
            ..self.stats
        }
    }
}
