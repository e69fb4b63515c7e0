//! Anti-entropy for tables, which repairs whatever gossip missed. Two nodes compare one hash per
//! network, then one per owner, and finally exchange the records of the owners that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::distribution::{MAX_STREAM_MESSAGE_LEN, has_tables};
use super::message::{self, NetworkDigest, OwnerDigest, RecordPacker};
use super::{OutgoingMessage, Tables};
use crate::config::ProtocolRule;
use crate::member_list::MemberList;
use crate::{NetworkId, NodeName};

impl Tables {
    /// Encodes a summary message with one hash for each network we have joined.
    pub(crate) fn summary(&self) -> Vec<u8> {
        self.summary_of(self.joined.iter())
    }

    /// Compares each network with a random node.
    pub(super) fn sync_with_random_peers(&mut self, members: &MemberList) {
        let mut networks_by_peer: BTreeMap<NodeName, BTreeSet<NetworkId>> = BTreeMap::new();
        for network in self.joined.clone() {
            // While this node has no attachment records, it leaves the comparison to nodes that
            // have some.
            if network.is_cluster() && self.store.hash(&network) == 0 {
                continue;
            }
            // Reuse a peer already chosen for another network if possible, which saves a datagram.
            let peers = match networks_by_peer
                .keys()
                .find(|peer| self.is_attached(peer, &network))
            {
                Some(peer) => vec![peer.clone()],
                None => self.random_subscribers(&network, members, 1),
            };

            for peer in peers {
                networks_by_peer
                    .entry(peer)
                    .or_default()
                    .insert(network.clone());
            }
        }

        for (peer, networks) in networks_by_peer {
            let summary = self.summary_of(networks.iter());
            self.send(peer, summary);
        }
    }

    /// Schedules a sync with a node that has just appeared in a network. Only a few random nodes do
    /// this, so that the newcomer is not swamped.
    pub(super) fn add_new_peer(
        &mut self,
        now: Instant,
        network: &NetworkId,
        peer: &NodeName,
        members: &MemberList,
    ) {
        let size = self.network_size(network, members);
        if self.rng.random_range(0..size.max(1)) >= SYNCS_WITH_NEW_PEER {
            return;
        }

        let peers = self.new_peers.entry(network.clone()).or_default();
        peers.insert(peer.clone());

        let due = now + self.settings.batch_delay;
        self.new_peers_due = Some(self.new_peers_due.map_or(due, |at| at.min(due)));
    }

    /// Syncs with a sample of the new peers. When we have just joined, every node is new to us, and
    /// they would all send the same records.
    pub(super) fn sync_with_new_peers(&mut self, members: &MemberList) {
        self.new_peers_due = None;

        let mut selected = BTreeSet::new();
        for peers in std::mem::take(&mut self.new_peers).into_values() {
            let usable = peers
                .into_iter()
                .filter(|peer| members.get(peer.as_str()).is_some_and(has_tables));
            selected.extend(usable.choose_multiple(&mut self.rng, JOIN_REQUESTS));
        }

        for peer in selected {
            let shared = self
                .joined
                .iter()
                .filter(|network| network.is_cluster() || self.is_attached(&peer, network));
            let summary = self.summary_of(shared);
            self.send(peer, summary);
        }
    }

    /// Asks some nodes of a network for the records that are missing here.
    pub(super) fn request_records(&mut self, network: &NetworkId, members: &MemberList) {
        for peer in self.random_subscribers(network, members, JOIN_REQUESTS) {
            let digest = [self.digest(network)];
            self.send(peer, message::emit_digest(&self.local_name, true, &digest));
        }
    }

    pub(super) fn on_summary(&mut self, from: &NodeName, hashes: &[(NetworkId, u64)]) {
        // Deduplicate, so that repeating a network in the request cannot inflate our reply.
        let hashes: BTreeMap<&NetworkId, u64> = hashes
            .iter()
            .map(|(network, hash)| (network, *hash))
            .collect();

        let mut digests = Vec::new();
        for (network, hash) in hashes {
            if self.joined.contains(network) && self.store.hash(network) != hash {
                digests.push(self.digest(network));
            }
        }

        if !digests.is_empty() && !self.breaks(ProtocolRule::SyncTables) {
            let request = message::emit_digest(&self.local_name, true, &digests);
            self.send(from.clone(), request);
        }
    }

    /// Sends the records that the peer is missing and, if it wants a reply, our own digests.
    pub(super) fn on_digest(
        &mut self,
        from: &NodeName,
        wants_reply: bool,
        networks: &[NetworkDigest],
        members: &MemberList,
    ) {
        // Deduplicate, so that repeating a network in the request cannot inflate our reply.
        let networks: BTreeMap<&NetworkId, &NetworkDigest> = networks
            .iter()
            .map(|digest| (&digest.network, digest))
            .collect();

        let mut packer = RecordPacker::new(&self.local_name, MAX_STREAM_MESSAGE_LEN);
        let mut replies = Vec::new();
        for (network, remote) in networks {
            if !self.joined.contains(network) {
                continue;
            }
            let differs = self.pack_differences(remote, members, &mut packer);
            if differs && wants_reply {
                replies.push(self.digest(network));
            }
        }

        for body in packer.finish() {
            self.send(from.clone(), body);
        }
        if !replies.is_empty() {
            let reply = message::emit_digest(&self.local_name, false, &replies);
            self.send(from.clone(), reply);
        }
    }

    /// Packs the records of the owners whose hash is different on the other node. Returns whether the
    /// two nodes differ in this network.
    fn pack_differences(
        &self,
        remote: &NetworkDigest,
        members: &MemberList,
        packer: &mut RecordPacker<'_>,
    ) -> bool {
        let network = &remote.network;
        let remote_owners: BTreeMap<&NodeName, &OwnerDigest> = remote
            .owners
            .iter()
            .map(|owner| (&owner.name, owner))
            .collect();

        let mut differs = false;
        for (owner, local) in self.store.owners(network) {
            let (remote_generation, remote_hash) = remote_owners
                .get(owner)
                .map_or((0, 0), |remote| (remote.generation, remote.hash));
            if remote_hash == local.hash {
                continue;
            }
            differs = true;

            // Skip removed members. Otherwise nodes would keep restoring each other's copies of
            // their records, and those would never expire.
            let is_removed = *owner != self.local_name && members.get(owner.as_str()).is_none();
            let generation = self.generation_of(owner);
            if remote_generation > generation || is_removed {
                continue;
            }

            // The hash does not say which record differs, so send all of the current generation and
            // let the receiver keep the newer ones.
            for (key, record) in &local.records {
                if record.generation == generation {
                    packer.push(network, owner, key, record);
                }
            }
        }

        // The loop above sees only owners that we know. If the peer has others, it needs our digest
        // to send them.
        let lacks_owners = remote_owners
            .values()
            .any(|remote| remote.hash != 0 && self.store.owner(network, &remote.name).is_none());
        differs || lacks_owners
    }

    pub(super) fn send(&mut self, to: NodeName, body: impl Into<Bytes>) {
        let body = body.into();
        self.outgoing.push_back(OutgoingMessage { to, body });
    }

    fn is_attached(&self, node: &NodeName, network: &NetworkId) -> bool {
        self.attached
            .get(network)
            .is_some_and(|nodes| nodes.contains(node))
    }

    fn summary_of<'a>(&self, networks: impl Iterator<Item = &'a NetworkId>) -> Vec<u8> {
        message::emit_summary(
            &self.local_name,
            networks.map(|network| (network, self.store.hash(network))),
        )
    }

    fn digest(&self, network: &NetworkId) -> NetworkDigest {
        let owners = self
            .store
            .owners(network)
            .map(|(owner, records)| OwnerDigest {
                name: owner.clone(),
                generation: self.generation_of(owner),
                hash: records.hash,
            });
        NetworkDigest {
            network: network.clone(),
            owners: owners.collect(),
        }
    }
}

/// Average number of nodes that compare with a new one.
const SYNCS_WITH_NEW_PEER: usize = 4;
/// Number of nodes that a node asks for records when it joins a network.
const JOIN_REQUESTS: usize = 3;
