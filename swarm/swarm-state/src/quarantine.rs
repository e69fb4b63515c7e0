//! The released addresses and networks that a node has to acknowledge before they are assigned
//! again.

use std::net::IpAddr;

use overlay_core::Vni;
use serde::{Deserialize, Serialize};

use crate::apply::{network_key, node_key};
use crate::{NetworkId, NodeId, State};

/// A released address in quarantine. It is not assigned again before the quarantine is over.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct QuarantinedAddress {
    /// The network.
    pub network: NetworkId,
    /// The address.
    pub addr: IpAddr,
    /// The sequence number of the release.
    pub release_seq: u64,
}

/// A network that a node has left, either because the network was removed or because the node no longer
/// has a task in it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct DetachedNetwork {
    /// The network.
    pub network: NetworkId,
    /// The network's VNIs if it was removed, since they will be reused.
    pub vnis: Vec<Vni>,
    /// The sequence number of the release.
    pub release_seq: u64,
}

/// The releases that a node has yet to acknowledge, as listed in its [`Assignment`](crate::Assignment).
#[derive(Default)]
pub(crate) struct PendingReleases {
    pub(crate) addresses: Vec<QuarantinedAddress>,
    pub(crate) networks: Vec<DetachedNetwork>,
    pub(crate) release_seq: Option<u64>,
}

impl PendingReleases {
    /// Collects the node's pending releases. There are none if the allocator is not waiting for this
    /// node.
    pub(crate) fn of_node(state: &State, node: NodeId) -> Self {
        let mut pending = Self::default();
        let Some(acked) = state.ipam.acked_seq(&node_key(node)) else {
            return pending;
        };
        let Some(known) = state.node(node) else {
            return pending;
        };

        let mut networks: Vec<NetworkId> = known.attachments.keys().copied().collect();
        for (network, detachment) in state.detached_networks.get(&node).into_iter().flatten() {
            if detachment.is_pending(acked, state.now.as_millis()) {
                networks.push(*network);
                pending.networks.push(DetachedNetwork {
                    network: *network,
                    vnis: detachment.vnis.clone(),
                    release_seq: detachment.release_seq,
                });
            }
        }

        // One entry more than the limit tells `truncate` where to cut.
        let limit = MAX_ENTRIES_PER_KIND + 1;
        for network in networks {
            for released in state.ipam.quarantined(&network_key(network), acked, limit) {
                pending.addresses.push(QuarantinedAddress {
                    network,
                    addr: released.addr,
                    release_seq: released.quarantine.release_seq,
                });
            }
        }

        pending
            .addresses
            .sort_by_key(|released| (released.release_seq, released.network, released.addr));
        pending
            .networks
            .sort_by_key(|detached| (detached.release_seq, detached.network));
        pending.truncate();
        pending
    }

    /// Keeps at most [`MAX_ENTRIES_PER_KIND`] entries of each kind, the oldest ones. Entries of one
    /// release stay together.
    fn truncate(&mut self) {
        let excess_address = self
            .addresses
            .get(MAX_ENTRIES_PER_KIND)
            .map(|released| released.release_seq);
        let excess_network = self
            .networks
            .get(MAX_ENTRIES_PER_KIND)
            .map(|detached| detached.release_seq);
        if let Some(end) = excess_address.into_iter().chain(excess_network).min() {
            self.addresses.retain(|released| released.release_seq < end);
            self.networks.retain(|detached| detached.release_seq < end);
        }

        // The node may acknowledge only the releases that it has been told about, so the sequence comes from
        // the truncated lists.
        let last_address = self.addresses.last().map(|released| released.release_seq);
        let last_network = self.networks.last().map(|detached| detached.release_seq);
        self.release_seq = last_address.max(last_network);
    }
}

/// An assignment has at most this many quarantined addresses, and as many detached networks.
const MAX_ENTRIES_PER_KIND: usize = 1024;
