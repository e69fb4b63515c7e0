//! Checks of hosts whose daemons do not answer, and the invariants of the verdicts on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use swarm_state::worker::{AbsentMembers, GossipMember, HostAnswer};
use swarm_state::{AssignedNode, NodeId};

use super::{Failure, World};
use crate::check::Violation;
use crate::message::{Echo, Message};
use crate::{Mutation, NodeIndex};

/// What has really happened between the nodes. Each pair is an observer and its peer.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// The peer's host has been out of reach since its last echo.
    interrupted: BTreeSet<(NodeIndex, NodeIndex)>,
    /// The last time at which the observer led and had a session with the peer, or was elected.
    sessions: BTreeMap<(NodeIndex, NodeIndex), Instant>,
    /// A node that reaches a manager, whatever else is cut.
    connected: Option<NodeIndex>,
}

impl World {
    /// Runs for this time, in which a node reaches at least one manager that reaches the leader.
    ///
    /// # Errors
    ///
    /// The leader marks the node as down, or another invariant is violated.
    pub fn run_while_connected(&mut self, node: NodeIndex, time: Duration) -> Result<(), Failure> {
        self.contacts.connected = Some(node);
        let result = self.run_for(time);
        self.contacts.connected = None;
        result
    }

    /// Whether a running node sends new connections to the tasks of another one.
    pub fn sends_traffic(&self, from: NodeIndex, to: NodeIndex) -> bool {
        let running = self.node(from).running.as_ref();
        running.is_some_and(|running| running.absent.gets_traffic(to.node_id()))
    }

    /// Begins the checks that a node wants now. Returns whether there was one.
    pub(super) fn check_hosts(&mut self, node: NodeIndex) -> bool {
        let now = self.now;
        let checker = self.node(node).incarnation();
        let running = self.running_mut(node);
        let Some(peer) = running.and_then(|running| running.liveness.poll_check(now)) else {
            return false;
        };

        let echo = Echo {
            checker,
            peer,
            sent: 0,
        };
        self.send_echo(echo);
        true
    }

    /// Makes the next attempt of a check, as `overlay-dataplane` does. An echo takes no time.
    pub(super) fn send_echo(&mut self, echo: Echo) {
        let node = echo.checker.node;
        if self.node(node).incarnation() != echo.checker {
            return;
        }

        let answer = if echo.sent == ECHO_ATTEMPTS {
            HostAnswer::Silence
        } else if self.echo_returns(node, echo.peer) {
            HostAnswer::Echo
        } else {
            let sent = echo.sent + 1;
            let next = Message::Echo(Echo { sent, ..echo });
            return self.enqueue(self.now + ECHO_INTERVAL, node, node, next);
        };

        let now = self.now;
        if let Some(running) = self.running_mut(node) {
            running.liveness.handle_answer(now, echo.peer, answer);
        }
        self.update_verdicts(node);

        while let Some(running) = self.running_mut(node)
            && let Some(report) = running.liveness.poll_report()
        {
            if let Some(to) = self.node_with_id(report.to) {
                self.send_datagram(node, to, &Message::HostReached(report.reached));
            }
        }
    }

    pub(super) fn handle_host_report(&mut self, node: NodeIndex, reached: NodeId) {
        let now = self.now;
        if let Some(running) = self.running_mut(node) {
            running.liveness.handle_report(now, reached);
        }
        self.update_verdicts(node);
    }

    /// Passes the assignment and the gossip of a node to its failure detector.
    pub(super) fn update_liveness(&mut self, node: NodeIndex) {
        let now = self.now;
        let Some(running) = self.running_mut(node) else {
            return;
        };
        let members = running.members();
        let Some(assignment) = running.worker.assignment() else {
            return;
        };

        running.liveness.set_nodes(now, assignment, &members);
        let ip = running.worker.ip;
        self.node_mut(node).tunnel = Some(ip);
        self.update_verdicts(node);
    }

    /// The verdicts by which the leader on this node decides.
    pub(super) fn verdicts_for_leader(&self, node: NodeIndex) -> AbsentMembers {
        let Some(running) = &self.node(node).running else {
            return AbsentMembers::default();
        };

        let mut absent = running.liveness.absent_members();
        if self.config.mutation == Some(Mutation::DeadDaemonLosesTasks) {
            ignore_answers(&mut absent, &running.members());
        }
        absent
    }

    /// A leader has a session with a node, or was just elected.
    pub(super) fn note_session(&mut self, leader: NodeIndex, node: NodeIndex) {
        self.contacts.sessions.insert((leader, node), self.now);
    }

    /// The leader proposes to mark a node as down, because it gets no messages from it.
    pub(super) fn check_down(&mut self, leader: NodeIndex, id: NodeId) {
        let Some(node) = self.node_with_id(id) else {
            return;
        };
        if self.contacts.connected == Some(node) {
            return self.check(Err(Violation::ConnectedNodeDown { node }));
        }

        let last_session = self.contacts.sessions.get(&(leader, node));
        let is_early = last_session.is_some_and(|at| self.now < *at + PATIENCE);
        if is_early && self.is_living(leader, node) {
            self.check(Err(Violation::TasksReplacedEarly { leader, node }));
        }
    }

    fn update_verdicts(&mut self, node: NodeIndex) {
        let mutation = self.config.mutation;
        let Some(running) = self.running_mut(node) else {
            return;
        };

        let mut absent = running.liveness.absent_members();
        if mutation == Some(Mutation::DeadDaemonLosesTraffic) {
            ignore_answers(&mut absent, &running.members());
        }
        let former = std::mem::replace(&mut running.absent, absent.clone());

        for id in absent.dead.union(&absent.unreachable) {
            if former.gets_traffic(*id)
                && let Some(peer) = self.node_with_id(*id)
                && self.is_living(node, peer)
            {
                self.check(Err(Violation::LivingHostAvoided { node, peer }));
            }
        }
    }

    /// Whether an observer has no reason to give up its peer.
    fn is_living(&self, observer: NodeIndex, peer: NodeIndex) -> bool {
        let is_ready = self.assigned(observer, peer).is_some_and(|node| !node.down);
        let was_interrupted = self.contacts.interrupted.contains(&(observer, peer));
        is_ready && !was_interrupted && self.has_tunnel(observer, peer)
    }

    fn echo_returns(&mut self, from: NodeIndex, peer: NodeId) -> bool {
        let Some(to) = self.node_with_id(peer) else {
            return false;
        };
        if !self.has_tunnel(from, to) {
            self.contacts.interrupted.insert((from, to));
            return false;
        }

        let arrives = self.net.datagram_delays(from, to).next().is_some();
        let returns = arrives && self.net.datagram_delays(to, from).next().is_some();
        if returns {
            self.contacts.interrupted.remove(&(from, to));
        }
        returns
    }

    /// Whether packets pass in both directions, and the peer's kernel has its rules at the address
    /// that the node knows.
    fn has_tunnel(&self, node: NodeIndex, peer: NodeIndex) -> bool {
        let addr = self.assigned(node, peer).and_then(|node| node.addr);
        let is_cut = self.net.is_cut(node, peer) || self.net.is_cut(peer, node);
        addr.is_some() && addr == self.node(peer).tunnel && !is_cut
    }

    fn assigned(&self, node: NodeIndex, peer: NodeIndex) -> Option<&AssignedNode> {
        let id = peer.node_id();
        let assignment = self.node(node).worker()?.assignment()?;
        assignment.nodes.iter().find(|node| node.id == id)
    }

    fn node_with_id(&self, id: NodeId) -> Option<NodeIndex> {
        self.nodes().find(|node| node.node_id() == id)
    }
}

/// Takes the verdicts of the gossip for those on the hosts.
fn ignore_answers(absent: &mut AbsentMembers, members: &[GossipMember]) {
    for member in members.iter().filter(|member| !member.is_up) {
        if absent.away.remove(&member.node) {
            absent.dead.insert(member.node);
        }
    }
}

const ECHO_ATTEMPTS: u32 = 12;
const ECHO_INTERVAL: Duration = Duration::from_millis(40);
/// A living host keeps its tasks for 15 s after its last message. Its session ends up to 3 s after
/// that message.
const PATIENCE: Duration = Duration::from_millis(11_500);
