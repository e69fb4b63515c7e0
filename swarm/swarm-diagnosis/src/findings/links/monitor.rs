//! Selects the peers to probe in each round, and decides which of their ports are blocked.
//!
//! It counts rounds instead of time, so that a pause of this process is not mistaken for an outage.

use std::collections::{BTreeMap, BTreeSet};

use swarm_state::NodeId;

/// A port that nodes use among each other.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Port {
    Tunnel,
    GossipUdp,
    GossipTcp,
    Manager,
}

/// The reason to believe that a peer's daemon is running even though it missed a probe.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LinkEvidence {
    /// The peer responds on another port, or to other nodes.
    Answers,
    /// The leader has not marked the peer as down. This is weaker, because it also holds for a daemon that
    /// is restarting or, with a long heartbeat period, has failed.
    Ready,
    /// There is no evidence, because this node has no leader to ask.
    None,
}

/// The results of the probes of one node.
#[derive(Debug, Default)]
pub(crate) struct LinkMonitor {
    round: u64,
    /// How many peers still have to be probed before the rounds may pause.
    owed: usize,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The last round in which it was selected.
    probed: u64,
    /// Only the ports whose last probe was lost.
    losses: BTreeMap<Port, Losses>,
    /// Whether its last lost probe had [`LinkEvidence::Answers`].
    answers_elsewhere: bool,
}

/// The lost probes since the last answer, by their [`LinkEvidence`].
#[derive(Clone, Copy, Debug, Default)]
struct Losses {
    while_answering: u8,
    while_ready: u8,
}

impl LinkMonitor {
    /// Starts a round, given the peers that are not down, and returns the ones to probe. Their number is
    /// bounded regardless of the size of the swarm.
    pub(crate) fn start_round(&mut self, peers: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.round += 1;
        self.peers.retain(|id, _| peers.contains(id));
        for id in peers {
            self.peers.entry(*id).or_default();
        }

        // Peers that have missed probes skip the queue, so that findings appear and clear quickly.
        let mut selected = self.select(MAX_IN_DOUBT, Peer::is_in_doubt);
        selected.extend(self.select(MAX_BLOCKED, |peer| !peer.losses.is_empty()));

        // Faults rarely affect just one peer, so probe more of them after a loss.
        let in_turn = if selected.is_empty() {
            IN_TURN
        } else {
            IN_TURN_AFTER_LOSS
        };
        let due = self.round.saturating_sub(ROUNDS_BETWEEN_PROBES);
        selected.extend(self.select(in_turn, |peer| peer.probed <= due));
        self.owed = self.owed.min(peers.len()).saturating_sub(selected.len());
        selected
    }

    /// Records a response. A port that the peer no longer serves is treated as responding.
    pub(crate) fn answered(&mut self, peer: NodeId, port: Port) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.losses.remove(&port);
        }
    }

    pub(crate) fn lost(&mut self, peer: NodeId, port: Port, evidence: LinkEvidence) {
        let Some(peer) = self.peers.get_mut(&peer) else {
            return;
        };

        peer.answers_elsewhere = evidence == LinkEvidence::Answers;

        let losses = peer.losses.entry(port).or_default();
        match evidence {
            LinkEvidence::Answers => {
                losses.while_answering = losses.while_answering.saturating_add(1)
            }
            LinkEvidence::Ready => losses.while_ready = losses.while_ready.saturating_add(1),
            // The peer may simply be down, so the losses so far prove nothing.
            LinkEvidence::None => *losses = Losses::default(),
        }
    }

    /// Whether to start a round now: after a loss, or until `wanted` more peers have had their turn.
    pub(crate) fn needs_round(&mut self, wanted: usize) -> bool {
        self.owed = self.owed.max(wanted.min(MAX_OWED));
        self.owed > 0 || self.peers.values().any(|peer| !peer.losses.is_empty())
    }

    pub(crate) fn blocked(&self) -> impl Iterator<Item = (NodeId, Port)> {
        self.peers.iter().flat_map(|(id, peer)| {
            let blocked = peer
                .losses
                .iter()
                .filter(|(_, losses)| losses.prove_block());
            blocked.map(|(port, _)| (*id, *port))
        })
    }

    /// Whether a peer's daemon responds neither to this node nor to the gossip of others. TCP is ignored
    /// because the kernel accepts connections even if the daemon hangs.
    pub(crate) fn is_silent(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| {
            !peer.answers_elsewhere
                && peer.losses.contains_key(&Port::Tunnel)
                && peer.losses.contains_key(&Port::GossipUdp)
        })
    }

    /// Selects up to `count` peers, starting with those that have waited longest.
    fn select(&mut self, count: usize, is_wanted: impl Fn(&Peer) -> bool) -> Vec<NodeId> {
        let round = self.round;
        let mut wanted: Vec<_> = self
            .peers
            .iter_mut()
            .filter(|(_, peer)| peer.probed < round && is_wanted(peer))
            .collect();
        wanted.sort_by_key(|(_, peer)| peer.probed);

        let mut selected = Vec::new();
        for (id, peer) in wanted.into_iter().take(count) {
            peer.probed = round;
            selected.push(*id);
        }
        selected
    }
}

impl Peer {
    fn is_in_doubt(&self) -> bool {
        self.losses.values().any(|losses| !losses.prove_block())
    }
}

impl Losses {
    const fn prove_block(self) -> bool {
        self.while_answering >= LOSSES_WHILE_ANSWERING || self.while_ready >= LOSSES_WHILE_READY
    }
}

/// Must exceed the two rounds for which a daemon still looks alive after it has exited.
const LOSSES_WHILE_ANSWERING: u8 = 4;
/// More than the 15 s after which the leader marks a silent daemon as down.
const LOSSES_WHILE_READY: u8 = 9;

/// The number of responsive peers probed per round, which keeps the cost independent of the swarm's size. Including the
/// rounds that confirm a block, a finding takes at most 13 rounds for up to 19 nodes. In larger swarms that holds only for a
/// node that is cut off from many others, because one of them probes it soon.
const IN_TURN: usize = 2;
const IN_TURN_AFTER_LOSS: usize = 12;
const MAX_OWED: usize = 18;
const MAX_IN_DOUBT: usize = 16;
const MAX_BLOCKED: usize = 16;
/// The minimum interval between probes of a responsive peer.
const ROUNDS_BETWEEN_PROBES: u64 = 2;
