//! Decides whether another node is up, away or silent, as a state machine without I/O.
//!
//! | the gossip reaches its daemon | its kernel answers | the node is | its traffic | its tasks |
//! |---|---|---|---|---|
//! | yes | | up | stays | stay |
//! | no | yes | away | stays | stay until the leader's timeout |
//! | no | connections, but no echoes | unreachable | ends | stay until the leader's timeout |
//! | no | no | silent | ends | are replaced |
//!
//! Every node runs this state machine, so traffic avoids a silent host even when there is no leader.
//! Each node uses the resulting [`AbsentMembers`] to choose endpoints, and the leader also uses its own
//! to mark nodes as down.
//!
//! Managers tell each other which of these hosts they can reach ([`Liveness::poll_report`]), so that a
//! node is not declared down merely because it is cut off from the leader.
//!
//! The driver checks each host that [`Liveness::poll_check`] returns, and answers with
//! [`Liveness::handle_answer`]. It polls again after each input and at [`Liveness::poll_timeout`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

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
    /// The nodes of the assignment whose daemons are not known to be alive.
    peers: BTreeMap<NodeId, Peer>,
    /// The hosts that the driver is currently checking.
    checking: BTreeSet<NodeId>,
    /// The other managers; none if this node is a worker.
    managers: Vec<NodeId>,
    reports: VecDeque<HostReport>,
}

/// The nodes whose daemons do not respond to gossip. All other nodes are up.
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
}

/// The result of checking a host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HostAnswer {
    /// An echo has returned through the tunnel: the node's network is still in its kernel.
    Echo,
    /// An echo could not be tried, but the host accepted or refused a connection. This is weaker
    /// evidence, because a rebooted host refuses connections too.
    Connection,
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
    next_check: Instant,
}

/// What the gossip says about a daemon that is not known to be alive.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Daemon {
    Unseen,
    Suspected,
    Dead,
    Left,
}

impl AbsentMembers {
    /// The nodes whose tasks and attachments get no new connections.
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
        if !self.managers.contains(&assignment.node) {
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
                Some(_) => continue,
            };

            // Keep the results of earlier checks for as long as the daemon stays absent.
            let known = former.remove(&node.id);
            let mut peer = known.unwrap_or_else(|| Peer::new(now, daemon));
            peer.daemon = daemon;
            peer.is_down = node.down;
            self.peers.insert(node.id, peer);
        }
    }

    /// The next node whose host has to be checked. Call it until it returns `None`.
    pub fn poll_check(&mut self, now: Instant) -> Option<NodeId> {
        let (_, node) = self.next_check().filter(|(at, _)| *at <= now)?;
        self.checking.insert(node);
        Some(node)
    }

    /// Handles the result of a check.
    pub fn handle_answer(&mut self, now: Instant, node: NodeId, answer: HostAnswer) {
        self.checking.remove(&node);

        // Every node checks every absent one, so workers slow down when there are many. Managers
        // cannot, because their reports would expire.
        let absent = if self.managers.is_empty() {
            self.peers.len()
        } else {
            0
        };
        let shortest = CHECK_SPACING * u32::try_from(absent).unwrap_or(u32::MAX);

        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };

        match answer {
            HostAnswer::Echo => {
                peer.is_silent = false;
                peer.lacks_rules = false;
            }
            HostAnswer::NotForwarding => peer.lacks_rules = true,
            // A host that was silent may have lost its tasks. Only its daemon can tell.
            HostAnswer::Connection => {}
            HostAnswer::Silence => peer.is_silent = true,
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
        peer.next_check = now + interval.max(shortest);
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

    /// The time of the next check. `None` while all daemons are alive.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next_check().map(|(at, _)| at)
    }

    /// Classifies the nodes that are not up.
    pub fn absent_members(&self) -> AbsentMembers {
        let mut absent = AbsentMembers::default();
        for (node, peer) in &self.peers {
            let has_failed = peer.is_silent || peer.is_down;
            let is_cut_off = peer.reported.is_some() && !peer.is_down;
            let nodes = match peer.daemon {
                // A suspect still counts as up. Its host is only checked so that the result is ready in time.
                Daemon::Suspected => continue,
                Daemon::Left => &mut absent.left,
                Daemon::Dead if has_failed && !is_cut_off => &mut absent.dead,
                Daemon::Dead | Daemon::Unseen if has_failed || peer.lacks_rules => {
                    &mut absent.unreachable
                }
                Daemon::Dead | Daemon::Unseen => &mut absent.away,
            };
            nodes.insert(*node);
        }
        absent
    }

    /// The host that has waited longest comes first.
    fn next_check(&self) -> Option<(Instant, NodeId)> {
        if self.checking.len() >= MAX_CHECKS {
            return None;
        }

        // Checking a suspect early is only an optimisation. Many suspects at once indicate overload,
        // which checks from every node would make worse.
        let suspects = self.peers.values().filter(|peer| peer.is_suspect()).count();

        self.peers
            .iter()
            .filter(|(_, peer)| suspects <= MAX_CHECKED_SUSPECTS || !peer.is_suspect())
            .filter(|(node, peer)| peer.needs_checks() && !self.checking.contains(node))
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
            next_check,
        }
    }

    fn needs_checks(&self) -> bool {
        !self.is_down && self.daemon != Daemon::Left
    }

    fn is_suspect(&self) -> bool {
        self.daemon == Daemon::Suspected
    }
}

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
