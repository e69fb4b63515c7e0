//! Decides whether another node is up, away, unreachable or silent, or has left. This is a state machine
//! without I/O.
//!
//! | [`PeerState`] | its daemon | its host | its traffic | its tasks |
//! |---|---|---|---|---|
//! | `Up` | responds to gossip | | stays | stay |
//! | `Away` | does not | returns echoes | stays | stay until the leader's timeout |
//! | `Unreachable` | does not | returns none, but may be fine | moves | stay until the leader's timeout |
//! | `Silent` | does not | does not respond at all | moves | are replaced |
//! | `Left` | has announced that it is leaving | | moves | are replaced |
//!
//! Every node runs this state machine, so traffic avoids a silent host even when there is no leader.
//! Each node uses the resulting [`AbsentMembers`] to choose endpoints, and the leader also uses its own
//! to mark nodes as down.
//!
//! Managers tell each other which of these hosts they can reach ([`Liveness::poll_report`]), so that a
//! node is not declared down merely because it is cut off from the leader.
//!
//! The checks also measure the link. Slow ones are listed in [`AbsentMembers::slow`], which extends the
//! timeouts of later checks, of gossip and of the sessions.
//!
//! The driver checks each host that [`Liveness::poll_check`] returns, and answers with
//! [`Liveness::handle_answer`]. It polls again after each input and at [`Liveness::poll_timeout`].

mod absent;
mod check;
mod peer;
mod round_trip;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub use self::{
    absent::{AbsentMembers, PeerState},
    check::{HostAnswer, HostCheck},
    round_trip::MAX_ROUND_TRIP,
};
use self::{
    peer::{Daemon, Host, Peer},
    round_trip::Link,
};
use super::batching::queueing_time;
use crate::{Assignment, NodeId};

/// A node as the gossip layer sees it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct GossipMember {
    /// The node.
    pub node: NodeId,
    /// The node's address.
    pub addr: IpAddr,
    /// Whether the member is alive or merely suspected.
    pub is_up: bool,
    /// Whether the node is up, but has not answered a probe.
    pub is_suspected: bool,
    /// Whether the member has announced that it is leaving.
    pub has_left: bool,
}

/// One node's view of whether the other hosts are alive.
#[derive(Debug, Default)]
pub struct Liveness {
    /// The nodes of the assignment whose daemons are not known to be alive, or whose links are being measured.
    peers: BTreeMap<NodeId, Peer>,
    /// The hosts that the driver is currently checking.
    checking: BTreeMap<NodeId, RunningCheck>,
    is_manager: bool,
    /// Whether the nodes that were in the swarm at the start have been set.
    knows_nodes: bool,
    /// The other managers; none if this node is a worker.
    managers: Vec<NodeId>,
    reports: VecDeque<HostReport>,
}

/// A message to another manager. It may be lost.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HostReport {
    /// The receiver, which passes it to [`Liveness::handle_report`].
    pub to: NodeId,
    /// The node whose host has just answered.
    pub reached: NodeId,
}

/// A check that the driver has not answered yet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum RunningCheck {
    Valid,
    /// The answer to an earlier check has arrived late, so the timeout of this one is too short as well.
    TooShort,
}

impl Liveness {
    /// Resumes after a daemon restart. Nodes that the previous daemon found silent receive no traffic
    /// until they respond.
    pub fn resume(now: Instant, silent: impl IntoIterator<Item = NodeId>) -> Self {
        let mut liveness = Self::default();
        for node in silent {
            let mut peer = Peer::new(now, Daemon::Unseen);
            peer.host = Host::Silent { lacks_rules: false };
            liveness.peers.insert(node, peer);
        }
        liveness
    }

    /// Updates the swarm's nodes and their gossip status.
    pub fn set_nodes(&mut self, now: Instant, assignment: &Assignment, members: &[GossipMember]) {
        let members: BTreeMap<NodeId, &GossipMember> =
            members.iter().map(|member| (member.node, member)).collect();
        let mut former = std::mem::take(&mut self.peers);

        // Only managers exchange reports, so the list stays empty on a worker.
        let managers = assignment.managers.iter().map(|(id, _)| *id);
        self.managers = managers.collect();
        self.is_manager = self.managers.contains(&assignment.node);
        if !self.is_manager {
            self.managers.clear();
        }
        self.managers.retain(|id| *id != assignment.node);

        for node in assignment
            .nodes
            .iter()
            .filter(|node| node.id != assignment.node)
        {
            let daemon = match members.get(&node.id) {
                None => Daemon::Unseen,
                Some(member) if member.has_left => Daemon::Left,
                Some(member) if !member.is_up => Daemon::Dead,
                Some(member) if member.is_suspected => Daemon::Suspected,
                Some(_) if former.contains_key(&node.id) => Daemon::Alive,
                Some(_) => continue,
            };

            let known = former.remove(&node.id);
            let is_newcomer = self.knows_nodes && known.is_none() && daemon == Daemon::Unseen;
            let mut peer = known.unwrap_or_else(|| Peer::new(now, daemon));
            if is_newcomer {
                // Gossip takes longer in a large swarm, where all nodes would otherwise check every newcomer.
                peer.next_check += queueing_time(assignment.nodes.len());
            }

            let has_returned = daemon == Daemon::Alive && peer.daemon != Daemon::Alive;
            if has_returned && peer.link == Link::Fast {
                continue;
            }

            peer.set_daemon(now, daemon);
            peer.is_down = node.down;
            self.peers.insert(node.id, peer);
        }
        self.knows_nodes = true;
    }

    /// The next node whose host has to be checked. Call it until it returns `None`.
    pub fn poll_check(&mut self, now: Instant) -> Option<HostCheck> {
        let (_, node) = self.next_check().filter(|(at, _)| *at <= now)?;
        self.checking.insert(node, RunningCheck::Valid);

        let peer = self.peer(now, node);
        Some(HostCheck {
            node,
            round_trip: peer.link.round_trip(),
            was_silent: peer.host.is_silent(),
        })
    }

    /// Handles the result of a check.
    pub fn handle_answer(&mut self, now: Instant, node: NodeId, answer: HostAnswer) {
        if self.checking.remove(&node) == Some(RunningCheck::TooShort) {
            return;
        }

        let peer = self.peer(now, node);
        peer.handle_answer(answer);

        if peer.daemon == Daemon::Alive {
            self.plan_measurement(now, node, answer);
        } else {
            self.follow_absent_peer(now, node);
        }
    }

    /// The host of a living daemon is only checked to measure its link, until that is fast again.
    fn plan_measurement(&mut self, now: Instant, node: NodeId, answer: HostAnswer) {
        let spacing = self.spacing();
        let peer = self.peer(now, node);
        if peer.link == Link::Fast {
            self.peers.remove(&node);
            return;
        }

        let interval = if !peer.link.is_confirmed_slow() {
            CHECK_INTERVAL
        } else if answer.is_quick() {
            CHECK_INTERVAL * MEASUREMENT_FACTOR
        } else {
            CHECK_INTERVAL.max(spacing) * MEASUREMENT_FACTOR
        };
        peer.next_check = now + interval.max(spacing);
    }

    /// Plans the next check of a host whose daemon is absent, and reports the last one to the other managers.
    fn follow_absent_peer(&mut self, now: Instant, node: NodeId) {
        // Every node checks every absent one, so workers slow down when there are many. Managers
        // cannot, because their reports would expire.
        let min_interval = if self.managers.is_empty() {
            self.spacing()
        } else {
            Duration::ZERO
        };

        let peer = self.peer(now, node);
        peer.reported.take_if(|at| *at + REPORT_LIFETIME <= now);

        // Keep checking frequently while the node's fate is undecided.
        let is_undecided = peer.is_suspect() || peer.reported.is_some();
        let interval = if peer.host.is_silent() && !is_undecided {
            SILENT_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        peer.next_check = now + interval.max(min_interval);

        // Tell the other managers that the host is alive, in case the leader is the one that cannot reach it.
        if !peer.host.is_silent() {
            for &to in self.managers.iter().filter(|id| **id != node) {
                self.reports.push_back(HostReport { to, reached: node });
            }
        }
    }

    /// The pause between two checks of one host that keeps the total rate of checks within its limit.
    fn spacing(&self) -> Duration {
        CHECK_SPACING * u32::try_from(self.peers.len()).unwrap_or(u32::MAX)
    }

    /// Handles an answer that has arrived after its check had failed. A connection must only be reported
    /// if it was accepted, and for a check without [`HostCheck::was_silent`], where it shows that the host was never gone.
    pub fn handle_late_answer(&mut self, now: Instant, node: NodeId, answer: HostAnswer) {
        if let Some(check) = self.checking.get_mut(&node) {
            *check = RunningCheck::TooShort;
        }
        self.peer(now, node).handle_late_answer(now, answer);
    }

    /// Measures the links to the managers. Call it when a session has failed, because gossip may take long
    /// to notice that this node's own link has become slow.
    pub fn check_managers(&mut self, now: Instant, assignment: &Assignment) {
        for &(manager, _) in &assignment.managers {
            if manager != assignment.node {
                self.peer(now, manager);
            }
        }
    }

    /// The next message to send. Call it until it returns `None`.
    pub fn poll_report(&mut self) -> Option<HostReport> {
        self.reports.pop_front()
    }

    /// Records that another manager can reach this node's host.
    pub fn handle_report(&mut self, now: Instant, reached: NodeId) {
        if let Some(peer) = self.peers.get_mut(&reached) {
            peer.reported = Some(now);
        }
    }

    /// The time of the next check. `None` while all daemons are alive and no link is slow.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next_check().map(|(at, _)| at)
    }

    /// Classifies the nodes that are not up.
    pub fn absent_members(&self) -> AbsentMembers {
        let mut absent = AbsentMembers::default();
        for (&node, peer) in &self.peers {
            absent.set_state(node, peer.state());
            if peer.is_gone() {
                absent.gone.insert(node);
            }
            if peer.daemon == Daemon::Dead {
                absent.without_daemon.insert(node);
            }
            if let Some(round_trip) = peer.link.round_trip() {
                absent.slow.insert(node, round_trip);
            }
        }
        absent
    }

    /// Starts tracking the node if necessary.
    fn peer(&mut self, now: Instant, node: NodeId) -> &mut Peer {
        self.peers
            .entry(node)
            .or_insert_with(|| Peer::new(now, Daemon::Alive))
    }

    /// The host that has waited longest comes first.
    fn next_check(&self) -> Option<(Instant, NodeId)> {
        if self.checking.len() >= MAX_CHECKS {
            return None;
        }

        // Checking a suspect early is only an optimisation. Many suspects at once indicate overload,
        // which checks from every node would make worse. Managers are few, and need to know if their own link is slow.
        let suspects = self.peers.values().filter(|peer| peer.is_suspect()).count();
        let checks_suspects = self.is_manager || suspects <= MAX_CHECKED_SUSPECTS;

        self.peers
            .iter()
            .filter(|(_, peer)| checks_suspects || !peer.is_suspect())
            .filter(|(node, peer)| peer.needs_checks() && !self.checking.contains_key(node))
            .map(|(node, peer)| (peer.next_check, *node))
            .min()
    }
}

/// How many times less often a slow link is measured than an absent daemon's host is checked.
const MEASUREMENT_FACTOR: u32 = 10;
/// Pause between two checks of a host that answers.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum pause per absent node, which limits the total rate of checks.
const CHECK_SPACING: Duration = Duration::from_millis(50);
const MAX_CHECKED_SUSPECTS: usize = 4;
/// Pause between two checks of a silent host.
const SILENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long another manager's report stays valid, which covers five of its checks.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);
/// Limits concurrent checks, and with them packets and sockets, after a large partition.
const MAX_CHECKS: usize = 256;
