//! The worker's side of its session with the leader, as a state machine without I/O: which manager
//! to contact, when to give a connection up, and what to report.
//!
//! ```text
//!   assignment, gossip ─────▶ ┌───────────────┐ ── poll_dial ────▶ the manager to connect to
//!   messages of the leader ─▶ │ WorkerSession │
//!   Reports ────────────────▶ └───────────────┘ ── poll_report ──▶ Report: task states, released addresses, heartbeats
//! ```
//!
//! The driver connects to the manager that [`WorkerSession::poll_dial`] returns, sends what
//! [`WorkerSession::poll_report`] returns, and calls both again after each input, after each change
//! of the reports, and at [`WorkerSession::poll_timeout`]. It closes a connection when
//! [`WorkerSession::manager`] does not return its manager any more.
//!
//! A manager that does not lead names the leader. If the worker cannot reach that one, it asks the
//! manager to relay the session ([`WorkerSession::is_relayed`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::Member;
use crate::object::{HostNetworks, TaskStatus};
use crate::{Assignment, NodeId, TaskId, TaskStatusUpdate};

/// The worker's side of its session with the leader.
#[derive(Debug)]
pub struct WorkerSession {
    /// The managers of the last assignment; before the first one, those with which the node joins.
    managers: Vec<Manager>,
    /// All nodes of the last assignment.
    nodes: Vec<IpAddr>,
    members: Vec<Member>,
    /// The last message of a leader, or the start.
    last_contact: Instant,
    /// The last node that was tried although it is no known manager.
    last_searched: Option<IpAddr>,
    /// Known managers that were tried since then, or since the last message of a leader.
    attempts_since_search: usize,
    /// The next attempt, if the last one has determined it.
    next_route: Option<Route>,
    /// The manager that fell silent during the last session.
    lost_manager: Option<SocketAddr>,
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
    /// The manager that has named this one as the leader, until a message of the leader arrives.
    named_by: Option<SocketAddr>,
}

#[derive(Debug)]
struct Connection {
    route: Route,
    /// The node that had this address in the gossip when the connection began.
    node: Option<NodeId>,
    /// The gossip had declared the manager dead before. It is outdated, or there is no other
    /// manager.
    ignores_gossip: bool,
    /// `None` while the driver connects.
    established: Option<Established>,
}

#[derive(Debug)]
struct Established {
    read_deadline: Instant,
    next_heartbeat: Instant,
    is_registered: bool,
    /// What the leader has got in this session.
    tasks: BTreeMap<TaskId, TaskStatus>,
    release_seq: u64,
    routes: Option<HostNetworks>,
}

/// An event of the connection to a manager.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum WorkerInput {
    /// The connection is established.
    Connected,
    /// A message of the leader has arrived.
    Received,
    /// The manager does not lead; it names the leader if it knows it.
    Redirected(Option<SocketAddr>),
    /// The connection is closed, or could not be established.
    Closed,
    /// The node's certificate or container engine has changed. It registers again at the same
    /// manager.
    DescriptionChanged,
    /// The leader cannot tell yet whether this host is the node. It is asked again after a pause.
    Undecided,
    /// The node was removed from the swarm. It contacts no manager any more.
    Removed,
}

/// What the node has to report at present.
#[derive(Clone, Copy, Debug)]
pub struct Reports<'a> {
    /// The states of its tasks, until the managers know their end.
    pub tasks: &'a BTreeMap<TaskId, TaskStatus>,
    /// The node uses no address that was released up to this release sequence; 0: unknown.
    pub release_seq: u64,
    /// The networks that its host reaches by itself; `None` before they are known.
    pub routes: Option<&'a HostNetworks>,
}

/// A message to the leader.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Report {
    /// The first message of a session, with [`Reports::routes`].
    Register(Option<HostNetworks>),
    /// Other [`Reports::routes`].
    Routes(HostNetworks),
    /// The states of tasks: all of them in a new session, then those that have changed.
    Statuses(Vec<TaskStatusUpdate>),
    /// [`Reports::release_seq`]; also in a new session, as an earlier leader may have got it.
    Released(u64),
    /// Sent every [`HEARTBEAT_INTERVAL`], whatever else is sent.
    Heartbeat,
}

impl WorkerSession {
    /// The session of a node that knows these managers, and those of the assignment that it had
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
            last_contact: now,
            last_searched: None,
            attempts_since_search: 0,
            next_route: None,
            lost_manager: None,
            attempts: 0,
            next_attempt: now,
            connection: None,
            is_removed: false,
        }
    }

    /// The managers of a new assignment replace the known ones.
    pub fn set_assignment(&mut self, assignment: &Assignment) {
        self.managers = assigned_managers(assignment).collect();
        self.nodes = node_addresses(assignment);
    }

    /// Sets the members of the gossip. Gives the connection up if its manager has failed or has
    /// moved to another address, which is earlier than the timeout of the connection.
    pub fn set_members(&mut self, now: Instant, members: impl IntoIterator<Item = Member>) {
        self.members = members.into_iter().collect();
        let Some(connection) = &self.connection else {
            return;
        };
        if connection.ignores_gossip {
            return;
        }

        let manager = connection.route.manager;
        let present = connection.node.and_then(|node| self.gossip_addr(node));
        if present.is_some_and(|ip| ip != manager.ip()) {
            self.disconnect(now, None);
        } else if self.is_dead(manager) {
            self.lose_manager(now, manager);
        }
    }

    /// The manager with which there is a connection, or to which the driver connects.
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

    /// Time for the driver to connect; `None`: its own, longer timeout. It is short at first, so
    /// that a node finds the one manager that it reaches before the leader gives it up.
    pub fn dial_timeout(&self, now: Instant) -> Option<Duration> {
        let timeout = QUICK_DIAL_TIMEOUT + queueing_time(self.nodes.len());
        (now < self.last_contact + QUICK_DIAL_TIME).then_some(timeout)
    }

    /// The time without a message after which the connection is given up.
    pub fn read_timeout(&self) -> Duration {
        session_timeout(self.nodes.len())
    }

    /// Handles an event of the present connection.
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

        // One message per call, the most urgent one first. Task states decide about restarts.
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

    /// The time at which one of the polls can return something without an input or another report.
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

    /// Gives the connection up if the leader has been silent for too long.
    fn expire(&mut self, now: Instant) {
        if let Some(connection) = &self.connection
            && let Some(session) = &connection.established
            && session.read_deadline <= now
        {
            self.handle_end(now);
        }
    }

    /// The connection has failed, was closed or is silent.
    fn handle_end(&mut self, now: Instant) {
        let Some(connection) = &self.connection else {
            return;
        };
        let route = connection.route;
        let session = connection.established.as_ref();

        if let Some(follower) = route.named_by {
            self.disconnect(now, Some(Route::through(follower)));
        } else if session.is_some_and(|session| session.is_manager_silent(now)) {
            self.lose_manager(now, route.manager);
        } else {
            self.disconnect(now, None);
        }
    }

    /// Gives up a manager that does not answer.
    fn lose_manager(&mut self, now: Instant, manager: SocketAddr) {
        self.disconnect(now, None);
        if self.lost_manager.is_some() {
            return;
        }
        self.lost_manager = Some(manager);

        // The lost leader is tried last. Later losses must not move the turn: an address can be in
        // the list twice, and the managers after it would never be tried.
        let managers = self.reachable_managers();
        if let Some(position) = managers.iter().position(|it| *it == manager) {
            self.attempts = position + 1;
        }
    }

    /// The way to the leader that a manager has named.
    fn follow_redirect(&self, from: Route, leader: SocketAddr) -> Option<Route> {
        // A redirect to the same manager would make the worker dial again without a pause.
        if leader == from.manager {
            return None;
        }
        if self.lost_manager == Some(leader) && !from.is_relayed {
            return Some(Route::through(from.manager));
        }

        Some(Route {
            named_by: (!from.is_relayed).then_some(from.manager),
            ..Route::to(leader)
        })
    }

    /// The next attempt takes this route at once, or goes to another manager after a pause.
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

        let manager = self.search(now).or_else(|| self.next_manager())?;
        Some(Route::to(manager))
    }

    /// The known managers in turn.
    fn next_manager(&mut self) -> Option<SocketAddr> {
        let managers = self.reachable_managers();
        let next = managers.get(self.attempts % managers.len().max(1)).copied();
        self.attempts = self.attempts.wrapping_add(1);
        self.attempts_since_search = self.attempts_since_search.saturating_add(1);
        next
    }

    /// Another node that may be a manager by now: all known ones can be replaced while this node is
    /// away. After [`SEARCH_DELAY`] without a leader, each round of the known managers is followed
    /// by one other node, at the same port.
    fn search(&mut self, now: Instant) -> Option<SocketAddr> {
        let managers = self.reachable_managers();
        if now < self.last_contact + SEARCH_DELAY || self.attempts_since_search < managers.len() {
            return None;
        }
        let port = managers.first()?.port();

        // The gossip is newer than the last assignment, so it overrides that list of nodes. A live
        // member counts more than a dead one with the same address.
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

        let after_last = others.iter().find(|addr| Some(**addr) > self.last_searched);
        let next = *after_last.or(others.first())?;
        self.last_searched = Some(next);
        self.attempts_since_search = 0;
        Some(SocketAddr::new(next, port))
    }

    /// The managers except those that the gossip has declared dead; all if none is left.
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

    /// The address of a manager according to the gossip, which knows a changed address earlier than
    /// the next assignment.
    fn present_addr(&self, manager: Manager) -> SocketAddr {
        match manager.node.and_then(|node| self.gossip_addr(node)) {
            Some(ip) => SocketAddr::new(ip, manager.addr.port()),
            None => manager.addr,
        }
    }

    fn gossip_addr(&self, node: NodeId) -> Option<IpAddr> {
        let mut alive = self.members.iter().filter(|member| member.is_up);
        Some(alive.find(|member| member.node == node)?.addr)
    }

    /// The node with this address according to the gossip, or else to the assignment.
    fn node_at(&self, addr: SocketAddr) -> Option<NodeId> {
        let mut alive = self.members.iter().filter(|member| member.is_up);
        if let Some(member) = alive.find(|member| member.addr == addr.ip()) {
            return Some(member.node);
        }

        let mut managers = self.managers.iter();
        managers.find(|it| self.present_addr(**it) == addr)?.node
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
    /// An overdue heartbeat shows that this process was paused, which explains the silence.
    fn is_manager_silent(&self, now: Instant) -> bool {
        self.read_deadline <= now && now < self.next_heartbeat + HEARTBEAT_INTERVAL
    }
}

fn assigned_managers(assignment: &Assignment) -> impl Iterator<Item = Manager> {
    assignment.managers.iter().filter_map(|(node, addr)| {
        Some(Manager {
            node: Some(*node),
            addr: addr.parse().ok()?,
        })
    })
}

fn node_addresses(assignment: &Assignment) -> Vec<IpAddr> {
    assignment
        .nodes
        .iter()
        .filter_map(|node| node.addr)
        .collect()
}

/// The time for which a swarm of this size collects changes while they keep coming.
///
/// Every node learns of every change, so the work of the swarm is the product of the two numbers.
/// This interval bounds it: there is none for up to 10 nodes, and a heartbeat's for 110 and more.
#[must_use]
pub fn batch_interval(nodes: usize) -> Duration {
    let nodes = u32::try_from(nodes.saturating_sub(10)).unwrap_or(u32::MAX);
    (Duration::from_millis(5) * nodes).min(HEARTBEAT_INTERVAL)
}

/// A session in which nothing arrives for this long is closed, on both sides: 3 s for up to 10 nodes,
/// and 8 s for 110 and more.
#[must_use]
pub fn session_timeout(nodes: usize) -> Duration {
    MIN_SESSION_TIMEOUT + queueing_time(nodes)
}

/// What timeouts allow for a leader that serves this many nodes in turn.
///
/// A node that gives up on a busy leader comes back with a TLS handshake, a log entry and a complete
/// assignment, which makes the leader busier. The gossip finds a failed leader without these timeouts.
pub(crate) fn queueing_time(nodes: usize) -> Duration {
    batch_interval(nodes) * 10
}

/// Interval of heartbeats in both directions. 500 ms, a tenth of Docker's.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Time without a leader after which other nodes are tried, too. Longer than an election.
const SEARCH_DELAY: Duration = Duration::from_secs(5);
const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after an attempt that found no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Enough for one lost SYN, which TCP repeats after a second.
const QUICK_DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// After this time without a leader, slow connections get more than [`QUICK_DIAL_TIMEOUT`].
const QUICK_DIAL_TIME: Duration = Duration::from_secs(15);
