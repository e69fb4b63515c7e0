//! Eventually consistent tables. Each record is written only by its owner, so writes never
//! conflict, and is replicated to every node in its network.
//!
//! ```text
//!   publish ─▶ store ─▶ distribution: at once to all nodes of the network, or to some, which relay it
//!                └────▶ sync: a random node per network compares hashes; records that differ are sent
//! ```
//!
//! Which networks a node has joined is itself stored as records, called attachments, in an unnamed
//! network that all nodes belong to.

mod bucket;
mod changes;
mod diff;
mod distribution;
mod generations;
mod memory;
mod merge;
mod message;
mod queries;
mod record;
mod snapshot;
mod store;
mod sync;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::rngs::StdRng;

pub use self::changes::Changes;
pub use self::diff::{RecordChange, TableDiff};
pub(crate) use self::message::is_table_message;
pub use self::record::{Phase, PhaseError, Record, RecordKey};
pub use self::snapshot::TableSnapshot;

use self::distribution::{DistributionQueue, RecordId};
use self::generations::OwnerGenerations;
use self::message::TableMessage;
use self::store::{Store, StoredRecord, TableKey};
use crate::config::ProtocolRule;
use crate::member_list::MemberList;
use crate::name::MAX_NAME_LEN;
use crate::wire::WireError;
use crate::{Config, NetworkId, NodeName};

/// The tables of one node.
#[derive(Debug)]
pub(crate) struct Tables {
    local_name: NodeName,
    rng: StdRng,
    settings: Settings,
    /// Identifies this run of the node.
    generation: u64,
    /// Version of the last record that this node wrote.
    version: u64,
    store: Store,
    /// Networks that this node is attached to.
    joined: BTreeSet<NetworkId>,
    /// The nodes that have joined each network.
    attached: BTreeMap<NetworkId, BTreeSet<NodeName>>,
    generations: BTreeMap<NodeName, OwnerGenerations>,
    distribution: DistributionQueue,
    outgoing: VecDeque<OutgoingMessage>,
    next_sync: Instant,
    /// A hash of all members and records at the last sync interval.
    last_hash: u64,
    /// The sync intervals since that hash last changed, or a peer's records differed from ours.
    quiet_intervals: u64,
    /// The sync intervals in a row that were skipped because the cluster kept growing.
    skipped_intervals: usize,
    /// The number of members at the last sync interval.
    last_size: usize,
    next_cleanup: Instant,
    /// Newly seen nodes to sync with, by network.
    new_peers: BTreeMap<NetworkId, BTreeSet<NodeName>>,
    new_peers_due: Option<Instant>,
    changes: Changes,
    /// The sync intervals in a row in which the tables were full.
    full_intervals: u64,
    /// Selects the owner with which the answer to a digest starts.
    answer_offset: usize,
    records_in: u64,
    records_refused: u64,
}

/// A message for another node.
#[derive(Debug)]
pub(crate) struct OutgoingMessage {
    pub(crate) to: NodeName,
    pub(crate) body: Bytes,
}

/// Why a record was not published. The tables have not changed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum PublishError {
    /// The table name must be 1 to 255 bytes long, and the key at most 255.
    #[error(
        "the table name must be 1 to 255 bytes (got {table}) and the key at most 255 (got {key})"
    )]
    NameLength { table: usize, key: usize },
    /// The value is longer than [`Config::max_value_len`].
    #[error("the value is {len} bytes long; the limit is {max}")]
    ValueTooLong { len: usize, max: usize },
    /// A record cannot go back to [`Phase::Starting`] unless it is withdrawn first.
    #[error("the record is {from} and cannot become {to}; withdraw it first")]
    PhaseBackwards { from: Phase, to: Phase },
    /// This node has left the cluster, or has been shut down.
    #[error("this node has left the cluster or has been shut down")]
    Stopped,
}

/// The part of the configuration that the tables need.
#[derive(Clone, Copy, Debug)]
struct Settings {
    max_message_len: usize,
    max_bytes: usize,
    max_value_len: usize,
    tombstone_retention: Duration,
    old_generation_retention: Duration,
    sync_interval: Duration,
    batch_delay: Duration,
    gossip_interval: Duration,
    gossip_nodes: usize,
    retransmit_multiplier: u32,
    #[cfg(feature = "sim-hooks")]
    broken_rule: Option<ProtocolRule>,
}

impl Settings {
    fn new(config: &Config) -> Self {
        Self {
            // Leaves room for the type byte, checksum, encryption and label.
            max_message_len: config
                .max_datagram_len
                .saturating_sub(40 + config.label.len())
                .max(256),
            max_bytes: config.max_table_bytes,
            max_value_len: config.max_value_len,
            tombstone_retention: config.tuning.tombstone_retention,
            old_generation_retention: config.tuning.old_generation_retention,
            sync_interval: config.tuning.table_sync_interval,
            batch_delay: config.tuning.table_batch_delay,
            gossip_interval: config.gossip_interval,
            gossip_nodes: config.gossip_nodes.max(1),
            retransmit_multiplier: config.retransmit_multiplier.max(1),
            #[cfg(feature = "sim-hooks")]
            broken_rule: config.broken_rule,
        }
    }
}

impl Tables {
    pub(crate) fn new(config: &Config, now: Instant, rng: StdRng) -> Self {
        let settings = Settings::new(config);
        let generation = config.generation.clamp(1, generations::MAX_GENERATION);
        Self {
            local_name: config.name.clone(),
            rng,
            settings,
            generation,
            version: generations::first_version(generation),
            store: Store::default(),
            joined: BTreeSet::from([NetworkId::cluster()]),
            attached: BTreeMap::new(),
            generations: BTreeMap::new(),
            distribution: DistributionQueue::default(),
            outgoing: VecDeque::new(),
            next_sync: now + settings.sync_interval,
            last_hash: 0,
            quiet_intervals: 0,
            skipped_intervals: 0,
            last_size: 0,
            next_cleanup: now + CLEANUP_INTERVAL,
            new_peers: BTreeMap::new(),
            new_peers_due: None,
            changes: Changes::default(),
            full_intervals: 0,
            answer_offset: 0,
            records_in: 0,
            records_refused: 0,
        }
    }

    pub(crate) fn poll_message(&mut self) -> Option<OutgoingMessage> {
        self.outgoing.pop_front()
    }

    /// The time at which changes have to be sent.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let deadlines = [self.distribution.due(), self.new_peers_due];
        deadlines.into_iter().flatten().min()
    }

    /// The time of the next periodic work, which is not urgent.
    pub(crate) fn next_chore(&self) -> Instant {
        self.next_sync.min(self.next_cleanup)
    }

    /// `slowdown` is the factor by which an overloaded node stretches its intervals.
    pub(crate) fn handle_timeout(&mut self, now: Instant, members: &MemberList, slowdown: u32) {
        if self.distribution.due().is_some_and(|at| at <= now) {
            self.distribute(now, members, slowdown);
        }
        if self.new_peers_due.is_some_and(|at| at <= now) {
            self.sync_with_new_peers(members);
        }

        if now >= self.next_sync {
            self.next_sync = now + self.settings.sync_interval * slowdown;
            if self.count_interval(members) && !self.breaks(ProtocolRule::SyncTables) {
                self.sync_with_random_peers(members);
            }
        }

        if now >= self.next_cleanup {
            self.remove_expired_records(now, members);
        }
    }

    pub(crate) fn join_network(&mut self, now: Instant, network: &NetworkId, members: &MemberList) {
        if self.attach(now, network) {
            self.request_records(network, members);
        }
    }

    pub(crate) fn leave_network(&mut self, now: Instant, network: &NetworkId) {
        if !self.joined.contains(network) {
            return;
        }

        // Withdraw the records before the attachment. Receivers of the withdrawn attachment remove
        // all older versions, in case these withdrawals are lost.
        let local_name = self.local_name.clone();
        let keys: Vec<TableKey> = self
            .store
            .records(network, &local_name)
            .filter(|(_, record)| record.phase != Phase::Gone)
            .map(|(key, _)| key.clone())
            .collect();
        for key in keys {
            self.write(now, network, key, Phase::Gone, Bytes::new());
        }
        let key = TableKey::new(ATTACHMENT_TABLE, network.as_str());
        self.write(now, &NetworkId::cluster(), key, Phase::Gone, Bytes::new());
        self.joined.remove(network);

        // Keep our own tombstones, because they still have to be sent.
        for owner in self.store.owner_names(network) {
            if owner != local_name {
                self.remove_records(network, &owner, |_| true);
            }
        }
    }

    pub(crate) fn publish(
        &mut self,
        now: Instant,
        key: RecordKey<'_>,
        phase: Phase,
        value: Bytes,
    ) -> Result<(), PublishError> {
        let RecordKey {
            network,
            table,
            key,
        } = key;
        if table.is_empty() || table.len() > MAX_NAME_LEN || key.len() > MAX_NAME_LEN {
            return Err(PublishError::NameLength {
                table: table.len(),
                key: key.len(),
            });
        }
        if value.len() > self.settings.max_value_len {
            return Err(PublishError::ValueTooLong {
                len: value.len(),
                max: self.settings.max_value_len,
            });
        }

        let key = TableKey::new(table, key);

        // A withdrawn record may restart in any phase.
        let stored = self.store.get(network, &self.local_name, &key);
        match stored.filter(|stored| stored.phase != Phase::Gone) {
            // An unknown key still gets a tombstone, because peers may have it from before our restart.
            None if phase == Phase::Gone && stored.is_some() => return Ok(()),
            Some(old) if phase == Phase::Starting && old.phase != Phase::Starting => {
                return Err(PublishError::PhaseBackwards {
                    from: old.phase,
                    to: phase,
                });
            }
            Some(old) if old.phase == phase && old.value == value => return Ok(()),
            Some(_) | None => {}
        }

        let value = if phase == Phase::Gone {
            Bytes::new()
        } else {
            self.attach(now, network);
            value
        };
        self.write(now, network, key, phase, value);
        Ok(())
    }

    /// Handles a table message from another node.
    pub(crate) fn handle_message(
        &mut self,
        now: Instant,
        body: &[u8],
        members: &MemberList,
    ) -> Result<(), WireError> {
        if !is_table_message(body) {
            return Err(WireError::UnknownType(body.first().copied().unwrap_or(0)));
        }

        let (from, message) = message::parse(body)?;
        if from == self.local_name {
            return Ok(());
        }

        match message {
            TableMessage::Records(batches) => {
                for batch in batches {
                    self.merge_batch(now, batch, members);
                }
            }
            TableMessage::Summary(hashes) => self.on_summary(&from, &hashes),
            TableMessage::Digest {
                is_complete,
                networks,
            } => self.on_digest(&from, is_complete, networks, members),
        }
        Ok(())
    }

    /// Joins a network. Returns `false` if we had already joined it.
    fn attach(&mut self, now: Instant, network: &NetworkId) -> bool {
        let is_new = self.joined.insert(network.clone());
        if is_new {
            let key = TableKey::new(ATTACHMENT_TABLE, network.as_str());
            self.write(now, &NetworkId::cluster(), key, Phase::Ready, Bytes::new());
        }
        is_new
    }

    /// Stores a new version of one of our records and queues it for distribution.
    fn write(
        &mut self,
        now: Instant,
        network: &NetworkId,
        key: TableKey,
        phase: Phase,
        value: Bytes,
    ) {
        self.version += 1;
        let record = StoredRecord {
            generation: self.generation,
            version: self.version,
            phase,
            value,
            changed_at: now,
        };

        let owner = self.local_name.clone();
        self.on_record_change(network, &owner, &key, phase);
        self.store.insert(network, &owner, key.clone(), record);

        let id = RecordId {
            network: network.clone(),
            owner,
            key,
        };
        self.distribution
            .add(id, 0, now + self.settings.batch_delay);
    }

    /// Notes a change for readers and updates `attached`. Returns `true` if another node has just
    /// joined one of our networks.
    fn on_record_change(
        &mut self,
        network: &NetworkId,
        owner: &NodeName,
        key: &TableKey,
        phase: Phase,
    ) -> bool {
        if !network.is_cluster() {
            self.changes
                .add_record(network, &key.table, owner, &key.key);
            return false;
        }

        self.changes.members = true;
        if &*key.table != ATTACHMENT_TABLE {
            return false;
        }
        // The key of an attachment is the name of its network.
        let Ok(network) = NetworkId::new(&*key.key) else {
            return false;
        };

        if phase == Phase::Gone {
            if let Some(nodes) = self.attached.get_mut(&network) {
                nodes.remove(owner);
                if nodes.is_empty() {
                    self.attached.remove(&network);
                }
            }
            return false;
        }

        let is_shared = self.joined.contains(&network) && *owner != self.local_name;
        let is_new = self
            .attached
            .entry(network)
            .or_default()
            .insert(owner.clone());
        is_new && is_shared
    }

    fn remove_records(
        &mut self,
        network: &NetworkId,
        owner: &NodeName,
        matches: impl FnMut(&StoredRecord) -> bool,
    ) {
        for key in self.store.remove_matching(network, owner, matches) {
            self.on_record_change(network, owner, &key, Phase::Gone);
        }
    }

    #[cfg(feature = "sim-hooks")]
    fn breaks(&self, rule: ProtocolRule) -> bool {
        self.settings.broken_rule == Some(rule)
    }

    #[cfg(not(feature = "sim-hooks"))]
    #[expect(clippy::unused_self, reason = "only simulated nodes violate rules")]
    fn breaks(&self, _rule: ProtocolRule) -> bool {
        false
    }
}

/// Tables of the network that all nodes belong to.
const ATTACHMENT_TABLE: &str = "attachment";
const PRESENCE_TABLE: &str = "presence";

const CLEANUP_INTERVAL: Duration = Duration::from_secs(15);
