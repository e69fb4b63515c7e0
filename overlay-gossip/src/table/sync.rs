//! Anti-entropy for tables, which repairs whatever gossip missed. Two nodes compare one hash per
//! network, then one per owner, and finally exchange the records that differ.
//!
//! A write that is still on its way is enough to make an owner's hashes differ. So unless the owner
//! has very few records, the nodes take turns splitting the [`Bucket`]s that differ until these are
//! small. That takes one more message for every sixteenfold of records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::bucket::{Bucket, group};
use super::distribution::{MAX_STREAM_MESSAGE_LEN, RECORD_OVERHEAD, has_tables};
use super::message::{self, BucketDigest, NetworkDigest, OwnerDigest, RecordPacker};
use super::store::{StoredRecord, TableKey, record_hash};
use super::{OutgoingMessage, Phase, Tables};
use crate::config::ProtocolRule;
use crate::member_list::MemberList;
use crate::{NetworkId, NodeName};

/// The answer to a digest, while it is being put together.
struct Answer<'a> {
    records: RecordPacker<'a>,
    /// How many buckets have been split.
    splits: usize,
    /// The estimated length of the records.
    len: usize,
}

impl Answer<'_> {
    /// Adds a record unless the answer is full. The next sync finds what was left out.
    fn push(
        &mut self,
        network: &NetworkId,
        owner: &NodeName,
        key: &TableKey,
        record: &StoredRecord,
    ) {
        if self.len < MAX_ANSWER_LEN {
            self.len += key.table.len() + key.key.len() + record.value.len() + RECORD_FIELDS_LEN;
            self.records.push(network, owner, key, record);
        }
    }
}

impl Tables {
    /// Encodes a summary message with one hash for each network we have joined.
    pub(crate) fn summary(&self) -> Vec<u8> {
        self.summary_of(self.joined.iter())
    }

    /// Notes the end of a sync interval, and returns whether to sync in it.
    ///
    /// A node that has missed a change stays slow, but all nodes that have received it speed up and soon find that one.
    pub(super) fn count_interval(&mut self, members: &MemberList) -> bool {
        if self.is_full() {
            self.full_intervals += 1;
            return !self.is_sync_paused();
        }
        self.full_intervals = 0;

        let hash = self
            .joined
            .iter()
            .map(|network| self.store.hash(network))
            .fold(members.digest(), u64::wrapping_add);
        if std::mem::replace(&mut self.last_hash, hash) != hash {
            self.quiet_intervals = 0;
        }

        // While members keep joining, the hashes differ anyway, and each comparison lists all owners.
        let has_grown = std::mem::replace(&mut self.last_size, members.len()) < members.len();
        if has_grown && self.skipped_intervals < (members.len() / MEMBERS_PER_SKIP).min(MAX_SKIPS) {
            self.skipped_intervals += 1;
            return false;
        }
        self.skipped_intervals = 0;

        self.quiet_intervals += 1;
        self.quiet_intervals < IDLE_INTERVALS || self.quiet_intervals.is_multiple_of(IDLE_INTERVALS)
    }

    /// Each comparison makes the peer send the records that we have refused, so full tables are compared only as often
    /// as idle ones.
    fn is_sync_paused(&self) -> bool {
        self.is_full() && !self.full_intervals.is_multiple_of(IDLE_INTERVALS)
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
            selected.extend(usable.sample(&mut self.rng, JOIN_REQUESTS));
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
            let digest = [(network.clone(), self.digest(network))].into();
            self.send(peer, message::emit_digest(&self.local_name, true, &digest));
        }
    }

    pub(super) fn on_summary(&mut self, from: &NodeName, hashes: &[(NetworkId, u64)]) {
        if self.is_sync_paused() {
            return;
        }

        // Deduplicate, so that repeating a network in the request cannot inflate our reply.
        let hashes: BTreeMap<&NetworkId, u64> = hashes
            .iter()
            .map(|(network, hash)| (network, *hash))
            .collect();

        let mut digests = BTreeMap::new();
        let mut owners = 0;
        for (network, hash) in hashes {
            if !self.joined.contains(network) || self.store.hash(network) == hash {
                continue;
            }

            let digest = self.digest(network);
            owners += digest.owners.len();
            digests.insert(network.clone(), digest);

            // The peer would refuse a digest that is too large. The other networks follow in a later sync.
            if owners >= MAX_DIGEST_OWNERS {
                break;
            }
        }

        if !digests.is_empty() && !self.breaks(ProtocolRule::SyncTables) {
            self.quiet_intervals = 0;
            let request = message::emit_digest(&self.local_name, true, &digests);
            self.send(from.clone(), request);
        }
    }

    /// Sends the records that the peer may be missing, and our digests of what still has to be compared.
    pub(super) fn on_digest(
        &mut self,
        from: &NodeName,
        is_complete: bool,
        networks: BTreeMap<NetworkId, NetworkDigest>,
        members: &MemberList,
    ) {
        let mut owners = self.owners_to_compare(is_complete, networks);
        let first = self.answer_offset % owners.len().max(1);
        owners.rotate_left(first);

        let mut answer = Answer {
            records: RecordPacker::new(&self.local_name, MAX_STREAM_MESSAGE_LEN),
            splits: 0,
            len: 0,
        };
        let mut replies: BTreeMap<NetworkId, NetworkDigest> = BTreeMap::new();

        for (network, owner, remote) in owners {
            let reply = self.compare_owner(&network, &owner, &remote, members, &mut answer);
            if !reply.buckets.is_empty() {
                replies
                    .entry(network)
                    .or_default()
                    .owners
                    .insert(owner, reply);
            }
        }

        // Start elsewhere next time. Otherwise records that the peer keeps refusing would hold up those behind them.
        if answer.len >= MAX_ANSWER_LEN {
            self.answer_offset = self.rng.random_range(0..usize::MAX);
        }

        for body in answer.records.finish() {
            self.send(from.clone(), body);
        }
        if !replies.is_empty() {
            let reply = message::emit_digest(&self.local_name, false, &replies);
            self.send(from.clone(), reply);
        }
    }

    /// The peer's digest of each owner in our networks.
    fn owners_to_compare(
        &self,
        is_complete: bool,
        networks: BTreeMap<NetworkId, NetworkDigest>,
    ) -> Vec<(NetworkId, NodeName, OwnerDigest)> {
        let mut owners = Vec::new();
        for (network, mut digest) in networks {
            if !self.joined.contains(&network) {
                continue;
            }
            if is_complete {
                for owner in self.store.owner_names(&network) {
                    digest
                        .owners
                        .entry(owner)
                        .or_insert_with(|| root_digest(0, BucketDigest::default()));
                }
            }

            for (owner, remote) in digest.owners {
                owners.push((network.clone(), owner, remote));
            }
        }
        owners
    }

    /// Either splits each bucket that differs, or packs its records and lets the peer keep the newer ones.
    /// Returns the buckets that the peer should compare next.
    fn compare_owner(
        &self,
        network: &NetworkId,
        owner: &NodeName,
        remote: &OwnerDigest,
        members: &MemberList,
        answer: &mut Answer<'_>,
    ) -> OwnerDigest {
        let generation = self.generation_of(owner);
        let mut reply = OwnerDigest {
            generation,
            buckets: BTreeMap::new(),
        };

        // Most owners do not differ, which the running hash shows without visiting their records.
        let hash = self
            .store
            .owner(network, owner)
            .map_or(0, |local| local.hash);
        if remote
            .buckets
            .get(&Bucket::ROOT)
            .is_some_and(|root| root.hash == hash)
        {
            return reply;
        }

        // Send nothing of removed members. Otherwise nodes would keep restoring each other's copies of
        // their records, and those would never expire.
        let is_removed = *owner != self.local_name && members.get(owner.as_str()).is_none();
        let may_send = !is_removed && remote.generation <= generation;

        let groups = group(
            self.store.records(network, owner),
            remote.buckets.keys().copied(),
        );
        for ((bucket, records), theirs) in groups.into_iter().zip(remote.buckets.values()) {
            let mut ours = bucket_digest(&records);
            if ours.hash == theirs.hash {
                continue;
            }

            let len: usize = records
                .iter()
                .map(|(_, record)| record.value.len() + RECORD_OVERHEAD)
                .sum();
            let is_small = len <= MAX_BUCKET_LEN || ours.records.max(theirs.records) == 1;
            let may_share_records = remote.generation == generation && theirs.hash != 0;
            let can_split = bucket.has_children() && answer.splits < MAX_SPLITS;
            if !is_small && may_share_records && can_split {
                answer.splits += 1;
                for (child, records) in group(records, bucket.children()) {
                    reply.buckets.insert(child, bucket_digest(&records));
                }
                continue;
            }

            // A peer without live records has nothing that a long list of tombstones could withdraw.
            let with_tombstones = is_small || theirs.hash != 0;
            for (key, record) in records {
                let is_useful = with_tombstones || record.phase != Phase::Gone;
                if may_send && is_useful && record.generation == generation {
                    answer.push(network, owner, key, record);
                }
            }

            if theirs.wants_reply && theirs.records > 0 {
                ours.wants_reply = false;
                reply.buckets.insert(bucket, ours);
            }
        }
        reply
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
        let mut owners = BTreeMap::new();
        for (owner, local) in self.store.owners(network) {
            let root = BucketDigest {
                wants_reply: true,
                records: local.records.len() as u64,
                hash: local.hash,
            };
            owners.insert(owner.clone(), root_digest(self.generation_of(owner), root));
        }
        NetworkDigest { owners }
    }
}

fn root_digest(generation: u64, root: BucketDigest) -> OwnerDigest {
    OwnerDigest {
        generation,
        buckets: [(Bucket::ROOT, root)].into(),
    }
}

fn bucket_digest(records: &[(&TableKey, &StoredRecord)]) -> BucketDigest {
    BucketDigest {
        wants_reply: true,
        records: records.len() as u64,
        hash: records
            .iter()
            .map(|(key, record)| record_hash(key, record))
            .fold(0, u64::wrapping_add),
    }
}

/// After this many sync intervals without a change, a node syncs only once in as many.
const IDLE_INTERVALS: u64 = 15;
/// While the cluster grows, a node skips one sync interval for this many members.
const MEMBERS_PER_SKIP: usize = 25;
const MAX_SKIPS: usize = 4;
/// Up to this many bytes, sending a bucket costs about as much as splitting it.
const MAX_BUCKET_LEN: usize = 512;
/// Keeps a reply at about 1 MiB. Any further buckets that differ are sent whole.
const MAX_SPLITS: usize = 4096;
/// A digest of a few bytes can ask for all records. This is enough for about 50,000 small ones.
const MAX_ANSWER_LEN: usize = 3 << 20;
/// The length of a record's version, phase and length fields.
const RECORD_FIELDS_LEN: usize = 16;
/// No further network is added to a digest with this many owners.
const MAX_DIGEST_OWNERS: usize = 8192;
/// Average number of nodes that compare with a new one.
const SYNCS_WITH_NEW_PEER: usize = 4;
/// Number of nodes that a node asks for records when it joins a network.
const JOIN_REQUESTS: usize = 3;
