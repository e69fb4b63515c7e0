//! Comparison of tables with another node: first one hash per network, then one per owner, then the
//! records that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use rand::Rng;

use super::distribution::MAX_STREAM_MESSAGE_LEN;
use super::message::{self, NetworkDigest, OwnerDigest, RecordPacker};
use super::{OutgoingMessage, Tables};
use crate::config::ProtocolRule;
use crate::member_list::MemberList;
use crate::{NetworkId, NodeName};

impl Tables {
    /// One hash for each network of this node, as a message.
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
            for peer in self.random_subscribers(&network, members, 1) {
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

    /// Plans a comparison with a node that has appeared. In a large cluster, only some nodes do
    /// that.
    pub(super) fn add_new_peer(&mut self, now: Instant, peer: &NodeName, members: &MemberList) {
        let up = u32::try_from(members.up()).unwrap_or(u32::MAX);
        if self.rng.random_range(0..up.max(1)) < SYNCS_WITH_NEW_PEER {
            self.new_peers.insert(peer.clone());
            let due = now + self.settings.batch_delay;
            self.new_peers_due = Some(self.new_peers_due.map_or(due, |at| at.min(due)));
        }
    }

    pub(super) fn sync_with_new_peers(&mut self, members: &MemberList) {
        self.new_peers_due = None;
        for peer in std::mem::take(&mut self.new_peers) {
            let entry = members.get(peer.as_str());
            let is_ready = entry.is_some_and(|entry| {
                entry.member.versions.has_extensions() && entry.member.state.is_up()
            });
            if !is_ready {
                continue;
            }
            let shared = self.joined.iter().filter(|network| {
                network.is_cluster()
                    || self
                        .attached
                        .get(*network)
                        .is_some_and(|nodes| nodes.contains(&peer))
            });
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
        let hashes: BTreeMap<_, _> = hashes
            .iter()
            .map(|(network, hash)| (network, hash))
            .collect(); // each network once
        let different = hashes.iter().filter(|(network, hash)| {
            self.joined.contains(**network) && self.store.hash(network) != ***hash
        });
        let digests: Vec<NetworkDigest> =
            different.map(|(network, _)| self.digest(network)).collect();
        if !digests.is_empty() && !self.breaks(ProtocolRule::SyncTables) {
            self.send(
                from.clone(),
                message::emit_digest(&self.local_name, true, &digests),
            );
        }
    }

    /// Sends the records that the other node does not have and, if it wants a reply, digests of
    /// this node's. Not those of members that this node has removed: otherwise nodes would give
    /// them back to each other for ever.
    pub(super) fn on_digest(
        &mut self,
        from: &NodeName,
        wants_reply: bool,
        networks: &[NetworkDigest],
        members: &MemberList,
    ) {
        let local_name = self.local_name.clone();
        let mut packer = RecordPacker::new(&local_name, MAX_STREAM_MESSAGE_LEN);
        let mut replies = Vec::new();
        let networks: BTreeMap<_, _> = networks
            .iter()
            .map(|digest| (&digest.network, digest))
            .collect(); // each one once
        for remote in networks
            .into_values()
            .filter(|digest| self.joined.contains(&digest.network))
        {
            let network = &remote.network;
            let remote_owners: BTreeMap<&NodeName, &OwnerDigest> = remote
                .owners
                .iter()
                .map(|owner| (&owner.name, owner))
                .collect();
            let mut differs = false;
            for (owner, records) in self.store.owners(network) {
                let generation = self.generation_of(owner);
                let (remote_generation, remote_hash) = remote_owners
                    .get(owner)
                    .map_or((0, 0), |remote| (remote.generation, remote.hash));
                if remote_hash == records.hash {
                    continue;
                }
                differs = true;
                let is_removed = *owner != local_name && members.get(owner.as_str()).is_none();
                if remote_generation > generation || is_removed {
                    continue;
                }
                let current = records
                    .records
                    .iter()
                    .filter(|(_, record)| record.generation == generation);
                current.for_each(|(key, record)| packer.push(network, owner, key, record));
            }
            differs |= remote_owners.values().any(|remote| {
                remote.hash != 0 && self.store.owner(network, &remote.name).is_none()
            });
            if differs && wants_reply {
                replies.push(self.digest(network));
            }
        }
        let messages = packer.finish().into_iter();
        self.outgoing.extend(messages.map(|body| OutgoingMessage {
            to: from.clone(),
            body,
        }));
        if !replies.is_empty() {
            self.send(
                from.clone(),
                message::emit_digest(&local_name, false, &replies),
            );
        }
    }

    fn send(&mut self, to: NodeName, body: Vec<u8>) {
        self.outgoing.push_back(OutgoingMessage {
            to,
            body: body.into(),
        });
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
const SYNCS_WITH_NEW_PEER: u32 = 4;
/// Number of nodes that a node asks for records when it joins a network.
const JOIN_REQUESTS: usize = 3;
