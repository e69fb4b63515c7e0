//! The worker's side of its session with the leader, as a state machine without I/O: which manager
//! to contact, when to give a connection up, and what to report.
//!
//! ```text
//!   assignment, gossip ─────▶ ┌───────────────┐ ── poll_dial ────▶ the manager to connect to
//!   messages of the leader ─▶ │ WorkerSession │
//!   Reports ────────────────▶ └───────────────┘ ── poll_report ──▶ Report: task states, released addresses, heartbeats
//! ```
//!
//! The driver connects to the manager that [`WorkerSession::poll_dial`] returns and sends whatever
//! [`WorkerSession::poll_report`] returns. It polls both after each input, whenever the reports change,
//! and at [`WorkerSession::poll_timeout`]. It closes the connection as soon as
//! [`WorkerSession::manager`] no longer returns that manager.
//!
//! A follower redirects the worker to the leader. If the worker cannot reach the leader directly, it
//! asks the follower to relay the session ([`WorkerSession::is_relayed`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::GossipMember;
use super::batching::queueing_time;
use crate::{Assignment, NodeId, TaskId, TaskStatusUpdate};
use crate::{
    election::election_and,
    object::{HostNetworks, TaskStatus},
};

/// The worker's side of its session with the leader.
#[derive(Debug)]
pub struct WorkerSession {
    /// The managers from the latest assignment, or the join addresses until there is one.
    managers: Vec<Manager>,
    /// All nodes of the last assignment.
    nodes: Vec<IpAddr>,
    members: Vec<GossipMember>,
    /// The round-trip times of slow links.
    round_trips: BTreeMap<IpAddr, Duration>,
    /// When we last heard from a leader, or when we started.
    last_contact: Instant,
    /// The last node that we tried on the chance that it has been promoted.
    last_searched: Option<IpAddr>,
    /// Known managers that were tried since then, or since the last message of a leader.
    attempts_since_search: usize,
    /// Where to dial next, if the previous attempt pointed somewhere.
    next_route: Option<Route>,
    /// The manager that fell silent during the last session.
    lost_manager: Option<SocketAddr>,
    /// The route of a session that was given up only because gossip declared its manager dead.
    abandoned_route: Option<Route>,
    attempts: usize,
    next_attempt: Instant,
    connection: Option<Connection>,
    is_removed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Manager {
    /// `None` before the first assignment.
    node: Option<NodeId>,
    addr: SocketAddr,
}

/// A way to the leader.
#[derive(Clone, Copy, Debug)]
struct Route {
    manager: SocketAddr,
    /// Whether the manager is asked to relay the session.
    is_relayed: bool,
    /// The follower that redirected us here. Cleared by the leader's first message.
    named_by: Option<SocketAddr>,
}

#[derive(Debug)]
struct Connection {
    route: Route,
    /// The node that had this address in the gossip when the connection began.
    node: Option<NodeId>,
    /// Set if gossip already considered the manager dead when we dialled, so either gossip is behind or
    /// there was no alternative.
    ignores_gossip: bool,
    /// `None` while the driver connects.
    established: Option<Established>,
}

#[derive(Debug)]
struct Established {
    read_deadline: Instant,
    next_heartbeat: Instant,
    is_registered: bool,
    /// The task statuses already sent in this session.
    tasks: BTreeMap<TaskId, TaskStatus>,
    release_seq: u64,
    routes: Option<HostNetworks>,
}

/// An event on the connection to a manager.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum WorkerInput {
    /// The connection is established.
    Connected,
    /// A message from the leader has arrived.
    Received,
    /// The manager is not the leader. Carries the leader's address if the manager knows it.
    Redirected(Option<SocketAddr>),
    /// The connection is closed, or could not be established.
    Closed,
    /// The node's certificate or container engine has changed, so it has to register again with the
    /// same manager.
    DescriptionChanged,
    /// The leader cannot yet tell whether this host is the node or a clone. The worker retries after a
    /// pause.
    Undecided,
    /// The node was removed from the swarm, and stops contacting managers.
    Removed,
}

/// Everything that the node currently has to report.
#[derive(Clone, Copy, Debug)]
pub struct Reports<'a> {
    /// The status of each task, until the managers have received its final one.
    pub tasks: &'a BTreeMap<TaskId, TaskStatus>,
    /// The node no longer uses any address released up to this sequence number. 0 if unknown.
    pub release_seq: u64,
    /// The networks that the host uses outside the swarm, once they are known.
    pub routes: Option<&'a HostNetworks>,
}

/// A message to the leader.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Report {
    /// The first message of a session, with [`Reports::routes`].
    Register(Option<HostNetworks>),
    /// A change of [`Reports::routes`].
    Routes(HostNetworks),
    /// The states of tasks: all of them in a new session, then those that have changed.
    Statuses(Vec<TaskStatusUpdate>),
    /// [`Reports::release_seq`]. It is repeated in each new session, since the leader may have changed.
    Released(u64),
    /// Sent every [`HEARTBEAT_INTERVAL`], whatever else is sent.
    Heartbeat,
}

impl WorkerSession {
    /// Creates a session that will try `managers`, as well as the managers in the assignment saved
    /// before a restart.
    pub fn new(now: Instant, managers: Vec<SocketAddr>, assignment: Option<&Assignment>) -> Self {
        let mut known: Vec<Manager> = assignment.into_iter().flat_map(assigned_managers).collect();
        known.extend(
            managers
                .into_iter()
                .map(|addr| Manager { node: None, addr }),
        );

        Self {
            managers: known,
            nodes: assignment.map(node_addresses).unwrap_or_default(),
            members: Vec::new(),
            round_trips: BTreeMap::new(),
            last_contact: now,
            last_searched: None,
            attempts_since_search: 0,
            next_route: None,
            lost_manager: None,
            abandoned_route: None,
            attempts: 0,
            next_attempt: now,
            connection: None,
            is_removed: false,
        }
    }

    /// Replaces the known managers and nodes with those in a new assignment.
    pub fn set_assignment(&mut self, assignment: &Assignment) {
        self.managers = assigned_managers(assignment).collect();
        self.nodes = node_addresses(assignment);
    }

    /// Adds a manager that the assignment may not know, and tries it next.
    pub fn suggest(&mut self, addr: SocketAddr) {
        if self.managers.iter().all(|known| known.addr != addr) {
            self.managers.insert(0, Manager { node: None, addr });
        }
        self.next_route = Some(Route::to(addr));
    }

    /// Updates the gossip membership. If the current manager has failed or moved, the connection is
    /// dropped without waiting for its timeout.
    pub fn set_members(&mut self, now: Instant, members: impl IntoIterator<Item = GossipMember>) {
        self.members = members.into_iter().collect();
        let Some(connection) = &self.connection else {
            return;
        };
        if connection.ignores_gossip {
            return;
        }

        // A manager that has only changed its address is not considered lost, and will be dialled at the new
        // one.
        let manager = connection.route.manager;
        let present = connection.node.and_then(|node| self.gossip_addr(node));
        if present.is_some_and(|ip| ip != manager.ip()) {
            self.disconnect(now, None);
        } else if self.is_dead(manager) && self.round_trip().is_none() {
            // On a slow link, gossip is often wrong and a new session takes long, so the timeout decides there.
            if connection.established.is_some() {
                self.abandoned_route = Some(connection.route);
            }
            self.lose_manager(now, manager);
        }
    }

    /// Sets the [slow links](super::AbsentMembers::slow_addresses), on which all timeouts are longer.
    pub fn set_round_trips(&mut self, round_trips: BTreeMap<IpAddr, Duration>) {
        self.round_trips = round_trips;
    }

    /// The manager that the driver is connected or connecting to.
    pub fn manager(&self) -> Option<SocketAddr> {
        self.connection
            .as_ref()
            .map(|connection| connection.route.manager)
    }

    /// Whether [`manager`](Self::manager) has to be asked to relay the session to the leader.
    pub fn is_relayed(&self) -> bool {
        let connection = self.connection.as_ref();
        connection.is_some_and(|connection| connection.route.is_relayed)
    }

    /// The connect timeout, or `None` to use the driver's longer default. It starts out short, so that
    /// a node that can reach only one manager finds it before being declared down.
    pub fn dial_timeout(&self, now: Instant) -> Option<Duration> {
        let timeout = QUICK_DIAL_TIMEOUT
            + queueing_time(self.nodes.len())
            + self.round_trip().unwrap_or_default() * TIMEOUT_ROUND_TRIPS;
        (now < self.last_contact + QUICK_DIAL_TIME).then_some(timeout)
    }

    /// The time without a message after which the connection is given up.
    pub fn read_timeout(&self) -> Duration {
        session_timeout(self.nodes.len(), self.round_trip().unwrap_or_default())
    }

    /// Handles an event on the current connection.
    pub fn handle_input(&mut self, now: Instant, input: WorkerInput) {
        let read_deadline = now + self.read_timeout();
        let Some(connection) = &mut self.connection else {
            return;
        };
        let route = connection.route;

        match input {
            WorkerInput::Connected => {
                connection.established = Some(Established {
                    read_deadline,
                    next_heartbeat: now + HEARTBEAT_INTERVAL,
                    is_registered: false,
                    tasks: BTreeMap::new(),
                    release_seq: 0,
                    routes: None,
                });
            }
            WorkerInput::Received => {
                self.last_contact = now;
                self.lost_manager = None;
                self.abandoned_route = None;
                self.attempts_since_search = 0;
                connection.route.named_by = None;
                if let Some(established) = &mut connection.established {
                    established.read_deadline = read_deadline;
                }
            }
            WorkerInput::Redirected(leader) => {
                let next = leader.and_then(|leader| self.follow_redirect(route, leader));
                self.disconnect(now, next);
            }
            WorkerInput::Closed => self.handle_end(now),
            WorkerInput::DescriptionChanged => self.disconnect(now, Some(route)),
            WorkerInput::Undecided => {
                self.disconnect(now, Some(route));
                self.next_attempt = now + RETRY_INTERVAL;
            }
            WorkerInput::Removed => {
                self.connection = None;
                self.is_removed = true;
            }
        }
    }

    /// The manager to which the driver has to connect now; `None` if there is a connection, or if
    /// it is too early.
    pub fn poll_dial(&mut self, now: Instant) -> Option<SocketAddr> {
        self.expire(now);
        if self.is_removed || self.connection.is_some() || now < self.next_attempt {
            return None;
        }

        let Some(route) = self.select_route(now) else {
            self.next_attempt = now + RETRY_INTERVAL;
            return None;
        };

        let ignores_gossip = self.is_dead(route.manager);
        self.connection = Some(Connection {
            route,
            node: self.node_at(route.manager),
            ignores_gossip,
            established: None,
        });
        Some(route.manager)
    }

    /// The next message to the leader; `None` if there is none now, or no connection.
    pub fn poll_report(&mut self, now: Instant, reports: &Reports<'_>) -> Option<Report> {
        self.expire(now);
        let session = self.connection.as_mut()?.established.as_mut()?;

        if !session.is_registered {
            session.is_registered = true;
            session.routes = reports.routes.cloned();
            return Some(Report::Register(session.routes.clone()));
        }

        // Each call returns one message, in order of urgency. Task states come first, because restarts depend
        // on them.
        let changed = reports
            .tasks
            .iter()
            .filter(|(task, status)| session.tasks.get(task) != Some(status));
        let updates: Vec<TaskStatusUpdate> = changed
            .map(|(task, status)| TaskStatusUpdate {
                task: *task,
                status: status.clone(),
            })
            .collect();

        // Also forget tasks that are no longer reported.
        if !updates.is_empty() || session.tasks.len() != reports.tasks.len() {
            session.tasks.clone_from(reports.tasks);
        }
        if !updates.is_empty() {
            return Some(Report::Statuses(updates));
        }

        if reports.release_seq != session.release_seq {
            session.release_seq = reports.release_seq;
            return Some(Report::Released(reports.release_seq));
        }

        if let Some(routes) = reports.routes
            && session.routes.as_ref() != Some(routes)
        {
            session.routes = Some(routes.clone());
            return Some(Report::Routes(routes.clone()));
        }

        if now >= session.next_heartbeat {
            session.next_heartbeat = now + HEARTBEAT_INTERVAL;
            return Some(Report::Heartbeat);
        }

        None
    }

    /// When to poll again if there is no input and the reports do not change.
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.is_removed {
            return None;
        }
        let Some(connection) = &self.connection else {
            return Some(self.next_attempt);
        };

        // While the driver connects, it has its own timeout.
        let session = connection.established.as_ref()?;
        Some(session.next_heartbeat.min(session.read_deadline))
    }

    /// The round-trip time to the current manager, if the link is slow.
    fn round_trip(&self) -> Option<Duration> {
        self.round_trips.get(&self.manager()?.ip()).copied()
    }

    /// Drops the connection if the leader has been silent for too long.
    fn expire(&mut self, now: Instant) {
        if let Some(connection) = &self.connection
            && let Some(session) = &connection.established
            && session.read_deadline <= now
        {
            self.handle_end(now);
        }
    }

    /// Handles a connection that failed, was closed or timed out.
    fn handle_end(&mut self, now: Instant) {
        let Some(connection) = &self.connection else {
            return;
        };
        let route = connection.route;
        let session = connection.established.as_ref();

        // If the leader that a follower sent us to never answered, we may be cut off from it while the
        // follower is not. Ask the follower to relay the session.
        if let Some(follower) = route.named_by {
            self.disconnect(now, Some(Route::through(follower)));
        } else if session.is_some_and(|session| session.is_manager_silent(now)) {
            self.lose_manager(now, route.manager);
        } else {
            self.disconnect(now, None);
        }
    }

    /// Gives up on a manager that has stopped responding.
    fn lose_manager(&mut self, now: Instant, manager: SocketAddr) {
        self.disconnect(now, None);
        if self.lost_manager.is_some() {
            return;
        }
        self.lost_manager = Some(manager);

        // Try the lost leader last. Only the first loss repositions the rotation: an address can be
        // listed twice, and doing it every time could starve the managers after it.
        let managers = self.reachable_managers();
        if let Some(position) = managers.iter().position(|known| *known == manager) {
            self.attempts = position + 1;
        }
    }

    /// Chooses the route to a leader that we were redirected to.
    fn follow_redirect(&self, from: Route, leader: SocketAddr) -> Option<Route> {
        // A redirect to the same manager would make the worker dial again without a pause.
        if leader == from.manager {
            return None;
        }

        // We have just lost contact with this leader, but the follower still has it, so go through the
        // follower.
        if self.lost_manager == Some(leader) && !from.is_relayed {
            return Some(Route::through(from.manager));
        }

        Some(Route {
            named_by: (!from.is_relayed).then_some(from.manager),
            ..Route::to(leader)
        })
    }

    /// Drops the connection. The next attempt uses `next` immediately, or tries another manager after a
    /// pause.
    fn disconnect(&mut self, now: Instant, next: Option<Route>) {
        self.connection = None;
        self.next_attempt = if next.is_some() {
            now
        } else {
            now + RETRY_INTERVAL
        };
        self.next_route = next;
    }

    fn select_route(&mut self, now: Instant) -> Option<Route> {
        if let Some(route) = self.next_route.take() {
            return Some(route);
        }

        // Gossip can be wrong for a moment, above all on a node that reaches few others. Once the manager
        // has refuted its death, return to it: it may be the only one in reach.
        if let Some(route) = self.abandoned_route
            && !self.is_dead(route.manager)
        {
            return self.abandoned_route.take();
        }

        let manager = self.search(now).or_else(|| self.next_manager())?;
        Some(Route::to(manager))
    }

    /// Cycles through the known managers.
    fn next_manager(&mut self) -> Option<SocketAddr> {
        let managers = self.reachable_managers();
        let next = managers.get(self.attempts % managers.len().max(1)).copied();
        self.attempts = self.attempts.wrapping_add(1);
        self.attempts_since_search = self.attempts_since_search.saturating_add(1);
        next
    }

    /// Picks a node that may have been promoted, since all known managers can be replaced while we are
    /// away. After [`SEARCH_DELAY`] without a leader, each round of the known managers is followed by
    /// one other node, on the same port.
    fn search(&mut self, now: Instant) -> Option<SocketAddr> {
        let managers = self.reachable_managers();
        if now < self.last_contact + SEARCH_DELAY || self.attempts_since_search < managers.len() {
            return None;
        }
        let port = managers.first()?.port();

        // Gossip is more recent than the last assignment, so it overrides that node list. Live members
        // are added last, so that they win over dead ones with the same address.
        let mut others: BTreeSet<IpAddr> = self.nodes.iter().copied().collect();
        for member in self.members.iter().filter(|member| !member.is_up) {
            others.remove(&member.addr);
        }
        for member in self.members.iter().filter(|member| member.is_up) {
            others.insert(member.addr);
        }
        for manager in &managers {
            others.remove(&manager.ip());
        }

        // Continue after the node that was tried last, wrapping around at the end.
        let after_last = others.iter().find(|addr| Some(**addr) > self.last_searched);
        let next = *after_last.or(others.first())?;
        self.last_searched = Some(next);
        self.attempts_since_search = 0;
        Some(SocketAddr::new(next, port))
    }

    /// The managers that gossip has not declared dead, or all of them if that would leave none.
    fn reachable_managers(&self) -> Vec<SocketAddr> {
        let all: Vec<SocketAddr> = self
            .managers
            .iter()
            .map(|manager| self.present_addr(*manager))
            .collect();
        let alive: Vec<SocketAddr> = all
            .iter()
            .copied()
            .filter(|addr| !self.is_dead(*addr))
            .collect();
        if alive.is_empty() { all } else { alive }
    }

    /// Whether the gossip has declared all members with this address dead.
    fn is_dead(&self, manager: SocketAddr) -> bool {
        let mut members = self
            .members
            .iter()
            .filter(|member| member.addr == manager.ip())
            .peekable();
        members.peek().is_some() && members.all(|member| !member.is_up)
    }

    /// A manager's current address. Gossip learns of a change before the next assignment can arrive.
    fn present_addr(&self, manager: Manager) -> SocketAddr {
        match manager.node.and_then(|node| self.gossip_addr(node)) {
            Some(ip) => SocketAddr::new(ip, manager.addr.port()),
            None => manager.addr,
        }
    }

    fn gossip_addr(&self, node: NodeId) -> Option<IpAddr> {
        Some(
            self.members
                .iter()
                .filter(|member| member.is_up)
                .find(|member| member.node == node)?
                .addr,
        )
    }

    /// The node with this address according to the gossip, or else to the assignment.
    fn node_at(&self, addr: SocketAddr) -> Option<NodeId> {
        if let Some(member) = self
            .members
            .iter()
            .filter(|member| member.is_up)
            .find(|member| member.addr == addr.ip())
        {
            return Some(member.node);
        }

        self.managers
            .iter()
            .find(|manager| self.present_addr(**manager) == addr)?
            .node
    }
}

impl Route {
    const fn to(manager: SocketAddr) -> Self {
        Self {
            manager,
            is_relayed: false,
            named_by: None,
        }
    }

    const fn through(follower: SocketAddr) -> Self {
        Self {
            is_relayed: true,
            ..Self::to(follower)
        }
    }
}

impl Established {
    /// Whether the manager is to blame for the read timeout. If our own heartbeat is long overdue, this
    /// process was paused, which explains the silence.
    fn is_manager_silent(&self, now: Instant) -> bool {
        self.read_deadline <= now && now < self.next_heartbeat + HEARTBEAT_INTERVAL / 2
    }
}

fn assigned_managers(assignment: &Assignment) -> impl Iterator<Item = Manager> {
    assignment.managers.iter().map(|&(node, addr)| Manager {
        node: Some(node),
        addr,
    })
}

fn node_addresses(assignment: &Assignment) -> Vec<IpAddr> {
    assignment
        .nodes
        .iter()
        .filter_map(|node| node.addr)
        .collect()
}

/// A session in which nothing arrives for this long is closed, on both sides: 3 s for up to 10 nodes,
/// and 8 s for 110 and more, plus several [round trips](super::AbsentMembers::round_trip) on a slow link.
#[must_use]
pub fn session_timeout(nodes: usize, round_trip: Duration) -> Duration {
    MIN_SESSION_TIMEOUT + queueing_time(nodes) + round_trip * TIMEOUT_ROUND_TRIPS
}

/// Interval of heartbeats in both directions. 1 s, a fifth of Docker's.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for the three round trips of a dial, or for TCP to retransmit a segment twice.
const TIMEOUT_ROUND_TRIPS: u32 = 5;
/// Time without a leader after which other nodes are tried, too.
const SEARCH_DELAY: Duration = election_and(Duration::from_secs(3));
const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after an attempt that found no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Enough for one lost SYN, which TCP repeats after a second.
const QUICK_DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// After this time without a leader, slow connections get more than [`QUICK_DIAL_TIMEOUT`].
const QUICK_DIAL_TIME: Duration = Duration::from_secs(15);
