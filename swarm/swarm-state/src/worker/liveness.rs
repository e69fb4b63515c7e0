//! Decides whether another node is up, away or silent, as a state machine without I/O.
//!
//! | the gossip reaches its daemon | its kernel answers | the node is | its traffic | its tasks |
//! |---|---|---|---|---|
//! | yes | | up | stays | stay |
//! | no | yes | away | stays | stay until the leader's timeout |
//! | no | connections, but no echoes | unreachable | moves | stay until the leader's timeout |
//! | no | no | silent | moves | are replaced |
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

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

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
    /// The hosts that the driver is currently checking, and whether a late answer has arrived meanwhile.
    checking: BTreeMap<NodeId, bool>,
    is_manager: bool,
    /// Whether the nodes that were in the swarm at the start have been set.
    knows_nodes: bool,
    /// The other managers; none if this node is a worker.
    managers: Vec<NodeId>,
    reports: VecDeque<HostReport>,
}

/// The nodes whose daemons do not respond to gossip, and those that are slow. All other nodes are up.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct AbsentMembers {
    /// Nodes whose hosts still respond, or have not been checked yet.
    pub away: BTreeSet<NodeId>,
    /// Nodes that have failed: their hosts are silent, or the leader has marked them as down.
    pub dead: BTreeSet<NodeId>,
    /// Nodes whose hosts are silent but may be fine, either because another manager can reach them, or
    /// because gossip has not seen them since it started and they may still be booting. Also nodes whose
    /// hosts respond but do not forward.
    pub unreachable: BTreeSet<NodeId>,
    /// Nodes that have announced that they are leaving.
    pub left: BTreeSet<NodeId>,
    /// The nodes without traffic whose failure is more than our own suspicion, because they have left or
    /// the leader has marked them as down.
    pub gone: BTreeSet<NodeId>,
    /// The recent round-trip time of each node behind a slow link, whether it is up or not.
    pub slow: BTreeMap<NodeId, Duration>,
}

/// A request to the driver to probe a host until it answers, at most [`ATTEMPTS`](Self::ATTEMPTS) times.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HostCheck {
    /// The node.
    pub node: NodeId,
    /// See [`AbsentMembers::round_trip`].
    pub round_trip: Duration,
    /// Whether the host has failed an earlier check, and so may have rebooted.
    pub was_silent: bool,
}

/// The result of checking a host, with the round-trip time if it is positive.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HostAnswer {
    /// An echo has returned through the tunnel: the node's network is still in its kernel.
    Echo(Duration),
    /// An echo could not be tried, but the host accepted or refused a connection. This is weaker
    /// evidence, because a rebooted host refuses connections too.
    Connection(Duration),
    /// The host accepted or refused a connection, but returned no echo. A firewall reload may have
    /// deleted its rules, in which case its tasks still run and its next daemon reconnects them.
    NotForwarding,
    /// No response.
    Silence,
}

/// A message to another manager. It may be lost.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HostReport {
    /// The receiver, which passes it to [`Liveness::handle_report`].
    pub to: NodeId,
    /// The node whose host has just answered.
    pub reached: NodeId,
}

#[derive(Debug)]
struct Peer {
    daemon: Daemon,
    /// Whether the leader has marked the node as down.
    is_down: bool,
    is_silent: bool,
    /// Whether the host has lost its rules since its last echo.
    lacks_rules: bool,
    /// The last report of another manager that reaches the host, while it is recent.
    reported: Option<Instant>,
    /// Zero unless the link is slow.
    round_trip: Duration,
    /// Whether a further check has found the link slow too. A single echo may only have waited for ARP.
    is_delay_confirmed: bool,
    next_check: Instant,
}

/// What the gossip says about a daemon.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Daemon {
    Alive,
    Unseen,
    Suspected,
    Dead,
    Left,
}

impl HostCheck {
    /// With 10 % loss in each direction, two checks in a billion fail.
    pub const ATTEMPTS: u32 = 12;
    /// How long the driver keeps listening for answers after a check has failed.
    pub const LATE_ANSWER_TIMEOUT: Duration = MAX_ROUND_TRIP.saturating_mul(2);

    /// The pause after each attempt. A whole check takes half a second, or three round trips on a slow link.
    pub fn interval(&self) -> Duration {
        MIN_ATTEMPT_INTERVAL.max(self.round_trip * 3 / Self::ATTEMPTS)
    }
}

impl HostAnswer {
    fn is_quick(self) -> bool {
        matches!(self, Self::Echo(time) | Self::Connection(time) if time < SLOW_ROUND_TRIP)
    }
}

impl AbsentMembers {
    /// The recent round-trip time to a node, up to [`MAX_ROUND_TRIP`]. Zero unless its link is slow.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.slow.get(&node).copied().unwrap_or_default()
    }

    /// The [slow](Self::slow) links by their nodes' addresses.
    pub fn slow_addresses(&self, assignment: &Assignment) -> BTreeMap<IpAddr, Duration> {
        assignment
            .nodes
            .iter()
            .filter_map(|node| Some((node.addr?, *self.slow.get(&node.id)?)))
            .collect()
    }

    /// The nodes whose tasks and attachments only get connections that can go nowhere else.
    pub fn without_traffic(&self) -> BTreeSet<NodeId> {
        let nodes = [&self.dead, &self.unreachable, &self.left];
        nodes.into_iter().flatten().copied().collect()
    }

    /// Whether the tasks and attachments of a node get new connections.
    pub fn gets_traffic(&self, node: NodeId) -> bool {
        !self.dead.contains(&node)
            && !self.unreachable.contains(&node)
            && !self.left.contains(&node)
    }
}

impl Liveness {
    /// Resumes after a daemon restart. Nodes that the previous daemon found silent receive no traffic
    /// until they respond.
    pub fn resume(now: Instant, silent: impl IntoIterator<Item = NodeId>) -> Self {
        let mut liveness = Self::default();
        for node in silent {
            let mut peer = Peer::new(now, Daemon::Unseen);
            peer.is_silent = true;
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
            if has_returned && peer.round_trip.is_zero() {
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
        self.checking.insert(node, false);

        let peer = self.peer(now, node);
        Some(HostCheck {
            node,
            round_trip: peer.round_trip,
            was_silent: peer.is_silent,
        })
    }

    /// Handles the result of a check.
    pub fn handle_answer(&mut self, now: Instant, node: NodeId, answer: HostAnswer) {
        // A late answer shows that this check was too short as well.
        if self.checking.remove(&node) == Some(true) {
            return;
        }

        let peer = self.peer(now, node);
        peer.is_delay_confirmed |= !peer.round_trip.is_zero() && !answer.is_quick();
        peer.record(answer);
        self.plan_next_check(now, node, answer);
    }

    fn plan_next_check(&mut self, now: Instant, node: NodeId, answer: HostAnswer) {
        let spacing = CHECK_SPACING * u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };

        // A slow link is measured until it is fast again.
        if peer.daemon == Daemon::Alive {
            let interval = if !peer.is_delay_confirmed {
                CHECK_INTERVAL
            } else if answer.is_quick() {
                CHECK_INTERVAL * MEASUREMENT_FACTOR
            } else {
                CHECK_INTERVAL.max(spacing) * MEASUREMENT_FACTOR
            };
            peer.next_check = now + interval.max(spacing);

            if peer.round_trip.is_zero() {
                self.peers.remove(&node);
            }
            return;
        }

        peer.reported.take_if(|at| *at + REPORT_LIFETIME <= now);

        // Tell the other managers that the host is alive, in case the leader is the one that cannot reach it.
        if !peer.is_silent {
            for &to in self.managers.iter().filter(|id| **id != node) {
                self.reports.push_back(HostReport { to, reached: node });
            }
        }

        // Keep checking frequently while the node's fate is undecided.
        let is_open = peer.daemon == Daemon::Suspected || peer.reported.is_some();
        let interval = if peer.is_silent && !is_open {
            SILENT_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        };

        // Every node checks every absent one, so workers slow down when there are many. Managers
        // cannot, because their reports would expire.
        peer.next_check = if self.managers.is_empty() {
            now + interval.max(spacing)
        } else {
            now + interval
        };
    }

    /// Handles an answer that has arrived after its check had failed. A connection must only be reported
    /// if it was accepted, and for a check without [`HostCheck::was_silent`], where it shows that the host was never gone.
    pub fn handle_late_answer(&mut self, now: Instant, node: NodeId, answer: HostAnswer) {
        if let Some(has_answered) = self.checking.get_mut(&node) {
            *has_answered = true;
        }

        let peer = self.peer(now, node);
        peer.is_silent = false;
        peer.next_check = peer.next_check.min(now);
        peer.record(answer);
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
        for (node, peer) in &self.peers {
            if !peer.round_trip.is_zero() {
                absent.slow.insert(*node, peer.round_trip);
            }

            let has_failed = peer.is_silent || peer.is_down;
            let is_cut_off = peer.reported.is_some() && !peer.is_down;
            let nodes = match peer.daemon {
                // A suspect still counts as up. Its host is only checked so that the result is ready in time.
                Daemon::Alive | Daemon::Suspected => continue,
                Daemon::Left => &mut absent.left,
                Daemon::Dead if has_failed && !is_cut_off => &mut absent.dead,
                Daemon::Dead | Daemon::Unseen if has_failed || peer.lacks_rules => {
                    &mut absent.unreachable
                }
                Daemon::Dead | Daemon::Unseen => &mut absent.away,
            };
            nodes.insert(*node);

            if peer.is_down || peer.daemon == Daemon::Left {
                absent.gone.insert(*node);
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

impl Peer {
    /// Checks start as soon as a node is suspected, so that the result is ready when gossip declares it
    /// dead.
    fn new(now: Instant, daemon: Daemon) -> Self {
        let next_check = if daemon == Daemon::Unseen {
            now + JOIN_TIME
        } else {
            now
        };

        Self {
            daemon,
            is_down: false,
            is_silent: false,
            lacks_rules: false,
            reported: None,
            round_trip: Duration::ZERO,
            is_delay_confirmed: false,
            next_check,
        }
    }

    /// The verdicts of earlier checks last for as long as the daemon stays absent.
    fn set_daemon(&mut self, now: Instant, daemon: Daemon) {
        if self.daemon == Daemon::Alive && daemon != Daemon::Alive {
            *self = Self {
                round_trip: self.round_trip,
                is_delay_confirmed: self.is_delay_confirmed,
                ..Self::new(now, daemon)
            };
        }
        if self.daemon == Daemon::Unseen && daemon != Daemon::Unseen {
            self.next_check = self.next_check.min(now);
        }
        self.daemon = daemon;
    }

    fn record(&mut self, answer: HostAnswer) {
        match answer {
            HostAnswer::Echo(_) => {
                self.is_silent = false;
                self.lacks_rules = false;
            }
            HostAnswer::NotForwarding => self.lacks_rules = true,
            // A host that was silent may have lost its tasks. Only its daemon can tell.
            HostAnswer::Connection(_) => {}
            HostAnswer::Silence => self.is_silent = true,
        }

        // The estimate rises at once but falls in steps, because a queue that has drained often fills again.
        if let HostAnswer::Echo(sample) | HostAnswer::Connection(sample) = answer {
            self.round_trip = sample.max(self.round_trip / 2).min(MAX_ROUND_TRIP);
            if self.round_trip < SLOW_ROUND_TRIP {
                self.round_trip = Duration::ZERO;
                self.is_delay_confirmed = false;
            }
        }
    }

    fn needs_checks(&self) -> bool {
        self.daemon == Daemon::Alive || (!self.is_down && self.daemon != Daemon::Left)
    }

    fn is_suspect(&self) -> bool {
        self.daemon == Daemon::Suspected
    }
}

/// The longest round-trip time, including queues, at which a node stays ready.
pub const MAX_ROUND_TRIP: Duration = Duration::from_secs(4);
/// Below this round-trip time, all timeouts are sufficient as they are.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(350);
/// How many times less often a slow link is measured than an absent daemon's host is checked.
const MEASUREMENT_FACTOR: u32 = 10;
const MIN_ATTEMPT_INTERVAL: Duration = Duration::from_millis(40);
/// Pause between two checks of a host that answers.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum pause per absent node, which limits the total rate of checks.
const CHECK_SPACING: Duration = Duration::from_millis(50);
const MAX_CHECKED_SUSPECTS: usize = 4;
/// Pause between two checks of a silent host.
const SILENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long another manager's report stays valid, which covers five of its checks.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);
/// Gives gossip time to find a node, so that a starting daemon does not check every host.
const JOIN_TIME: Duration = Duration::from_millis(250);
/// Limits concurrent checks, and with them packets and sockets, after a large partition.
const MAX_CHECKS: usize = 256;
