//! Tracks which nodes have acknowledged a release, to decide when an address, subnet or VNI can be
//! reused.
//!
//! ```text
//!   release n ─▶ Assignment::{quarantined, detached_networks, release_seq} ─▶ worker: its tables contain none of them
//!       │                                                                        │
//!       └─▶ nodes that never had it: acknowledged here                           └─▶ AckAddresses ─▶ free again
//! ```
//!
//! Without all acknowledgements, a resource becomes free when its
//! [quarantine](overlay_ipam::QuarantineTimes) expires.

use std::collections::BTreeMap;

use overlay_core::Vni;
use overlay_ipam::{Command as IpamCommand, OwnerKey, QuarantineClock};

use super::address::{network_key, node_key};
use crate::state::Detachment;
use crate::table::Key;
use crate::{NetworkId, NodeId, Operation, ReplyValue, State};

impl State {
    /// Picks the acknowledgements worth committing in an [`Operation::AckAddresses`]. The result is
    /// empty unless, taken together, they free something.
    ///
    /// The leader commits a result at most once per second, so the log grows slowly, and only while
    /// something is in quarantine.
    pub fn acks_to_commit(&self, sent: &BTreeMap<NodeId, u64>) -> BTreeMap<NodeId, u64> {
        let Some(first_quarantined) = self.ipam.first_quarantined_seq_of_all() else {
            return BTreeMap::new();
        };

        // The leader asks ten times a second, and the loop below examines every network of every node.
        let has_news = sent
            .iter()
            .any(|(node, sent)| *sent > self.ipam.acked_seq(&node_key(*node)).unwrap_or(0));
        if !has_news {
            return BTreeMap::new();
        }

        let mut useful = BTreeMap::new();
        for node in self.ready_nodes() {
            let acked = self.ipam.acked_seq(&node_key(node)).unwrap_or(0);

            // A node cannot acknowledge a release that has not happened.
            let sent = sent
                .get(&node)
                .copied()
                .unwrap_or(0)
                .min(self.ipam.release_seq());

            // Nothing becomes free without this node, so the entry would be useless.
            if self.effective_ack(node, acked.max(sent)) < first_quarantined {
                return BTreeMap::new();
            }

            if sent > acked {
                useful.insert(node, sent);
            }
        }

        useful
    }

    pub(super) fn ack_addresses(&mut self, acks: &BTreeMap<NodeId, u64>) -> ReplyValue {
        for (node, release_seq) in acks {
            self.ack(node_key(*node), *release_seq);
        }
        ReplyValue::Done
    }

    /// Updates, after a command, the set of nodes whose acknowledgements the allocator needs, and
    /// acknowledges releases for nodes that are not affected by them.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "few operations change the set of ready nodes"
    )]
    pub(super) fn update_release_acks(&mut self, operation: &Operation, release_seq_before: u64) {
        let acks_changed = match operation {
            Operation::InitCluster { .. }
            | Operation::RegisterNode { .. }
            | Operation::SetNodeStatus { .. }
            | Operation::RemoveNode { .. } => self.update_ack_nodes(),
            Operation::Tick {} => {
                self.drop_finished_detachments();
                true
            }
            Operation::AckAddresses { .. } => {
                self.update_ack_nodes();
                self.drop_finished_detachments();
                true
            }
            _ => false,
        };

        if acks_changed || self.ipam.release_seq() != release_seq_before {
            self.ack_for_unaffected_nodes();
        }
    }

    /// Lets expired quarantines end.
    pub(super) fn tick(&mut self) -> ReplyValue {
        self.apply_to_ipam(&IpamCommand::Tick);
        ReplyValue::Done
    }

    /// Forgets a detachment because the node has rejoined the network.
    pub(super) fn cancel_detachment(&mut self, node: NodeId, network: NetworkId) {
        let Some(detached) = self.detached_networks.get_mut(&node) else {
            return;
        };

        detached.remove(&network);
        if detached.is_empty() {
            self.detached_networks.remove(&node);
        }
    }

    /// Records that the most recent release detached the node from the network.
    pub(super) fn record_detachment(&mut self, node: NodeId, network: NetworkId, vnis: &[Vni]) {
        let detachment = Detachment {
            release_seq: self.ipam.release_seq(),
            free_at_ms: self.subnet_quarantine_end_ms(),
            vnis: vnis.to_vec(),
        };
        self.detached_networks
            .entry(node)
            .or_default()
            .insert(network, detachment);
    }

    /// Records the removal of a network for all nodes that can still use it.
    pub(super) fn detach_network_from_all(&mut self, network: NetworkId, vnis: &[Vni]) {
        let attached = self.nodes.find(&Key::Network(network));
        let mut nodes: Vec<NodeId> = attached.map(|node| node.id).collect();

        // A node that has left the network and has not acknowledged it can still use the VNIs.
        for (node, detached) in &self.detached_networks {
            if detached.contains_key(&network) {
                nodes.push(*node);
            }
        }

        for node in nodes {
            self.record_detachment(node, network, vnis);
        }
    }

    /// The time at which the quarantine of a subnet or VNI ends if it is released now.
    pub(super) fn subnet_quarantine_end_ms(&self) -> u64 {
        let duration_ms = self.ipam.config().quarantine.subnet_ms;
        self.quarantine_clock().now_ms.saturating_add(duration_ms)
    }

    /// The allocator's clock, advanced to the state's time. Left alone, it only moves when the
    /// allocator gets a command.
    pub(super) fn quarantine_clock(&self) -> QuarantineClock {
        let clock = self.ipam.quarantine_clock();
        QuarantineClock {
            now_ms: clock.now_ms.max(self.now.as_millis()),
            ..clock
        }
    }

    /// Tells the allocator which nodes are ready: it needs their acknowledgements. Returns whether
    /// the set has changed.
    fn update_ack_nodes(&mut self) -> bool {
        let ready_nodes: Vec<OwnerKey> = self.ready_nodes().map(node_key).collect();
        let has_new_node = ready_nodes
            .iter()
            .any(|node| self.ipam.acked_seq(node).is_none());
        if !has_new_node && ready_nodes.len() == self.ipam.nodes().count() {
            return false;
        }

        self.apply_to_ipam(&IpamCommand::SetNodes { nodes: ready_nodes });
        true
    }

    /// Acknowledges releases for nodes that have never used what was released. Has no effect while
    /// one node blocks all releases.
    fn ack_for_unaffected_nodes(&mut self) {
        let all_acknowledged = self.ipam.quarantine_clock().acked_seq == self.ipam.release_seq();
        if all_acknowledged {
            return;
        }

        // Check the last blocking node first, so that most releases need no scan of all nodes.
        if self
            .blocking_node
            .is_some_and(|node| self.blocks_releases(node))
        {
            return;
        }

        let blocking_node = self.ready_nodes().find(|node| self.blocks_releases(*node));
        self.blocking_node = blocking_node;
        if self.blocking_node.is_some() {
            return;
        }

        let ready_nodes: Vec<NodeId> = self.ready_nodes().collect();
        for node in ready_nodes {
            let key = node_key(node);
            let acked = self.ipam.acked_seq(&key).unwrap_or(0);
            let effective = self.effective_ack(node, acked);
            if effective > acked {
                self.ack(key, effective);
            }
        }

        self.drop_finished_detachments();
    }

    /// Whether nothing can be freed before this node has acknowledged more.
    fn blocks_releases(&self, node: NodeId) -> bool {
        let Some(acked) = self.ipam.acked_seq(&node_key(node)) else {
            return false;
        };
        self.effective_ack(node, acked) <= self.ipam.quarantine_clock().acked_seq
    }

    /// Deletes detachments that are acknowledged or whose quarantine is over.
    fn drop_finished_detachments(&mut self) {
        let now_ms = self.quarantine_clock().now_ms;
        self.detached_networks.retain(|node, networks| {
            let acked = self.ipam.acked_seq(&node_key(*node)).unwrap_or(0);
            networks.retain(|_, detachment| detachment.is_pending(acked, now_ms));
            !networks.is_empty()
        });
    }

    /// The release sequence that a node has acknowledged in effect: `acked`, plus any later releases
    /// that do not concern it.
    fn effective_ack(&self, node: NodeId, acked: u64) -> u64 {
        let now_ms = self.quarantine_clock().now_ms;
        let detached = self
            .detached_networks
            .get(&node)
            .into_iter()
            .flatten()
            .filter(|(_, detachment)| detachment.is_pending(acked, now_ms));

        // The node's tables can only hold addresses from its current networks, and from those that it
        // has left without acknowledging it yet.
        let attached = self
            .nodes
            .get(&node)
            .into_iter()
            .flat_map(|node| node.attachments.keys());
        let networks = attached.chain(detached.clone().map(|(network, _)| network));
        let address_releases = networks.filter_map(|network| {
            self.ipam
                .first_quarantined_seq(&network_key(*network), acked)
        });
        let network_releases = detached.map(|(_, detachment)| detachment.release_seq);

        match address_releases.chain(network_releases).min() {
            Some(first_unacknowledged) => first_unacknowledged.saturating_sub(1),
            None => self.ipam.release_seq(),
        }
    }

    fn ready_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes
            .values()
            .filter(|node| node.may_be_running())
            .map(|node| node.id)
    }

    fn ack(&mut self, node: OwnerKey, release_seq: u64) {
        self.apply_to_ipam(&IpamCommand::Ack { node, release_seq });
    }
}
