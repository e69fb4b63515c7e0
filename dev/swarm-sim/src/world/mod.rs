//! The simulated nodes, their network and the virtual clock.

mod addresses;
mod attachments;
mod clients;
mod clones;
mod deliver;
mod disks;
mod epochs;
mod event_loop;
mod faults;
mod liveness;
mod relay;
mod requests;
mod roles;
mod store;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use overlay_gossip::{DialId, Membership};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sim_network::{EventQueue, Network};
use swarm_state::epochs::EpochChain;
use swarm_state::{Reply, RequestError, State, Timestamp};

use crate::check::{AttachmentCheck, StateCheck, TableCheck, Unsettled, Violation, find_unsettled};
use crate::manager::{Manager, Request, Time};
use crate::message::Incarnation;
use crate::node::{Node, RunningNode};
use crate::request_id::{ReadId, RequestId};
use crate::trace::Trace;
use crate::{Config, NodeIndex};
use clients::Clients;
use clones::ClonedNode;
use deliver::Delivery;
use liveness::Contacts;
pub use store::StoreAnswer;
use store::StoreCalls;

/// A cluster on a virtual clock. The seed determines all events.
///
/// ```
/// use std::time::Duration;
/// use swarm_sim::{Config, NodeIndex, World};
///
/// let mut world = World::new(Config::new(1, 3));
/// world.start();
/// world.settle(Duration::from_secs(20))?;
/// world.create_service("web", 3, &[]);
/// world.settle(Duration::from_secs(20))?;
/// let node = world.busiest().unwrap_or(NodeIndex(2));
/// world.power_off(node);
/// let took = world.run_until(Duration::from_secs(8), |world| world.running("web") == 3)?;
/// assert!(took > Duration::from_secs(1)); // the time until the failure is detected
/// # Ok::<(), swarm_sim::Failure>(())
/// ```
#[derive(Debug)]
pub struct World {
    config: Config,
    origin: Instant,
    now: Instant,
    rng: StdRng,
    net: Network<NodeIndex>,
    nodes: Vec<Node>,
    clone: Option<ClonedNode>,
    /// The hosts that have got an address of another one.
    swapped: BTreeMap<IpAddr, NodeIndex>,
    /// The epoch that should be in charge.
    chain: EpochChain,
    next_greetings: Instant,
    /// Messages on their way.
    queue: EventQueue<Delivery>,
    last_stream: u64,
    /// The dialer of each open stream.
    streams: BTreeMap<u64, (Incarnation, DialId)>,
    /// The follower that relays a session, by its worker and its number.
    relays: BTreeMap<(NodeIndex, u64), NodeIndex>,
    contacts: Contacts,
    requests: VecDeque<(RequestId, Request)>,
    pending: Option<(Incarnation, Instant)>,
    next_request_at: Instant,
    results: BTreeMap<RequestId, Result<Reply, RequestError>>,
    last_request: u64,
    /// The nodes that a user has promoted at any time.
    promoted: BTreeSet<NodeIndex>,
    clients: Clients,
    store_calls: StoreCalls,
    /// The last answer that each owner of attachments has got.
    answers: BTreeMap<(NodeIndex, String), Result<(), RequestError>>,
    attachments: AttachmentCheck,
    states: StateCheck,
    tables: TableCheck,
    violation: Option<Violation>,
    trace: Trace,
}

/// Why a run has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum Failure {
    #[error("seed {seed}, after {at:?}: {violation}")]
    Violated {
        seed: u64,
        at: Duration,
        violation: Violation,
    },
    #[error("seed {seed}, after {at:?}: not settled: {what}")]
    Unsettled {
        seed: u64,
        at: Duration,
        what: Unsettled,
    },
    #[error("seed {seed}, after {at:?}: the condition was not met within {limit:?}")]
    TimedOut {
        seed: u64,
        at: Duration,
        limit: Duration,
    },
}

impl World {
    /// Creates nodes that are powered off.
    pub fn new(config: Config) -> Self {
        let origin = origin();
        let mut rng = StdRng::seed_from_u64(config.seed);
        let net = Network::new(config.link, rng.random());
        let nodes = 0..config.nodes.clamp(1, 100);

        Self {
            origin,
            now: origin,
            rng,
            net,
            nodes: nodes.map(|number| Node::new(NodeIndex(number))).collect(),
            clone: None,
            swapped: BTreeMap::new(),
            chain: EpochChain::default(),
            next_greetings: origin,
            queue: EventQueue::default(),
            last_stream: 0,
            streams: BTreeMap::new(),
            relays: BTreeMap::new(),
            contacts: Contacts::default(),
            requests: VecDeque::new(),
            pending: None,
            next_request_at: origin,
            results: BTreeMap::new(),
            last_request: 0,
            promoted: BTreeSet::new(),
            clients: Clients::default(),
            store_calls: StoreCalls::default(),
            answers: BTreeMap::new(),
            attachments: AttachmentCheck::default(),
            states: StateCheck::default(),
            tables: TableCheck::default(),
            violation: None,
            trace: Trace::default(),
            config,
        }
    }

    /// Runs for this time.
    ///
    /// # Errors
    ///
    /// An invariant is violated.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Failure> {
        let end = self.now + time;
        while self.advance(end)? {}
        Ok(())
    }

    /// Runs until `done` returns true; it is called every 20 ms. Returns the elapsed time.
    ///
    /// # Errors
    ///
    /// An invariant is violated, or it takes longer than `limit`.
    pub fn run_until(
        &mut self,
        limit: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Result<Duration, Failure> {
        let start = self.now;
        while self.now < start + limit {
            if done(self) {
                return Ok(self.now - start);
            }
            self.run_for(CONDITION_INTERVAL.min(start + limit - self.now))?;
        }
        Err(Failure::TimedOut {
            seed: self.seed(),
            at: self.elapsed(),
            limit,
        })
    }

    /// Runs until the cluster is in its desired state for a second. Returns the time until then.
    ///
    /// # Errors
    ///
    /// An invariant is violated, or it takes longer than `limit`.
    pub fn settle(&mut self, limit: Duration) -> Result<Duration, Failure> {
        let start = self.now;
        let mut since: Option<Instant> = None;
        let mut joins_fail_at = Some(start + JOIN_TIMEOUT);
        loop {
            if joins_fail_at.take_if(|at| *at <= self.now).is_some() {
                self.repeat_joins();
            }

            match self.unsettled() {
                Some(what) if self.now >= start + limit => {
                    self.note_managers();
                    return Err(Failure::Unsettled {
                        seed: self.seed(),
                        at: self.elapsed(),
                        what,
                    });
                }
                Some(_) => since = None,
                None if self.now >= *since.get_or_insert(self.now) + STABLE_TIME => {
                    let lost = self.state().map_or(Ok(()), |state| self.lost_write(state));
                    self.check(lost);
                    self.failed()?;
                    return Ok(since.unwrap_or(self.now) - start);
                }
                None => {}
            }

            self.run_for(STATE_INTERVAL)?;
        }
    }

    /// The first difference from the desired state.
    pub fn unsettled(&self) -> Option<Unsettled> {
        if !self.requests.is_empty() {
            return Some(Unsettled::NoLeader);
        }
        if let Some(node) = self
            .nodes()
            .find(|node| self.attachments.has_pending_calls(*node))
        {
            return Some(Unsettled::Attachments { node });
        }
        find_unsettled(&self.nodes, self.states.newest())
    }

    /// All nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodeIndex> + use<> {
        (0..self.config.nodes.clamp(1, 100)).map(NodeIndex)
    }

    /// Whether a node is powered on.
    pub fn is_up(&self, node: NodeIndex) -> bool {
        self.node(node).is_up()
    }

    /// The leader; of several, the one with the latest term.
    pub fn leader(&self) -> Option<NodeIndex> {
        self.nodes
            .iter()
            .filter(|node| !node.is_suspended() && self.has_authority(node.index))
            .filter_map(|node| Some((node.index, node.manager()?)))
            .filter(|(_, manager)| manager.leads())
            .max_by_key(|(_, manager)| manager.raft().status().term)
            .map(|(node, _)| node)
    }

    /// The newest state of all managers that are powered on.
    pub fn state(&self) -> Option<&State> {
        let states = self
            .nodes
            .iter()
            .filter(|node| self.has_authority(node.index))
            .filter_map(|node| node.manager().map(Manager::state));
        states.max_by_key(|state| state.index())
    }

    /// The number of tasks of a service that should run and do run.
    pub fn running(&self, service: &str) -> usize {
        let Some(state) = self.state() else { return 0 };
        let Ok(service) = state.find_service(service) else {
            return 0;
        };
        let tasks = self
            .nodes
            .iter()
            .filter_map(Node::worker)
            .flat_map(|worker| worker.running())
            .filter_map(|id| state.task(id));
        tasks
            .filter(|task| task.service_id == service.id && state.is_expected(task))
            .count()
    }

    /// The node with the most processes; a worker, if there is one.
    pub fn busiest(&self) -> Option<NodeIndex> {
        let workers = self
            .nodes
            .iter()
            .filter_map(|node| Some((node, node.worker()?.processes().count())));
        let busiest =
            workers.max_by_key(|(node, count)| (node.manager().is_none(), *count, node.index));
        busiest.map(|(node, _)| node.index)
    }

    /// The events of the run.
    pub const fn trace(&self) -> &Trace {
        &self.trace
    }

    /// The seed of this world.
    pub const fn seed(&self) -> u64 {
        self.config.seed
    }

    /// Virtual time since the start.
    pub fn elapsed(&self) -> Duration {
        self.now - self.origin
    }

    /// Adds a line to the trace.
    pub fn note(&mut self, text: String) {
        let at = self.elapsed();
        self.trace.line(at, &text);
    }

    /// Adds each manager's view of the Raft group to the trace.
    fn note_managers(&mut self) {
        for node in self.nodes() {
            if let Some(manager) = self.node(node).manager() {
                let view = manager.describe();
                self.note(format!("{node} at {}: {view}", self.node(node).ip()));
            }
        }
    }

    /// The time by the clocks of a node.
    fn time_of(&self, node: NodeIndex) -> Time {
        let elapsed = i64::try_from(self.elapsed().as_millis()).unwrap_or(i64::MAX);
        let millis = elapsed.saturating_add(self.node(node).clock_millis);
        Time {
            now: self.now,
            at: Timestamp::from_millis(START_MILLIS.saturating_add(millis)),
        }
    }

    fn node(&self, node: NodeIndex) -> &Node {
        self.nodes
            .get(node.index())
            .expect("the index comes from this world")
    }

    fn node_mut(&mut self, node: NodeIndex) -> &mut Node {
        self.nodes
            .get_mut(node.index())
            .expect("the index comes from this world")
    }

    fn running_mut(&mut self, node: NodeIndex) -> Option<&mut RunningNode> {
        self.node_mut(node).running.as_mut()
    }

    fn manager_mut(&mut self, node: NodeIndex) -> Option<&mut Manager> {
        self.running_mut(node)?.manager.as_mut()
    }

    fn gossip_mut(&mut self, node: NodeIndex) -> Option<&mut Membership> {
        self.running_mut(node)?.gossip.as_mut()
    }

    fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.violation.get_or_insert(violation);
        }
    }

    fn failed(&self) -> Result<(), Failure> {
        match &self.violation {
            Some(violation) => {
                let violation = violation.clone();
                Err(Failure::Violated {
                    seed: self.seed(),
                    at: self.elapsed(),
                    violation,
                })
            }
            None => Ok(()),
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the origin of virtual time; nothing depends on its value"
)]
fn origin() -> Instant {
    Instant::now()
}

/// The virtual date at the start, in milliseconds since 1970.
const START_MILLIS: i64 = 1_790_000_000_000;
/// Time between two checks of a condition.
const CONDITION_INTERVAL: Duration = Duration::from_millis(20);
/// Time between two comparisons with the desired state.
const STATE_INTERVAL: Duration = Duration::from_millis(200);
/// The cluster is settled if it is in its desired state for this time.
const STABLE_TIME: Duration = Duration::from_secs(1);
/// Time for the first assignment of a joining node, as in `swarm-node`.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
