//! Incremental updates for data planes that keep their own copy of the tables.

use core::{mem, net::SocketAddr};

use super::{Balancer, Members};
use crate::{Frontend, Policy, maglev::NO_OWNER};

/// An update to apply to an external data plane.
///
/// Changes are coalesced: each reports the current state, however often that has changed since the
/// last poll.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Change<'a, S, B> {
    /// A service is new, or its frontends or policy have changed.
    Service {
        /// The service.
        service: S,
        /// All of its frontends.
        frontends: &'a [Frontend],
        /// Its policy.
        policy: Policy,
    },
    /// A service was removed, along with its backends and slots.
    ServiceRemoved {
        /// The service.
        service: S,
    },
    /// A backend is new, or its address or weight has changed.
    Backend {
        /// The service of the backend.
        service: S,
        /// The backend.
        backend: B,
        /// Where it listens.
        address: SocketAddr,
        /// Its effective weight, which is 0 while it is draining or has failed.
        weight: u16,
    },
    /// A backend was removed.
    BackendRemoved {
        /// The service of the backend.
        service: S,
        /// The backend.
        backend: B,
    },
    /// Hash slots were reassigned. Only relevant to data planes that choose backends by hash.
    Slots(SlotChanges<'a, S, B>),
}

/// The slots of a service whose backend has changed.
#[derive(Clone, Copy, Debug)]
pub struct SlotChanges<'a, S, B> {
    /// The service.
    pub service: S,
    slots: &'a [u32],
    changed: &'a [u64],
    members: &'a Members<S, B>,
}

/// An entry in the queue of changes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Pending<S> {
    Service(S),
    Removed(S),
}

impl<'a, S, B: Clone> SlotChanges<'a, S, B> {
    /// How many slots the service has. A flow with hash `h` belongs to slot `h % len`.
    #[must_use]
    pub const fn table_len(&self) -> usize {
        self.slots.len()
    }

    /// Iterates over the changed slots and their new backends. `None` means that no backend is
    /// available.
    pub fn iter(&self) -> impl Iterator<Item = (usize, Option<B>)> + use<'a, S, B> {
        let Self {
            slots,
            changed,
            members,
            ..
        } = *self;

        slots
            .iter()
            .enumerate()
            .filter(move |(position, _)| {
                changed
                    .get(position / 64)
                    .is_some_and(|bits| bits >> (position % 64) & 1 == 1)
            })
            .map(move |(position, index)| match *index {
                NO_OWNER => (position, None),
                index => (position, Some(members[index].id.clone())),
            })
    }
}

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// Returns the next update for the data plane. Call this until it returns `None`.
    ///
    /// There is no need to call this if you only use [`Balancer::pick`].
    ///
    /// ```
    /// use overlay_lb::{Backend, Balancer, Change, Config, Policy};
    ///
    /// let mut balancer = Balancer::new(Config::default(), 0);
    /// balancer.set_service('a', &[], Policy::RoundRobin)?;
    /// balancer.set_backend('a', 1, Backend::new("10.0.0.2:80".parse()?))?;
    /// while balancer.poll_change().is_some() {}
    ///
    /// balancer.set_backend('a', 1, Backend::new("10.0.0.2:80".parse()?).draining())?;
    /// assert!(matches!(balancer.poll_change(), Some(Change::Backend { service: 'a', backend: 1, weight: 0, .. })));
    /// assert!(balancer.poll_change().is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn poll_change(&mut self) -> Option<Change<'_, S, B>> {
        self.is_polled = true;

        loop {
            let id = match self.pending.front()?.clone() {
                Pending::Service(id) => id,
                Pending::Removed(service) => {
                    self.pending.pop_front();
                    return Some(Change::ServiceRemoved { service });
                }
            };

            // The service was removed after it had been queued.
            let Some(service) = self.services.get_mut(&id) else {
                self.pending.pop_front();
                continue;
            };

            // A service stays at the front of the queue until all its changes are reported.
            if mem::take(&mut service.is_changed) {
                let policy = service.policy;
                return Some(Change::Service {
                    frontends: &self.services.get(&id)?.frontends,
                    service: id,
                    policy,
                });
            }

            if let Some(backend) = service.removed.pop() {
                return Some(Change::BackendRemoved {
                    service: id,
                    backend,
                });
            }

            // Compare with what was last reported, so that a change that has since been undone is not reported at all.
            for index in &service.members {
                let member = &mut self.members[*index];
                let address = member.backend.address;
                let weight = member.share;
                if member.reported != Some((address, weight)) {
                    member.reported = Some((address, weight));
                    return Some(Change::Backend {
                        service: id,
                        backend: member.id.clone(),
                        address,
                        weight,
                    });
                }
            }

            // Report slots last, so that they never refer to a backend that the data plane lacks.
            service.refresh_slots(&mut self.members, &mut self.builder);
            service.is_queued = false;
            self.pending.pop_front();

            // Swapping with a zeroed buffer clears the service's bits without allocating.
            if service.changed_slots.iter().any(|bits| *bits != 0) {
                self.reported_slots.clear();
                self.reported_slots.resize(service.changed_slots.len(), 0);
                mem::swap(&mut self.reported_slots, &mut service.changed_slots);
                return Some(Change::Slots(SlotChanges {
                    slots: &self.services.get(&id)?.slots,
                    service: id,
                    changed: &self.reported_slots,
                    members: &self.members,
                }));
            }
        }
    }
}
