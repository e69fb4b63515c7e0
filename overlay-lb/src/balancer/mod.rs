mod connections;
mod health;
mod pick;
mod query;
mod service;

pub use health::{Health, Outcome};
pub use pick::Verdict;

use alloc::collections::{BTreeMap, VecDeque};
use core::{borrow::Borrow, ops::Bound, time::Duration};

use crate::{
    Backend, Config, Frontend, Policy,
    flow::FlowHasher,
    flow_table::{FlowTable, Seconds},
    frontend::FrontendMap,
    maglev::TableBuilder,
};
use connections::Connections;
use health::HealthRecord;
use service::{Member, Members, Service};

/// A load balancer that tracks services, their backends and the flows assigned to them.
///
/// `S` and `B` are the service and backend ids, of any type you like. A backend id only has to be
/// unique within its service. As with `BTreeMap`, lookups take a reference to any borrowed form of an
/// id, so `"web"` finds a `String`. Every [`Verdict`] clones a backend id, so on a packet path use
/// something cheap, such as an integer or `Arc<str>`.
///
/// A **proxy** calls [`open`](Self::open) and [`close`](Self::close) for each connection, and
/// [`pick`](Self::pick) for each datagram. A **packet forwarder** sets
/// [`Config::handshake_timeout`], and calls `open` for a SYN and `pick` for every other packet:
///
/// ```
/// use std::time::Duration;
/// use overlay_lb::{Backend, Balancer, Config, Flow, Frontend, Policy, Protocol, Verdict};
///
/// let web = "192.0.2.1:80".parse()?;
/// let mut config = Config::default();
/// config.handshake_timeout = Some(Duration::from_secs(60));
/// let mut balancer = Balancer::new(config, 42);
/// balancer.set_service("web", &[Frontend::new(Protocol::Tcp, web)], Policy::Maglev)?;
/// balancer.set_backend("web", 1, Backend::new("10.0.0.2:8080".parse()?))?;
///
/// let now = Duration::ZERO;
/// let flow = Flow::tcp("198.51.100.7:40000".parse()?, web);
/// assert_eq!(balancer.open(now, "web", flow), Verdict::Forward(1));
///
/// balancer.set_backend("web", 1, Backend::new("10.0.0.2:8080".parse()?).draining())?;
/// balancer.set_backend("web", 2, Backend::new("10.0.0.3:8080".parse()?))?;
/// assert_eq!(balancer.pick(now, "web", flow), Verdict::Forward(1)); // existing flows stay
/// let other = Flow::tcp("198.51.100.7:40001".parse()?, web);
/// assert_eq!(balancer.open(now, "web", other), Verdict::Forward(2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Balancer<S, B> {
    config: Config,
    timeouts: Timeouts,
    hasher: FlowHasher,
    services: BTreeMap<S, Service>,
    /// The serial number of the newest service. Serials keep services apart in the `clients` table.
    last_serial: u64,
    frontends: FrontendMap<S>,
    members: Members<S, B>,
    flows: FlowTable,
    connections: Connections,
    /// Each client address's backend, for [`Policy::ClientAffinity`].
    clients: Option<FlowTable>,
    builder: TableBuilder,
    /// Failed backends in the order in which they are tried again.
    retries: VecDeque<(Duration, u32)>,
    stats: Stats,
}

/// A balancer's counters, all cumulative except for `flows`.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Stats {
    /// The number of flows currently tracked.
    pub flows: usize,
    /// Flows evicted because the table was full.
    pub evicted: u64,
    /// Connections that [`Balancer::open`] refused because a proxy already had [`Config::max_flows`].
    pub refused: u64,
    /// Connections reset because their backend had failed or was removed.
    pub resets: u64,
    /// New flows for which no backend was available.
    pub without_backend: u64,
}

/// Why a configuration change was rejected. The balancer is unchanged.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigureError {
    /// The frontend overlaps one of another service, or another one in the same call.
    #[error("frontend {frontend} overlaps with another one")]
    FrontendInUse {
        /// The rejected frontend.
        frontend: Frontend,
    },
    /// The frontend's last port is below its first.
    #[error("frontend {frontend} has an empty port range")]
    EmptyPortRange {
        /// The rejected frontend.
        frontend: Frontend,
    },
    /// The backend's service does not exist.
    #[error("the backend's service does not exist; call `set_service` first")]
    UnknownService,
}

#[derive(Clone, Copy, Debug)]
struct Timeouts {
    connection: Seconds,
    handshake: Seconds,
    datagram: Seconds,
}

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// Creates a balancer with no services.
    ///
    /// Balancers with the same `seed` hash flows identically. Keep it secret, because an attacker
    /// who knows it can slow down lookups with colliding flows.
    #[must_use]
    pub fn new(config: Config, seed: u64) -> Self {
        let timeouts = Timeouts {
            connection: Seconds::timeout(config.connection_timeout),
            handshake: Seconds::timeout(
                config
                    .handshake_timeout
                    .unwrap_or(config.connection_timeout),
            ),
            datagram: Seconds::timeout(config.datagram_timeout),
        };

        Self {
            timeouts,
            hasher: FlowHasher::new(seed),
            services: BTreeMap::new(),
            last_serial: 0,
            frontends: FrontendMap::new(),
            members: Members::new(),
            flows: FlowTable::new(config.max_flows),
            connections: Connections::default(),
            clients: None,
            builder: TableBuilder::new(config.slots.into()),
            retries: VecDeque::new(),
            stats: Stats::default(),
            config,
        }
    }

    /// Adds a service or updates its frontends and policy, keeping its backends and flows.
    ///
    /// # Errors
    /// A frontend has no ports, or overlaps with another one.
    pub fn set_service(
        &mut self,
        id: S,
        frontends: &[Frontend],
        policy: Policy,
    ) -> Result<(), ConfigureError> {
        if let Some(&frontend) = frontends
            .iter()
            .find(|frontend| frontend.last_port < frontend.first_port)
        {
            return Err(ConfigureError::EmptyPortRange { frontend });
        }
        if let Some(frontend) = self.frontends.conflict(&id, frontends) {
            return Err(ConfigureError::FrontendInUse { frontend });
        }

        let service = self.services.entry(id.clone()).or_insert_with(|| {
            self.last_serial += 1;
            Service::new(self.last_serial)
        });

        self.frontends.remove(&service.frontends);
        self.frontends.insert(&id, frontends);
        service.set(frontends, policy);
        Ok(())
    }

    /// Removes a service with its backends.
    pub fn remove_service<Q>(&mut self, id: &Q)
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let Some(service) = self.services.remove(id) else {
            return;
        };
        self.frontends.remove(&service.frontends);
        for index in service.members {
            self.members.remove(index);
            self.connections.mark_removed(index);
        }
    }

    /// Adds a backend, or changes its address, weight and state.
    ///
    /// # Errors
    /// The service is unknown.
    pub fn set_backend<Q>(
        &mut self,
        service: &Q,
        id: B,
        backend: Backend,
    ) -> Result<(), ConfigureError>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        // `get_mut` would not return the key, which a new backend has to copy.
        let (service_id, known) = self
            .services
            .range_mut((Bound::Included(service), Bound::Included(service)))
            .next()
            .ok_or(ConfigureError::UnknownService)?;
        let key = self.hasher.socket(backend.address);

        let index = known
            .members
            .iter()
            .copied()
            .find(|index| self.members[*index].id == id);
        match index {
            Some(index) => {
                let member = &mut self.members[index];
                if member.backend == backend {
                    return Ok(());
                }
                known.is_stale |= member.key != key;
                member.backend = backend;
                member.key = key;
            }
            None => {
                let health = HealthRecord::new(&self.config);
                let member = Member::new(service_id.clone(), id, backend, key, health);
                let index = self.members.insert(member, |index| {
                    let mut tables = self.clients.iter().chain([&self.flows]);
                    self.connections.count(index) > 0
                        || tables.any(|table| table.flows_of(index).total() > 0)
                });
                known.members.push(index);
            }
        }

        // Ties are broken by backend order, so it must be the same on every node.
        known
            .members
            .sort_unstable_by_key(|index| self.members[*index].key);

        self.update_shares(service);
        Ok(())
    }

    /// Removes a backend. Its connections yield [`Verdict::Reset`], and its UDP flows move to other
    /// backends. A proxy's connections [count](Self::flow_counts) until it has closed them.
    pub fn remove_backend<Q, R>(&mut self, service: &Q, id: &R)
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
        B: Borrow<R>,
        R: Eq + ?Sized,
    {
        let Some(index) = self.index_of(service, id) else {
            return;
        };
        let Some(known) = self.services.get_mut(service) else {
            return;
        };

        known.members.retain(|member| *member != index);
        self.members.remove(index);
        self.connections.mark_removed(index);
        known.is_stale = true;
        self.update_shares(service);
    }

    fn index_of<Q, R>(&self, service: &Q, id: &R) -> Option<u32>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
        B: Borrow<R>,
        R: Eq + ?Sized,
    {
        self.services
            .get(service)?
            .members
            .iter()
            .copied()
            .find(|index| self.members[*index].id.borrow() == id)
    }

    /// Recomputes which of a service's backends receive new flows.
    fn update_shares<Q>(&mut self, id: &Q)
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        if let Some(service) = self.services.get_mut(id) {
            service.update_shares(&mut self.members);
        }
    }
}
