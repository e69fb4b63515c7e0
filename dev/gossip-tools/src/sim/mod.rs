//! Simulated clusters: thousands of nodes with one virtual clock, and a network with faults.
//!
//! ```text
//!   World ── start, kill, power_off, stall, cut, … ──▶ nodes (the same state machines and messages as in production)
//!     │           queue of deliveries  ◀──────────┘        │ after each step
//!     ▼                                                    ▼
//!   run_until(limit, |world| …)                         checks: rules that always hold
//! ```
//!
//! A seed determines a simulation completely.
#![expect(
    clippy::indexing_slicing,
    reason = "scenarios choose the numbers of nodes; a wrong one is a bug there"
)]

mod check;
mod deliver;
mod delivery;
mod faults;
pub mod scenario;
mod view;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use overlay_gossip::{
    Config, DialId, Event, Member, MemberState, Membership, NodeName, ProtocolVersions,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sim_network::{EventQueue, Network};

pub use sim_network::Link;

pub use self::check::Violation;
pub use self::faults::Stall;

use self::check::Checks;
use self::delivery::Delivery;
use self::view::Views;

/// A simulated cluster and its network. Nodes have numbers from 0 on.
#[derive(Debug)]
pub struct World {
    seed: u64,
    rng: StdRng,
    start: Instant,
    now: Instant,
    /// Delays, losses and cuts.
    pub network: Network<usize>,
    /// What all nodes have sent.
    pub traffic: Traffic,
    /// Whether events are stored. By default in clusters of up to 1,000 nodes.
    pub keep_events: bool,
    /// The scenario sends forged messages: nodes may store incarnations that a member never had.
    pub has_forged_messages: bool,
    config: Config,
    nodes: Vec<Node>,
    queue: EventQueue<Delivery>,
    /// The nodes that are stalled, and until when.
    stalled: BTreeMap<usize, (Instant, Stall)>,
    by_addr: BTreeMap<SocketAddr, usize>,
    streams: BTreeMap<u64, Stream>,
    last_stream: u64,
    views: Views,
    checks: Checks,
    /// For each node, descriptions that other nodes share.
    shared_members: Vec<Vec<Arc<Member>>>,
}

/// Messages that were sent.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Traffic {
    /// Number of datagrams.
    pub datagrams: u64,
    /// Their length, with 42 bytes each for the headers of Ethernet, IPv4 and UDP.
    pub datagram_bytes: u64,
    /// Number of TCP exchanges.
    pub dials: u64,
    /// Length of their payloads in both directions.
    pub stream_bytes: u64,
}

#[derive(Debug)]
struct Node {
    /// `None`: the process does not run.
    membership: Option<Membership>,
    name: NodeName,
    addr: SocketAddr,
    /// The host runs. Without a process, it refuses connections.
    is_powered: bool,
    /// Number of times that the process was started.
    runs: u64,
    /// The same by the node's clock, which a scenario can reset.
    generation: u64,
    events: Vec<(Duration, Event)>,
    next_timeout: Option<Instant>,
}

/// A TCP exchange.
#[derive(Clone, Copy, Debug)]
struct Stream {
    dialler: usize,
    /// The dialler's run.
    run: u64,
    id: DialId,
    target: Option<usize>,
    /// The run of the target that has accepted the connection; 0: none yet.
    target_run: u64,
    wants_reply: bool,
}

/// The name of a node.
#[must_use]
pub fn name(node: usize) -> NodeName {
    NodeName::new(format!("n{node}")).expect("short and without control characters")
}

impl World {
    /// Starts `count` nodes that do not know each other. They use `config` with their own name,
    /// address and generation.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "the virtual clock needs a moment to start from"
    )]
    pub fn new(seed: u64, count: usize, config: &Config) -> Self {
        let now = Instant::now();
        let mut world = Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            start: now,
            now,
            network: Network::new(Link::calm(), !seed),
            traffic: Traffic::default(),
            keep_events: count <= 1000,
            has_forged_messages: false,
            config: config.clone(),
            nodes: Vec::with_capacity(count),
            queue: EventQueue::default(),
            stalled: BTreeMap::new(),
            by_addr: BTreeMap::new(),
            streams: BTreeMap::new(),
            last_stream: 0,
            views: Views::default(),
            checks: Checks::default(),
            shared_members: Vec::new(),
        };
        for _ in 0..count {
            world.add_node();
        }
        world
    }

    /// Starts `count` nodes that all know each other.
    #[must_use]
    pub fn connected(seed: u64, count: usize, config: &Config) -> Self {
        let mut world = Self::new(seed, 0, config);
        world.keep_events = count <= 1000;
        let versions = ProtocolVersions::MEMBERLIST;
        let members: Vec<Arc<Member>> = (0..count)
            .map(|node| Arc::new(member(node, versions)))
            .collect();
        world.shared_members = members
            .iter()
            .map(|member| vec![Arc::clone(member)])
            .collect();

        let now = world.now;
        for _ in 0..count {
            let node = world.add_node();
            if let Some(membership) = &mut world.nodes[node].membership {
                membership.preload(now, &members);
            }
        }
        world.views.set_all_connected();
        world
    }

    /// Adds a node on its own host, which knows no other nodes.
    pub fn add_node(&mut self) -> usize {
        let node = self.nodes.len();
        let addr = first_addr(node);
        self.nodes.push(Node {
            membership: None,
            name: name(node),
            addr,
            is_powered: true,
            runs: 0,
            generation: 0,
            events: Vec::new(),
            next_timeout: None,
        });
        self.by_addr.insert(addr, node);
        self.views.add_node();
        self.checks.add_node();
        if self.shared_members.len() <= node {
            self.shared_members.push(Vec::new());
        }
        self.start_node(node);
        node
    }

    /// Starts a node, or restarts it. It knows no other nodes.
    pub fn start_node(&mut self, node: usize) {
        self.kill(node);
        let seed = self.rng.random();
        let state = &mut self.nodes[node];
        state.runs += 1;
        state.generation += 1;
        let mut config = self.config.clone();
        config.name = name(node);
        config.advertise = state.addr;
        config.max_members = usize::MAX; // the largest simulations exceed the default
        config.generation = 1_000_000 * state.generation;
        state.membership = Some(Membership::new(config, self.now, seed));
        state.is_powered = true;
        state.next_timeout = None;
        self.views.start(node);
        self.checks.start(node);
        self.handle_outputs(node);
    }

    /// Restarts a node at another address.
    pub fn move_to(&mut self, node: usize, addr: SocketAddr) {
        self.kill(node);
        self.by_addr.remove(&self.nodes[node].addr);
        self.by_addr.insert(addr, node);
        self.nodes[node].addr = addr;
        self.start_node(node);
    }

    /// Sets a node's clock back: its next generation has the same number as its first one.
    pub fn reset_clock(&mut self, node: usize) {
        self.nodes[node].generation = 0;
    }

    /// Kills the process. The host refuses connections.
    pub fn kill(&mut self, node: usize) {
        if self.nodes[node].membership.take().is_none() {
            return;
        }
        self.nodes[node].next_timeout = None;
        self.views.stop(node);
        self.break_streams(node);
    }

    /// Turns the host off. It does not answer at all.
    pub fn power_off(&mut self, node: usize) {
        self.nodes[node].is_powered = false;
        self.kill(node);
    }

    /// All nodes join this one at the same time.
    pub fn join_all(&mut self, seed: usize) {
        for node in 0..self.nodes.len() {
            self.join(node, seed);
        }
    }

    /// A node joins another one.
    pub fn join(&mut self, node: usize, seed: usize) {
        let to = self.nodes[seed].addr;
        self.with(node, |membership, now| membership.join(now, to));
    }

    /// Calls functions of a node's membership and handles the outputs.
    ///
    /// # Panics
    ///
    /// If the node does not run.
    pub fn with<R>(&mut self, node: usize, call: impl FnOnce(&mut Membership, Instant) -> R) -> R {
        let now = self.now;
        let result = call(
            self.nodes[node].membership.as_mut().expect("the node runs"),
            now,
        );
        self.handle_outputs(node);
        result
    }

    /// The membership of a node; `None` if it does not run.
    #[must_use]
    pub fn membership(&self, node: usize) -> Option<&Membership> {
        self.nodes[node].membership.as_ref()
    }

    /// The number of nodes, including those that do not run.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The address of a node.
    #[must_use]
    pub fn addr(&self, node: usize) -> SocketAddr {
        self.nodes[node].addr
    }

    /// The virtual time since the start.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.now.duration_since(self.start)
    }

    /// The seed that determines the simulation.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The source of random choices, for scenarios.
    pub fn rng(&mut self) -> &mut StdRng {
        &mut self.rng
    }

    /// The events of a node with their virtual time.
    #[must_use]
    pub fn events(&self, node: usize) -> &[(Duration, Event)] {
        &self.nodes[node].events
    }

    /// The state of one node in the member list of another one.
    #[must_use]
    pub fn state(&self, observer: usize, subject: usize) -> Option<MemberState> {
        self.membership(observer)?
            .member(&name(subject))
            .map(|member| member.state)
    }

    /// Whether each running node considers exactly the running nodes up.
    #[must_use]
    pub fn agree(&self) -> bool {
        self.views.errors() == 0
    }

    /// The number of running nodes that consider this one up.
    #[must_use]
    pub fn observers(&self, node: usize) -> usize {
        self.views.observers(node)
    }

    /// The number of pairs of nodes in which the first one has a wrong state of the second one.
    #[must_use]
    pub fn disagreements(&self) -> usize {
        self.views.errors()
    }

    /// Runs the simulation for this time.
    pub fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs the simulation until the condition holds and returns the time that it took; `None`
    /// after `limit`. The condition is evaluated after each step.
    pub fn run_until(
        &mut self,
        limit: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        let end = start + limit;
        while !condition(self) {
            match self.queue.next_time().filter(|at| *at <= end) {
                Some(at) => self.now = self.now.max(at),
                None => {
                    self.now = end;
                    return condition(self).then_some(limit);
                }
            }
            if let Some(delivery) = self.queue.pop() {
                self.deliver(delivery);
            }
        }
        Some(self.now - start)
    }

    fn schedule(&mut self, delay: Duration, delivery: Delivery) {
        self.queue.push(self.now + delay, delivery);
    }
}

fn first_addr(node: usize) -> SocketAddr {
    let host = u32::try_from(node).unwrap_or(u32::MAX);
    SocketAddr::new(
        IpAddr::V4(Ipv4Addr::from(0x0a00_0001u32.saturating_add(host))),
        7946,
    )
}

fn member(node: usize, versions: ProtocolVersions) -> Member {
    let mut member = Member::new(name(node), first_addr(node));
    member.versions = versions;
    member
}
