//! Checks of hosts whose daemons do not answer, and the invariants of the verdicts on them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use swarm_state::worker::{AbsentMembers, GossipMember, HostAnswer, HostCheck, PeerState};
use swarm_state::{AssignedNode, NodeId};

use super::{Failure, World};
use crate::check::Violation;
use crate::message::{Echo, Message};
use crate::{Mutation, NodeIndex};

/// What has really happened between the nodes. Each pair is an observer and its peer.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// The peer's host was out of reach or became slower at this time, and no later echo has returned.
    interrupted: BTreeMap<(NodeIndex, NodeIndex), Instant>,
    /// The checks that have no answer, and the time at which they failed, if they have.
    checks: BTreeMap<u64, Option<Instant>>,
    last_check: u64,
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

    /// Delays every message that a node sends by `up`, and every one that it receives by `down`.
    pub fn set_delay(&mut self, node: NodeIndex, up: Duration, down: Duration) {
        self.note(format!(
            "the link of {node} takes {up:?} up and {down:?} down"
        ));
        for other in self.nodes().filter(|other| *other != node) {
            self.net.set_queue_delay(node, other, up);
            self.net.set_queue_delay(other, node, down);
            self.contacts.interrupted.insert((node, other), self.now);
            self.contacts.interrupted.insert((other, node), self.now);
        }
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
        let Some(check) = running.and_then(|running| running.liveness.poll_check(now)) else {
            return false;
        };

        self.contacts.last_check += 1;
        let id = self.contacts.last_check;
        self.contacts.checks.insert(id, None);

        let echo = Echo {
            checker,
            id,
            check,
            sent: 0,
        };
        self.send_echo(echo);
        true
    }

    pub(super) fn check_managers(&mut self, node: NodeIndex) {
        let now = self.now;
        if let Some(running) = self.running_mut(node)
            && let Some(assignment) = running.worker.assignment()
        {
            running.liveness.check_managers(now, assignment);
        }
    }

    /// Makes the next attempt of a check, as `swarm-node` does.
    pub(super) fn send_echo(&mut self, echo: Echo) {
        let node = echo.checker.node;
        if self.node(node).incarnation() != echo.checker
            || !self.contacts.checks.contains_key(&echo.id)
        {
            return;
        }
        if echo.sent == HostCheck::ATTEMPTS {
            self.contacts.checks.insert(echo.id, Some(self.now));
            return self.answer(echo, HostAnswer::Silence, false);
        }

        if let Some(delay) = self.echo_delay(node, echo.check.node) {
            self.enqueue(
                self.now + delay,
                node,
                node,
                Message::EchoReturned(echo, self.now),
            );
        }

        let sent = echo.sent + 1;
        let next = Message::Echo(Echo { sent, ..echo });
        self.enqueue(self.now + echo.check.interval(), node, node, next);
    }

    pub(super) fn receive_echo(&mut self, echo: Echo, sent: Instant) {
        let node = echo.checker.node;
        let Some(failed) = self.contacts.checks.remove(&echo.id) else {
            return;
        };
        let is_too_late = failed.is_some_and(|at| self.now > at + HostCheck::LATE_ANSWER_TIMEOUT);
        if is_too_late || self.node(node).incarnation() != echo.checker {
            return;
        }

        if let Some(peer) = self.node_with_id(echo.check.node) {
            self.contacts
                .interrupted
                .retain(|pair, at| *pair != (node, peer) || *at > sent);
        }
        if failed.is_none() || self.config.mutation != Some(Mutation::LateEchoesIgnored) {
            self.answer(echo, HostAnswer::Echo(self.now - sent), failed.is_some());
        }
    }

    fn answer(&mut self, echo: Echo, answer: HostAnswer, is_late: bool) {
        let node = echo.checker.node;
        let now = self.now;
        if let Some(running) = self.running_mut(node) {
            if is_late {
                running
                    .liveness
                    .handle_late_answer(now, echo.check.node, answer);
            } else {
                running.liveness.handle_answer(now, echo.check.node, answer);
            }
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
        self.check_replacement(leader, id);
    }

    /// The leader begins to replace the tasks of a node.
    pub(super) fn check_replacement(&mut self, leader: NodeIndex, id: NodeId) {
        let Some(node) = self.node_with_id(id) else {
            return;
        };

        let last_session = self.contacts.sessions.get(&(leader, node));
        let is_early = last_session.is_some_and(|at| self.now < *at + MIN_GRACE_PERIOD);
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

        if absent.slow != former.slow
            && let Some(assignment) = running.worker.assignment()
        {
            let round_trips = absent.slow_addresses(assignment);
            if let Some(gossip) = &mut running.gossip {
                gossip.set_round_trips(round_trips.clone());
            }
            running.worker.set_round_trips(round_trips);
        }

        for (id, state) in absent.states() {
            if matches!(state, PeerState::Silent | PeerState::Unreachable)
                && former.gets_traffic(id)
                && let Some(peer) = self.node_with_id(id)
                && self.is_living(node, peer)
            {
                self.check(Err(Violation::LivingHostAvoided { node, peer }));
            }
        }
    }

    /// Whether an observer has no reason to give up its peer.
    fn is_living(&self, observer: NodeIndex, peer: NodeIndex) -> bool {
        let is_ready = self.assigned(observer, peer).is_some_and(|node| !node.down);
        let was_interrupted = self.contacts.interrupted.contains_key(&(observer, peer));
        is_ready && !was_interrupted && self.has_tunnel(observer, peer)
    }

    /// The round-trip time of an echo, or `None` if it is lost.
    fn echo_delay(&mut self, from: NodeIndex, peer: NodeId) -> Option<Duration> {
        let to = self.node_with_id(peer)?;
        if !self.has_tunnel(from, to) {
            self.contacts.interrupted.insert((from, to), self.now);
            return None;
        }

        let there = self.net.datagram_delays(from, to).next()?;
        Some(there + self.net.datagram_delays(to, from).next()?)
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
        if absent.state(member.node) == PeerState::Away {
            absent.set_state(member.node, PeerState::Silent);
        }
    }
}

/// A living host keeps its tasks for 15 s after its last message. Its session ends up to 3 s after
/// that message.
const MIN_GRACE_PERIOD: Duration = Duration::from_millis(11_500);
