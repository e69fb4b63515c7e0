use core::{borrow::Borrow, net::SocketAddr};

use super::{Balancer, Health, Stats};
use crate::{Backend, FlowCounts, Frontend, Policy, Protocol};

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// The ids of all services, in ascending order.
    pub fn services(&self) -> impl Iterator<Item = &S> {
        self.services.keys()
    }

    /// The service with a frontend at this socket.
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

    /// The backends of a service as they were set, in no particular order.
    pub fn backends(&self, service: impl Borrow<S>) -> impl Iterator<Item = (&B, &Backend)> {
        let service = self.services.get(service.borrow());
        service
            .into_iter()
            .flat_map(|service| &service.members)
            .map(|index| &self.members[*index])
            .map(|member| (&member.id, &member.backend))
    }

    /// A backend as it was set.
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

    /// How many connections and UDP flows a backend has. Expired ones count for up to 10 s more if
    /// [`Balancer::handle_timeout`] is called before, or if new flows arrive often.
    #[must_use]
    pub fn flow_counts(&self, service: impl Borrow<S>, id: impl Borrow<B>) -> FlowCounts {
        match self.index_of(service.borrow(), id.borrow()) {
            Some(index) => self.flows.flows_of(index),
            None => FlowCounts::default(),
        }
    }

    /// The sum of [`Balancer::flow_counts`]. For a draining backend it reaches 0 when its
    /// connections have ended, even if its UDP clients go on sending.
    #[must_use]
    pub fn flows_of(&self, service: impl Borrow<S>, id: impl Borrow<B>) -> u32 {
        self.flow_counts(service, id).total()
    }

    /// Counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats {
            flows: self.flows.len(),
            evicted: self.flows.evicted(),
            ..self.stats
        }
    }
}
