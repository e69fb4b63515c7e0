//! Probes the ports of the other nodes in rounds, for the findings about links.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::SocketAddr,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use overlay_dataplane::{HostId, Tunnel, TunnelState, health::Pace};
use overlay_gossip::{MemberState, tokio::Agent};
use serde::{Deserialize, Serialize};
use swarm_io::{Publisher, tick};
use swarm_state::{AssignedNode, Assignment, NodeId};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    LocalNode, clock,
    findings::{
        Finding,
        leader_contact::LeaderContact,
        links::{ControlPort, Endpoint, Fault, LinkEvidence, LinkMonitor, Port, explain},
    },
};

/// How long a packet is taken as proof that its sender is running.
const SIGN_OF_LIFE: Duration = Duration::from_secs(3);
/// If a peer's pings have arrived within this time, the loss must be in the other direction.
const PING_LIFETIME: Duration = Duration::from_secs(20);

/// A probe of the gossip UDP port, carrying its sender's id.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Asks for a `Pong`.
    Ping(NodeId),
    /// Answers a `Ping`.
    Pong(NodeId),
}

/// The result of a round.
#[derive(Clone, Debug, Default)]
pub struct BlockedPorts {
    /// The findings about the ports of the gossip and the managers.
    pub(crate) findings: Vec<Finding>,
    /// The peers whose tunnel does not respond even though they are running.
    pub(crate) tunnels: BTreeSet<NodeId>,
}

struct Prober<'a> {
    node: &'a LocalNode,
    contact: &'a LeaderContact,
    agent: &'a Agent,
    monitor: LinkMonitor,
    /// The last ping of each peer since its last pong.
    pings: BTreeMap<NodeId, Instant>,
    connections: FuturesUnordered<BoxFuture<'a, Outcome>>,
    last_turn: Instant,
    /// How often gossip had missed an answer when the last round began.
    gossip_failures: u64,
}

/// The result of one probe.
struct Outcome {
    peer: NodeId,
    port: Port,
    is_answered: bool,
}

/// Keeps `findings` up to date, and answers the pings in `messages`.
pub async fn run(
    node: &LocalNode,
    agent: &Agent,
    contact: &LeaderContact,
    mut messages: mpsc::Receiver<Message>,
    findings: &Publisher<BlockedPorts>,
) {
    let mut prober = Prober {
        node,
        contact,
        agent,
        monitor: LinkMonitor::default(),
        pings: BTreeMap::new(),
        connections: FuturesUnordered::new(),
        last_turn: clock::instant(),
        gossip_failures: 0,
    };

    while let Some(assignment) = node.assignment() {
        if !prober.is_due(assignment.nodes.len()) {
            prober.receive(&assignment, &mut messages).await;
            continue;
        }
        let mut outcomes = prober.probe(&assignment, &mut messages).await;

        let tunnels = node.data_plane.tunnels();
        outcomes.extend(tunnel_outcomes(&tunnels, contact.has_session()));

        prober.record(&outcomes, &tunnels);

        // A peer may have been marked as down meanwhile.
        let assignment = node.assignment().unwrap_or(assignment);
        let found = prober.blocked_ports(&assignment);
        findings.set(found.unwrap_or_default());
    }
}

impl Prober<'_> {
    /// Gossip, the session and the data plane use these ports all the time, so probes are rare while they all work.
    fn is_due(&mut self, nodes: usize) -> bool {
        let data_plane = &self.node.data_plane;
        let failures = self.agent.stats().direct_probes_failed;

        // Gossip does not say which peer it has missed, so go through all of them. Without such a hint, four turns do.
        let mut wanted = 0;
        if mem::replace(&mut self.gossip_failures, failures) != failures {
            wanted = nodes;
        } else if data_plane.pace().take_turn(&mut self.last_turn) {
            wanted = nodes.div_ceil(4);
        }

        self.monitor.needs_round(wanted)
            || !self.contact.has_session()
            || data_plane.tunnels().values().any(is_broken)
    }

    /// Runs one round.
    async fn probe(
        &mut self,
        assignment: &Assignment,
        messages: &mut mpsc::Receiver<Message>,
    ) -> Vec<Outcome> {
        let ids: BTreeSet<NodeId> = peers(assignment).map(|peer| peer.id).collect();
        let selected = self.monitor.start_round(&ids);
        self.pings.retain(|id, _| ids.contains(id));

        let mut probed = BTreeSet::new();
        for peer in peers(assignment).filter(|peer| selected.contains(&peer.id)) {
            let gossip_port = self.node.gossip_port;
            let gossip = peer.addr.map(|ip| SocketAddr::new(ip, gossip_port));
            let manager = manager_addr(assignment, peer.id);
            for (port, addr) in [(Port::GossipTcp, gossip), (Port::Manager, manager)] {
                self.connections
                    .push(Box::pin(connect(self.node, peer.id, port, addr)));
                probed.insert((peer.id, port));
            }

            self.send(peer.id, Message::Ping(assignment.node)).await;
            probed.insert((peer.id, Port::GossipUdp));
        }

        // Answers to earlier rounds count too, so that a slow link is not reported as broken.
        let answered = self.receive(assignment, messages).await;
        let outcomes = probed.union(&answered).map(|&(peer, port)| Outcome {
            peer,
            port,
            is_answered: answered.contains(&(peer, port)),
        });
        outcomes.collect()
    }

    /// Answers pings for the time of a round. Returns the ports that have answered meanwhile.
    async fn receive(
        &mut self,
        assignment: &Assignment,
        messages: &mut mpsc::Receiver<Message>,
    ) -> BTreeSet<(NodeId, Port)> {
        let is_peer = |id| peers(assignment).any(|peer| peer.id == id);
        let mut answered = BTreeSet::new();

        // An overloaded swarm answers late, and more probes would make that worse.
        let end = tick(Pace::ROUND * self.node.data_plane.pace().slowdown());
        tokio::pin!(end);

        loop {
            let message = tokio::select! {
                Some(message) = messages.recv() => message,
                Some(outcome) = self.connections.next() => {
                    if outcome.is_answered {
                        answered.insert((outcome.peer, outcome.port));
                    }
                    continue;
                }
                () = &mut end => return answered,
            };

            match message {
                Message::Ping(peer) => {
                    if is_peer(peer) {
                        self.pings.insert(peer, clock::instant());
                    }
                    self.send(peer, Message::Pong(assignment.node)).await;
                }
                Message::Pong(peer) if is_peer(peer) => {
                    self.pings.remove(&peer);
                    answered.insert((peer, Port::GossipUdp));
                }
                Message::Pong(_) => {}
            }
        }
    }

    /// Sending fails if gossip has never heard of the peer, which is treated as a lost probe.
    async fn send(&mut self, to: NodeId, message: Message) {
        if let Ok(to) = to.as_str().parse()
            && let Ok(payload) = serde_json::to_vec(&message)
        {
            let _ = self.agent.send_message(to, payload.into()).await;
        }
    }

    fn record(&mut self, outcomes: &[Outcome], tunnels: &BTreeMap<HostId, Tunnel>) {
        let members = self.agent.members();
        let alive: BTreeSet<&str> = members
            .iter()
            .filter(|member| member.state == MemberState::Alive)
            .map(|member| member.name.as_str())
            .collect();
        let has_leader = self.contact.has_session();
        let now = clock::instant();

        for &Outcome {
            peer,
            port,
            is_answered,
        } in outcomes
        {
            if is_answered {
                self.monitor.answered(peer, port);
                continue;
            }

            // A lost probe only points to a blocked port if the peer is running, so record how sure we are of that.
            let heard = tunnel_to(tunnels, peer).last_heard;
            let is_heard = heard.is_some_and(|at| now < at + SIGN_OF_LIFE);
            let evidence = if is_heard || alive.contains(peer.as_str()) {
                LinkEvidence::Answers
            } else if has_leader {
                LinkEvidence::Ready
            } else {
                LinkEvidence::None
            };
            self.monitor.lost(peer, port, evidence);
        }
    }

    /// `None` while this node has no address.
    fn blocked_ports(&self, assignment: &Assignment) -> Option<BlockedPorts> {
        let own = assignment
            .nodes
            .iter()
            .find(|node| node.id == assignment.node)?;
        let endpoints: BTreeMap<NodeId, Endpoint<'_>> = peers(assignment)
            .filter_map(|peer| Some((peer.id, endpoint(peer)?)))
            .collect();

        let mut tunnels = BTreeSet::new();
        let mut faults = BTreeSet::new();
        for (peer, port) in self.monitor.blocked() {
            // With the default period, the leader would have marked a failed peer as down by now.
            if assignment.has_long_heartbeat && self.monitor.is_silent(peer) {
                let fault = Fault::Silent {
                    tunnel_port: assignment.data_path_port,
                    gossip_port: self.node.gossip_port,
                };
                faults.insert((peer, fault));
            } else if port == Port::Tunnel {
                tunnels.insert(peer);
            } else if let Some(fault) = self.control_fault(assignment, peer, port) {
                faults.insert((peer, fault));
            }
        }

        let faults: Vec<_> = faults
            .into_iter()
            .filter_map(|(peer, fault)| Some((fault, *endpoints.get(&peer)?)))
            .collect();
        let findings = explain(endpoint(own)?, &faults);
        Some(BlockedPorts { findings, tunnels })
    }

    /// Adds the number of a control port, and the direction as far as it is known.
    fn control_fault(&self, assignment: &Assignment, peer: NodeId, port: Port) -> Option<Fault> {
        let gossip_port = self.node.gossip_port;
        let last_ping = self.pings.get(&peer);
        let is_pinging = last_ping.is_some_and(|at| clock::instant() < *at + PING_LIFETIME);

        match port {
            Port::Tunnel => None,
            Port::GossipUdp if is_pinging => {
                Some(Fault::Outbound(ControlPort::GossipUdp, gossip_port))
            }
            Port::GossipUdp => Some(Fault::Unanswered(ControlPort::GossipUdp, gossip_port)),
            Port::GossipTcp => Some(Fault::Outbound(ControlPort::GossipTcp, gossip_port)),
            Port::Manager => {
                let number = manager_addr(assignment, peer)?.port();
                Some(Fault::Outbound(ControlPort::Manager, number))
            }
        }
    }
}

/// A refused connection counts as a failure, because firewalls can reject as well as drop.
async fn connect(node: &LocalNode, peer: NodeId, port: Port, addr: Option<SocketAddr>) -> Outcome {
    // A port that the peer does not serve, such as a worker's manager port, is treated as responding. That clears any
    // losses from before a demotion.
    let mut is_answered = true;
    if let Some(addr) = addr {
        let target = node.addresses.target(addr);
        is_answered = matches!(timeout(3 * Pace::ROUND, target.connect()).await, Ok(Ok(_)));
    }

    Outcome {
        peer,
        port,
        is_answered,
    }
}

/// Losses are ignored without a session: this node may be marked as down, in which case peers ignore its
/// probes.
fn tunnel_outcomes(tunnels: &BTreeMap<HostId, Tunnel>, has_session: bool) -> Vec<Outcome> {
    let outcomes = tunnels.iter().filter_map(|(host, tunnel)| {
        Some(Outcome {
            peer: host.as_str().parse().ok()?,
            port: Port::Tunnel,
            is_answered: !(is_broken(tunnel) && has_session),
        })
    });
    outcomes.collect()
}

const fn is_broken(tunnel: &Tunnel) -> bool {
    matches!(tunnel.state, TunnelState::ReceiveOnly | TunnelState::Silent)
}

/// The other nodes, except those that are down, which the managers already report.
fn peers(assignment: &Assignment) -> impl Iterator<Item = &AssignedNode> {
    assignment
        .nodes
        .iter()
        .filter(|node| node.id != assignment.node && !node.down && node.addr.is_some())
}

fn manager_addr(assignment: &Assignment, node: NodeId) -> Option<SocketAddr> {
    let (_, addr) = assignment.managers.iter().find(|(id, _)| *id == node)?;
    Some(*addr)
}

fn tunnel_to(tunnels: &BTreeMap<HostId, Tunnel>, node: NodeId) -> Tunnel {
    let tunnel = tunnels.get(&HostId::from(node.as_str()));
    tunnel.copied().unwrap_or_default()
}

fn endpoint(node: &AssignedNode) -> Option<Endpoint<'_>> {
    let addr = node.addr?;
    Some(Endpoint {
        name: &node.hostname,
        addr,
    })
}
