//! A state machine without I/O that decides when a task or attachment receives connections.
//!
//! ```text
//!   start ─▶ announce ─▶ serve: open published ports ─▶ ready ─▶ drain: on all nodes ─▶ drained ─▶ withdraw
//!                          ▲────────────────────────────────────────────────────────────────┘
//! ```
//!
//! The driver calls [`EndpointSupervisor::poll_output`] after each input and at
//! [`EndpointSupervisor::poll_timeout`], and handles the outputs in their order.

use std::collections::{BTreeSet, VecDeque};
use std::mem::discriminant;
use std::time::{Duration, Instant};

use crate::NetworkId;
use crate::object::NetworkAttachment;
use crate::spec::{PortConfig, Protocol, PublishMode};

/// Publishes one workload's endpoints, moving to each phase only when that is safe.
#[derive(Debug)]
pub struct EndpointSupervisor {
    endpoints: Endpoints,
    node: NetworkConditions,
    stage: Stage,
    /// When the current stage times out, if it can.
    deadline: Option<Instant>,
    /// Whether other nodes may know the endpoint in the ingress network.
    serves_ports: bool,
    outputs: VecDeque<EndpointOutput>,
}

/// Where a workload is reachable.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Endpoints {
    /// The workload's networks, including the ingress network.
    pub networks: Vec<NetworkId>,
    /// The TCP ports to which the routing mesh forwards.
    pub target_ports: BTreeSet<u16>,
}

/// What a supervisor needs to know about the network of its node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NetworkConditions {
    /// Whether the gossip agent is running, which is required for publishing endpoints.
    pub has_gossip: bool,
    /// The ingress network, if there is one.
    pub ingress: Option<NetworkId>,
}

/// What the driver of an [`EndpointSupervisor`] has to do.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum EndpointOutput {
    /// Publish the endpoints through gossip.
    Publish {
        /// The phase of the endpoints.
        phase: EndpointPhase,
        /// Some or all of the workload's networks.
        networks: Vec<NetworkId>,
    },
    /// Wait until the condition holds, then call [`EndpointSupervisor::handle_reached`]. Abandon the
    /// previous wait.
    Await(Condition),
}

/// A condition that the driver is asked to wait for.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Condition {
    /// The workload is listening on these TCP ports, or the wait has timed out.
    Listening(BTreeSet<u16>),
    /// The node's endpoint tables have changed since the last [`EndpointOutput::Publish`].
    TablesChanged,
    /// The workload is not ready in the node's endpoint tables.
    NotReadyInTables,
    /// The data plane is enabled. A restarted daemon enables it when it has found its peers.
    DataPlaneEnabled,
    /// The data plane has completed a new pass.
    DataPlaneSynced,
    /// The other nodes in the workload's networks have confirmed that they no longer send it new
    /// connections, or the wait has timed out.
    PeersConfirmed,
    /// All nodes in the workload's networks, including its own, send it connections, or the
    /// wait has timed out.
    PeersServe,
}

/// The phase of a workload's endpoints, as published through gossip.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EndpointPhase {
    /// Reachable at its own address, but not through its service.
    Starting,
    /// DNS answers with its address, but VIPs and published ports send it no connections.
    Discoverable,
    /// Receiving connections.
    Ready,
    /// Serving its open connections, but receiving no new ones.
    Draining,
    /// Stopped or detached.
    Gone,
}

/// The stages in their order. Most are named after what they wait for.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Stage {
    Unpublished,
    Starting,
    Discoverable,

    // Other nodes may use the published ports only once the workload listens and this node's rules are in
    // place, because earlier connections would be refused or lost.
    AwaitingListener,
    AwaitingIngressRecord,
    AwaitingIngressRules,
    Serving,

    // The steps of a drain. Once they are complete, no node sends the workload new connections.
    AwaitingDataPlane,
    AwaitingPeers,
    AwaitingDrainRecord,
    AwaitingDrainRules,
    AwaitingLastConnections,
    Drained,

    Gone,
}

impl Endpoints {
    /// The endpoints of a workload with these addresses, whose service has these ports.
    pub fn new<'a>(
        networks: impl IntoIterator<Item = &'a NetworkAttachment>,
        ports: &[PortConfig],
    ) -> Self {
        let target_ports = ports
            .iter()
            .filter(|port| port.mode() == PublishMode::Ingress && port.protocol() == Protocol::Tcp)
            .map(|port| port.target_port);

        Self {
            networks: networks
                .into_iter()
                .map(|interface| interface.network_id)
                .collect(),
            target_ports: target_ports.collect(),
        }
    }
}

impl EndpointSupervisor {
    /// Creates the supervisor for a new workload, without publishing anything yet.
    pub const fn new(endpoints: Endpoints, node: NetworkConditions) -> Self {
        Self {
            endpoints,
            node,
            stage: Stage::Unpublished,
            deadline: None,
            serves_ports: false,
            outputs: VecDeque::new(),
        }
    }

    /// Creates the supervisor for a workload that a previous daemon connected, and whose published
    /// ports therefore already have their rules.
    pub fn adopted(endpoints: Endpoints, node: NetworkConditions) -> Self {
        let mut supervisor = Self::new(endpoints, node);
        supervisor.serves_ports = true;
        supervisor
    }

    /// Makes a new workload reachable at its addresses.
    pub fn start(&mut self) {
        if self.stage == Stage::Unpublished {
            self.stage = Stage::Starting;
            self.publish();
        }
    }

    /// Gives the workload its names in DNS before it can [`serve`](Self::serve).
    pub(super) fn announce(&mut self) {
        if self.stage <= Stage::Starting {
            self.stage = Stage::Discoverable;
            self.publish();
        }
    }

    /// Keeps the workload in DNS but out of the load balancers. Unlike [`drain`](Self::drain), this
    /// does not wait for other nodes.
    pub fn hold_back(&mut self, now: Instant) {
        if !matches!(self.stage, Stage::Discoverable | Stage::Gone) {
            self.wait(now, Stage::Discoverable);
            self.publish();
        }
    }

    /// Adds the workload to DNS and to the load balancers. This also undoes a [`drain`](Self::drain).
    pub fn serve(&mut self, now: Instant) {
        if self.is_serving() || self.stage == Stage::Gone {
            return;
        }

        if self.is_in_mesh() && !self.serves_ports {
            self.wait(now, Stage::AwaitingListener);
        } else {
            self.wait(now, Stage::Serving);
        }
        self.publish();
    }

    /// Starts removing the workload from the load balancers of all nodes. See
    /// [`is_drained`](Self::is_drained).
    pub fn drain(&mut self, now: Instant) {
        if self.stage <= Stage::Serving {
            self.wait(now, Stage::AwaitingDataPlane);
        }
    }

    /// Withdraws the endpoints for good.
    pub fn withdraw(&mut self) {
        let was_published = self.stage != Stage::Unpublished;
        self.stage = Stage::Gone;
        self.deadline = None;

        if was_published {
            self.publish();
        }
    }

    /// Replaces the endpoints, for example when an attachment joins the ingress network because its
    /// service has published a port. A drain that completed trivially for lack of networks is repeated.
    pub fn set_endpoints(&mut self, now: Instant, endpoints: Endpoints) {
        if self.is_drained() && self.endpoints.networks.is_empty() && !endpoints.networks.is_empty()
        {
            self.wait(now, Stage::AwaitingDataPlane);
        }

        // Withdraw the endpoints from networks that the workload has left, since `publish` only covers the
        // current ones.
        let mut left = std::mem::replace(&mut self.endpoints, endpoints).networks;
        left.retain(|network| !self.endpoints.networks.contains(network));
        self.publish_in(EndpointPhase::Gone, left);

        if !self.is_in_mesh() {
            self.serves_ports = false;
        } else if self.stage == Stage::Serving && !self.serves_ports {
            self.wait(now, Stage::AwaitingListener);
        }
        self.publish();
    }

    /// Sets the state of the node's network. Publishes the endpoints when the gossip has started.
    pub fn set_node_network(&mut self, node: NetworkConditions) {
        let gossip_has_started = node.has_gossip && !self.node.has_gossip;
        self.node = node;

        if gossip_has_started {
            self.publish();
        }
    }

    /// Reports that the condition of an [`EndpointOutput::Await`] holds. Abandoned conditions are
    /// ignored.
    pub fn handle_reached(&mut self, now: Instant, condition: &Condition) {
        if self.awaits(condition) {
            self.advance(now);
        }
    }

    /// Ends the wait for a listener, if there is one, because the caller has its own evidence that the
    /// workload serves.
    pub(super) fn open_published_ports(&mut self, now: Instant) {
        if matches!(self.condition(), Some(Condition::Listening(_))) {
            self.advance(now);
        }
    }

    /// Whether the last [`EndpointOutput::Await`] is still in effect.
    pub fn is_waiting(&self) -> bool {
        self.condition().is_some()
    }

    /// Whether the wait for this condition has not been abandoned.
    pub fn awaits(&self, condition: &Condition) -> bool {
        let awaited = self.condition();
        awaited.is_some_and(|awaited| discriminant(&awaited) == discriminant(condition))
    }

    /// Ends a wait whose timeout has passed. Has no effect before [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.advance(now);
        }
    }

    /// The next thing to do. Call it until it returns `None`.
    pub fn poll_output(&mut self) -> Option<EndpointOutput> {
        self.outputs.pop_front()
    }

    /// The time at which [`Self::handle_timeout`] must be called.
    pub const fn poll_timeout(&self) -> Option<Instant> {
        self.deadline
    }

    /// The workload's networks.
    pub fn networks(&self) -> &[NetworkId] {
        &self.endpoints.networks
    }

    /// Whether no node sends it new connections, and the last ones have had time to arrive.
    pub fn is_drained(&self) -> bool {
        self.stage == Stage::Drained
    }

    /// Whether it is published as ready in all its networks.
    pub(super) fn is_ready(&self) -> bool {
        self.stage == Stage::Serving
    }

    /// Whether DNS answers with its address.
    pub(super) fn is_discoverable(&self) -> bool {
        (Stage::Discoverable..=Stage::Serving).contains(&self.stage)
    }

    /// Whether it is published as ready, except perhaps in the ingress network.
    fn is_serving(&self) -> bool {
        (Stage::AwaitingListener..=Stage::Serving).contains(&self.stage)
    }

    fn is_in_mesh(&self) -> bool {
        let ingress = self.node.ingress;
        ingress.is_some_and(|ingress| self.endpoints.networks.contains(&ingress))
    }

    /// Leaves a stage whose condition holds or whose timeout has passed.
    fn advance(&mut self, now: Instant) {
        match self.stage {
            Stage::AwaitingListener if self.node.has_gossip && self.is_in_mesh() => {
                // Publishing `Starting` first lets this node set up the ports before other nodes send
                // anything.
                let ingress = self.node.ingress.into_iter().collect();
                self.publish_in(EndpointPhase::Starting, ingress);
                self.wait(now, Stage::AwaitingIngressRecord);
            }
            Stage::AwaitingIngressRecord => self.wait(now, Stage::AwaitingIngressRules),
            Stage::AwaitingListener | Stage::AwaitingIngressRules => {
                self.serves_ports = self.is_in_mesh();
                self.wait(now, Stage::Serving);
                self.publish();
            }

            Stage::AwaitingDataPlane => {
                // Set the stage before publishing, because it determines the phase that is published.
                self.stage = Stage::AwaitingPeers;
                self.publish();

                let has_peers = self.node.has_gossip && !self.endpoints.networks.is_empty();
                let next = if has_peers {
                    Stage::AwaitingPeers
                } else {
                    Stage::Drained
                };
                self.wait(now, next);
            }
            Stage::AwaitingPeers => self.wait(now, Stage::AwaitingDrainRecord),
            Stage::AwaitingDrainRecord => self.wait(now, Stage::AwaitingDrainRules),
            Stage::AwaitingDrainRules => self.wait(now, Stage::AwaitingLastConnections),
            Stage::AwaitingLastConnections => self.wait(now, Stage::Drained),

            Stage::Unpublished
            | Stage::Starting
            | Stage::Discoverable
            | Stage::Serving
            | Stage::Drained
            | Stage::Gone => {}
        }
    }

    /// Enters a stage, and waits for its condition and its timeout if it has them.
    fn wait(&mut self, now: Instant, stage: Stage) {
        self.stage = stage;
        self.deadline = stage.timeout().map(|timeout| now + timeout);
        self.outputs
            .extend(self.condition().map(EndpointOutput::Await));
    }

    fn condition(&self) -> Option<Condition> {
        Some(match self.stage {
            Stage::AwaitingListener => Condition::Listening(self.endpoints.target_ports.clone()),
            Stage::AwaitingIngressRecord => Condition::TablesChanged,
            Stage::AwaitingDataPlane => Condition::DataPlaneEnabled,
            Stage::AwaitingPeers => Condition::PeersConfirmed,
            Stage::AwaitingDrainRecord => Condition::NotReadyInTables,
            Stage::AwaitingIngressRules | Stage::AwaitingDrainRules => Condition::DataPlaneSynced,
            Stage::Unpublished
            | Stage::Starting
            | Stage::Discoverable
            | Stage::Serving
            | Stage::AwaitingLastConnections
            | Stage::Drained
            | Stage::Gone => return None,
        })
    }

    /// Publishes the current stage's phase. The ingress network is left out until the published ports
    /// are usable.
    fn publish(&mut self) {
        let Some(phase) = self.stage.phase() else {
            return;
        };

        let includes_ingress = self.serves_ports || phase == EndpointPhase::Gone;
        let mut networks = self.endpoints.networks.clone();
        networks.retain(|network| includes_ingress || Some(*network) != self.node.ingress);
        self.publish_in(phase, networks);
    }

    fn publish_in(&mut self, phase: EndpointPhase, networks: Vec<NetworkId>) {
        if self.node.has_gossip && !networks.is_empty() {
            self.outputs
                .push_back(EndpointOutput::Publish { phase, networks });
        }
    }
}

impl Stage {
    /// `None` if the stage publishes nothing.
    const fn phase(self) -> Option<EndpointPhase> {
        match self {
            Self::Unpublished | Self::AwaitingDataPlane => None,
            Self::Starting => Some(EndpointPhase::Starting),
            Self::Discoverable => Some(EndpointPhase::Discoverable),
            Self::AwaitingListener
            | Self::AwaitingIngressRecord
            | Self::AwaitingIngressRules
            | Self::Serving => Some(EndpointPhase::Ready),
            Self::AwaitingPeers
            | Self::AwaitingDrainRecord
            | Self::AwaitingDrainRules
            | Self::AwaitingLastConnections
            | Self::Drained => Some(EndpointPhase::Draining),
            Self::Gone => Some(EndpointPhase::Gone),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "few stages have a timeout")]
    const fn timeout(self) -> Option<Duration> {
        match self {
            Self::AwaitingIngressRecord | Self::AwaitingDrainRecord => Some(OWN_RECORD_TIMEOUT),
            Self::AwaitingDataPlane => Some(DATA_PLANE_TIMEOUT),
            Self::AwaitingLastConnections => Some(DRAIN_TIME),
            _ => None,
        }
    }
}

/// How long connections that are already on their way get to arrive, once all nodes have updated their
/// rules.
pub(super) const DRAIN_TIME: Duration = Duration::from_millis(300);
/// How long a drain waits for a restarted daemon to find its peers and enable its data plane.
const DATA_PLANE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a record of this node to appear in its own tables.
pub(super) const OWN_RECORD_TIMEOUT: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the origin of virtual time")]
    fn networks_that_arrive_after_a_drain_are_drained_too() {
        let now = Instant::now();
        let node = NetworkConditions {
            has_gossip: true,
            ingress: None,
        };
        let mut supervisor = EndpointSupervisor::adopted(Endpoints::default(), node);
        supervisor.drain(now);
        supervisor.handle_reached(now, &Condition::DataPlaneEnabled);
        assert!(supervisor.is_drained());

        let endpoints = Endpoints {
            networks: vec![NetworkId::from_random([1; 16])],
            ..Endpoints::default()
        };
        supervisor.set_endpoints(now, endpoints);
        supervisor.handle_reached(now, &Condition::DataPlaneEnabled);
        assert!(supervisor.awaits(&Condition::PeersConfirmed));
    }
}
