//! Pushes changed records to other nodes, promptly at first and then in a few more gossip rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use rand::seq::SliceRandom;

use super::message::RecordPacker;
use super::{TableKey, Tables};
use crate::member_list::{Entry, MemberList, log_scale};
use crate::pacer::{MAX_DIRECT_RECEIVERS, Pacer, round_interval};
use crate::{NetworkId, NodeName};

/// The records waiting to be sent. Only their ids are queued, so each round sends the latest
/// version.
#[derive(Debug, Default)]
pub(super) struct DistributionQueue {
    /// Ordered by the number of times that each record was sent.
    order: BTreeSet<(u32, RecordId)>,
    transmits: BTreeMap<RecordId, u32>,
    /// The memory that the entries take.
    bytes: usize,
    due: Option<Instant>,
    pacer: Pacer,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct RecordId {
    pub(super) network: NetworkId,
    pub(super) owner: NodeName,
    pub(super) key: TableKey,
}

impl RecordId {
    /// The memory of an entry in the queue, which keeps the names alive even if the record is removed.
    fn bytes(&self) -> usize {
        let names = self.owner.as_str().len() + self.key.table.len() + self.key.key.len();
        ENTRY_BYTES + names
    }
}

impl DistributionQueue {
    /// Whether only the application's own writes may still be added.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= MAX_QUEUE_BYTES
    }

    /// Time at which records must be sent.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.map(|due| self.pacer.allowed(due))
    }

    /// Queues a new version of a record, treating it as already sent `transmits` times.
    pub(super) fn add(&mut self, id: RecordId, transmits: u32, due: Instant) {
        self.remove(&id);
        self.insert(id, transmits);
        self.set_due(due);
    }

    fn insert(&mut self, id: RecordId, transmits: u32) {
        self.bytes += id.bytes();
        self.order.insert((transmits, id.clone()));
        self.transmits.insert(id, transmits);
    }

    fn remove(&mut self, id: &RecordId) {
        if let Some(transmits) = self.transmits.remove(id) {
            self.bytes -= id.bytes();
            self.order.remove(&(transmits, id.clone()));
        }
    }

    fn set_due(&mut self, at: Instant) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

impl Tables {
    /// Sends the least sent records, up to [`MAX_LEN_PER_ROUND`], to nodes of their networks.
    pub(super) fn distribute(&mut self, now: Instant, members: &MemberList, slowdown: u32) {
        let interval = round_interval(members.up(), self.settings.gossip_interval) * slowdown;
        self.distribution.pacer.start_round(now, interval);
        self.distribution.due = None;

        let mut by_network: BTreeMap<NetworkId, Vec<(u32, RecordId)>> = BTreeMap::new();
        let mut total_len = 0;
        for (transmits, id) in &self.distribution.order {
            if total_len > MAX_LEN_PER_ROUND {
                break;
            }
            let record = self.store.get(&id.network, &id.owner, &id.key);
            total_len += record.map_or(0, |record| record.value.len() + RECORD_OVERHEAD);
            by_network
                .entry(id.network.clone())
                .or_default()
                .push((*transmits, id.clone()));
        }

        for (network, records) in by_network {
            self.distribute_in(&network, records, members);
        }

        // Records that have never been sent follow after the batch delay. Retransmissions wait for the next gossip
        // interval.
        if let Some((transmits, _)) = self.distribution.order.first() {
            let is_new = *transmits == 0;
            let delay = if is_new {
                self.settings.batch_delay
            } else {
                self.settings.gossip_interval
            };
            self.distribution.set_due(now + delay);
        }
    }

    fn distribute_in(
        &mut self,
        network: &NetworkId,
        records: Vec<(u32, RecordId)>,
        members: &MemberList,
    ) {
        let size = self.network_size(network, members);
        let has_new = records.iter().any(|(transmits, _)| *transmits == 0);

        // As in memberlist, the retransmit limit counts datagrams. Each round goes to several nodes, so convert it into
        // a number of rounds.
        let datagrams = self.settings.retransmit_multiplier * log_scale(size);
        let per_round = u32::try_from(self.settings.gossip_nodes).unwrap_or(u32::MAX);
        let max_transmits = datagrams.div_ceil(per_round).max(MIN_ROUNDS);

        // In a small network, new records go straight to every node. Otherwise they go to a few random nodes, which
        // relay them.
        let receivers = if has_new && size <= MAX_DIRECT_RECEIVERS {
            self.subscribers(network, members)
        } else {
            let count = self.settings.gossip_nodes + usize::from(has_new);
            self.random_subscribers(network, members, count)
        };

        let mut messages = self.pack(&records, self.settings.max_message_len);
        if messages.len() > MAX_DATAGRAMS {
            // A large burst of datagrams is likely to be dropped, so repack into long messages,
            // which go over TCP.
            messages = self.pack(&records, MAX_STREAM_MESSAGE_LEN);
        }

        for to in receivers {
            for body in &messages {
                self.send(to.clone(), body.clone());
            }
        }

        for (transmits, id) in records {
            self.distribution.remove(&id);
            if transmits + 1 < max_transmits {
                self.distribution.insert(id, transmits + 1);
            }
        }
    }

    fn pack(&self, records: &[(u32, RecordId)], max_len: usize) -> Vec<Bytes> {
        let mut packer = RecordPacker::new(&self.local_name, max_len);
        for (_, id) in records {
            if let Some(record) = self.store.get(&id.network, &id.owner, &id.key) {
                packer.push(&id.network, &id.owner, &id.key, record);
            }
        }
        packer.finish()
    }

    /// Whether the network is small enough for owners to send their records to every node directly, which makes
    /// relaying less urgent.
    pub(super) fn is_sent_directly(&self, network: &NetworkId, members: &MemberList) -> bool {
        self.network_size(network, members) <= MAX_DIRECT_RECEIVERS
    }

    /// Approximate number of nodes that store the records of a network.
    pub(super) fn network_size(&self, network: &NetworkId, members: &MemberList) -> usize {
        if network.is_cluster() {
            members.up()
        } else {
            self.attached.get(network).map_or(0, BTreeSet::len)
        }
    }

    /// The other live nodes that store the records of a network.
    fn subscribers(&self, network: &NetworkId, members: &MemberList) -> Vec<NodeName> {
        let entries: Vec<&Entry> = if network.is_cluster() {
            members.iter().collect()
        } else {
            self.attached
                .get(network)
                .into_iter()
                .flatten()
                .filter_map(|name| members.get(name.as_str()))
                .collect()
        };

        entries
            .into_iter()
            .filter(|entry| entry.member.name != self.local_name && has_tables(entry))
            .map(|entry| entry.member.name.clone())
            .collect()
    }

    pub(super) fn random_subscribers(
        &mut self,
        network: &NetworkId,
        members: &MemberList,
        count: usize,
    ) -> Vec<NodeName> {
        if network.is_cluster() {
            return members.random(&mut self.rng, count, has_tables);
        }

        // If most members are in the network, sampling the member list directly is cheaper than building a list of
        // subscribers.
        if let Some(attached) = self.attached.get(network)
            && attached.len() > members.len() / 2
        {
            return members.random(&mut self.rng, count, |entry| {
                has_tables(entry) && attached.contains(&entry.member.name)
            });
        }

        let mut subscribers = self.subscribers(network, members);
        let (selected, _) = subscribers.partial_shuffle(&mut self.rng, count);
        selected.to_vec()
    }
}

/// Whether a member is up and supports tables.
pub(super) fn has_tables(entry: &Entry) -> bool {
    entry.member.versions.has_extensions() && entry.member.state.is_up()
}

/// About 10,000 records with short names.
const MAX_QUEUE_BYTES: usize = 4 << 20;
/// The memory of an entry in both trees, without its names.
const ENTRY_BYTES: usize = 352;
/// Spreads a record over enough rounds to survive a brief outage.
const MIN_ROUNDS: u32 = 3;
/// The most datagrams sent to one node per round before switching to TCP.
const MAX_DATAGRAMS: usize = 8;
const MAX_LEN_PER_ROUND: usize = 1 << 20;
/// Estimated length of a record without its value.
pub(super) const RECORD_OVERHEAD: usize = 64;
pub(super) const MAX_STREAM_MESSAGE_LEN: usize = 512 << 10;
