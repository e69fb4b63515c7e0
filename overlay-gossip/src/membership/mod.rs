//! The state machine: one node's view of its cluster.

mod announce;
mod anti_entropy;
mod broadcast;
mod connectivity;
mod dial;
mod gossip;
mod input;
mod local_health;
#[cfg(feature = "tracing")]
mod log;
mod merge;
mod monitor;
mod name_conflict;
mod probe;
mod push_pull;
mod reconnect;
#[cfg(feature = "serf")]
mod serf;
#[cfg(feature = "sim-hooks")]
mod sim_hooks;
mod suspicion;
mod user_message;
mod verdict;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::anti_entropy::AntiEntropy;
use self::broadcast::BroadcastQueue;
use self::connectivity::Connectivity;
use self::dial::Dial;
use self::local_health::LocalHealth;
use self::monitor::Monitors;
use self::name_conflict::NameClaims;
use self::probe::Probes;
use self::push_pull::{next_time, random_part};
use self::reconnect::Seed;
use self::suspicion::Suspicions;
pub use self::user_message::SendError;
use self::verdict::SuspicionReason;
use crate::member_list::MemberList;
use crate::pacer::Pacer;
use crate::table::Tables;
use crate::wire::packet::Envelope;
use crate::wire::{Decoder, WireError};
use crate::{
    Changes, Config, DialId, Event, Input, Key, Member, MemberState, Metadata, NetworkId, NodeName,
    Output, Phase, PublishError, Record, RecordKey, Stats, TableSnapshot,
};

/// The membership protocol and replicated tables of one node, as a state machine without I/O.
///
/// ```text
///                            ┌────────────┐
///   handle_input ──────────▶ │            │ ─▶ poll_output
///   handle_timeout ────────▶ │ Membership │ ─▶ poll_timeout
///   join, publish, leave ──▶ │            │ ─▶ members, records, peers
///                            └────────────┘
/// ```
///
/// Feed received data to [`handle_input`](Self::handle_input), and call
/// [`handle_timeout`](Self::handle_timeout) when the deadline from
/// [`poll_timeout`](Self::poll_timeout) passes. After each call, drain
/// [`poll_output`](Self::poll_output) until it returns `None`.
///
/// ```
/// use std::time::{Duration, Instant};
/// use overlay_gossip::{Config, Membership, NodeName, Output, Profile};
///
/// let mut config = Config::new(NodeName::new("a")?, Profile::Lan);
/// config.advertise = "127.0.0.1:7946".parse()?;
///
/// let now = Instant::now();
/// let mut node = Membership::new(config, now, 7);
/// node.join(now, "127.0.0.1:7947".parse()?);
/// assert!(matches!(node.poll_output(), Some(Output::Action(_)))); // dial the seed
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Membership {
    config: Config,
    rng: StdRng,
    envelope: Envelope,
    members: MemberList,
    health: LocalHealth,
    /// Rises while timers fire late, and throttles all gossip that is not about failures.
    overload: LocalHealth,
    connectivity: Connectivity,
    round_trips: BTreeMap<IpAddr, Duration>,
    broadcasts: BroadcastQueue,
    probes: Probes,
    suspicions: Suspicions,
    anti_entropy: AntiEntropy,
    monitors: Monitors,
    name_claims: NameClaims,
    next_gossip: Instant,
    last_gossip: Instant,
    gossip_pacer: Pacer,
    next_push_pull: Option<Instant>,
    next_reconnect: Option<Instant>,
    /// Members to exchange the complete state with, over TCP.
    push_pull_queue: BTreeSet<(Instant, NodeName)>,
    /// Members to compare the member list with.
    sync_queue: BTreeSet<(Instant, NodeName)>,
    dials: BTreeMap<DialId, Dial>,
    last_dial: u64,
    seeds: BTreeMap<SocketAddr, Seed>,
    leave_state: LeaveState,
    tables: Tables,
    #[cfg(feature = "serf")]
    serf: Option<Box<crate::serf::Serf>>,
    decoder: Decoder,
    outputs: VecDeque<Output>,
    #[cfg(feature = "tracing")]
    log_limit: log::LogLimit,
    members_changed: bool,
    stats: Stats,
}

/// Why an input was rejected. The state is unchanged, except that an unreadable reply still
/// completes its exchange.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum InputError {
    /// The data is malformed or belongs to a different cluster.
    #[error("invalid gossip message: {0}")]
    Wire(WireError),
    /// No exchange with this [`DialId`] is pending.
    #[error("reply matches no pending request")]
    UnknownDial,
}

impl From<WireError> for InputError {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum LeaveState {
    /// The node has not left.
    Member,
    /// Gossiping serf's leave intent, until this deadline at the latest.
    #[cfg(feature = "serf")]
    Announced(Instant),
    /// Gossiping the leave message, until this deadline at the latest.
    Leaving(Instant),
    Left,
}

impl Membership {
    /// Creates a node that has not joined a cluster yet. Set [`Config::advertise`] first, because there is no
    /// socket to take the address from.
    ///
    /// `seed` determines all random choices, and should be different on every run. If it repeats,
    /// encryption stays safe, except that equal messages may get equal ciphertexts.
    #[must_use]
    pub fn new(mut config: Config, now: Instant, seed: u64) -> Self {
        // Addresses are compared in canonical form, so unmap an IPv4-mapped IPv6 address.
        config
            .advertise
            .set_ip(config.advertise.ip().to_canonical());
        let mut rng = StdRng::seed_from_u64(seed);

        let mut members = MemberList::new(config.name.clone(), now, &mut rng);
        let local = Member {
            name: config.name.clone(),
            addr: config.advertise,
            state: MemberState::Alive,
            incarnation: 1,
            metadata: config.metadata.clone(),
            versions: config.tuning.versions,
        };
        members.update(now, Arc::new(local), &mut rng);

        let envelope = Envelope::of(&config);

        // The timers start at random phases, so that nodes that start together do not send in
        // bursts.
        let mut node = Self {
            probes: Probes::new(now + random_part(&mut rng, config.probe_interval)),
            next_gossip: now + random_part(&mut rng, config.gossip_interval),
            last_gossip: now,
            gossip_pacer: Pacer::default(),
            next_push_pull: next_time(now, random_part(&mut rng, config.push_pull_interval)),
            next_reconnect: next_time(now, config.tuning.reconnect_interval),
            tables: Tables::new(&config, now, StdRng::from_rng(&mut rng)),
            health: LocalHealth::new(config.max_health_factor),
            overload: LocalHealth::new(MAX_SLOWDOWN),
            connectivity: Connectivity::new(now),
            round_trips: BTreeMap::new(),
            broadcasts: BroadcastQueue::default(),
            suspicions: Suspicions::default(),
            anti_entropy: AntiEntropy::new(now),
            monitors: Monitors::default(),
            name_claims: NameClaims::default(),
            push_pull_queue: BTreeSet::new(),
            sync_queue: BTreeSet::new(),
            dials: BTreeMap::new(),
            last_dial: 0,
            seeds: BTreeMap::new(),
            leave_state: LeaveState::Member,
            #[cfg(feature = "serf")]
            serf: None,
            decoder: Decoder::default(),
            outputs: VecDeque::new(),
            #[cfg(feature = "tracing")]
            log_limit: log::LogLimit::new(now),
            members_changed: true,
            stats: Stats::default(),
            config,
            rng,
            envelope,
            members,
        };

        node.announce();
        node
    }

    /// Handles a datagram, a TCP request, or the result of an
    /// [`Action::Dial`](crate::Action::Dial).
    ///
    /// # Errors
    ///
    /// [`InputError`] if the input is invalid; see also [`stats`](Self::stats). Invalid messages
    /// within an otherwise valid datagram are counted but not returned as errors.
    pub fn handle_input(&mut self, now: Instant, input: Input<'_>) -> Result<(), InputError> {
        match input {
            Input::Datagram { from, payload } => self.on_datagram(now, from, payload),
            Input::Request { id, payload, .. } => self.on_request(now, id, payload),
            Input::Replied { id, payload } => self.on_dial_replied(now, id, payload),
            Input::DialFailed { id, error } => self.on_dial_failed(now, id, error),
        }
    }

    /// Runs all timers that have expired by `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        #[cfg(feature = "tracing")]
        self.log_limit.handle_timeout(now);
        #[cfg(feature = "serf")]
        self.run_leave_intent(now);

        if self.is_leave_finished(now) {
            self.leave_state = LeaveState::Left;
            self.close_monitors(now, true);
            self.event(Event::Left);
        }

        if self.leave_state == LeaveState::Left {
            return;
        }

        self.run_probes(now);
        self.run_suspicions(now);
        #[cfg(feature = "serf")]
        self.run_serf(now);
        self.run_gossip(now);
        self.run_push_pulls(now);
        self.close_monitors(now, false);
        self.tables
            .handle_timeout(now, &self.members, self.overload.factor());
        self.send_table_messages();
    }

    /// Returns the next output. Call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) should next be called, or `None` if no
    /// timer is pending.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let leave = match self.leave_state {
            LeaveState::Member => None,
            #[cfg(feature = "serf")]
            LeaveState::Announced(end) => Some(end),
            LeaveState::Leaving(end) => Some(end),
            LeaveState::Left => return None,
        };

        let deadlines = [
            leave,
            self.gossip_due(),
            self.probes.poll_timeout(self.members.len() > 1),
            self.suspicions.next().map(|(at, _)| *at),
            self.next_push_pull.map(|at| self.with_next_probe(at)),
            self.next_reconnect.map(|at| self.with_next_probe(at)),
            Some(self.with_next_probe(self.tables.next_chore())),
            self.push_pull_queue.first().map(|(at, _)| *at),
            self.sync_queue.first().map(|(at, _)| *at),
            self.next_monitor_end(),
            self.tables.poll_timeout(),
            #[cfg(feature = "serf")]
            self.serf.as_ref().and_then(|serf| serf.poll_timeout()),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Joins a cluster through the node at `peer`, retrying until it replies.
    ///
    /// The address is remembered as a *seed*, up to 1,024 of them. Whenever no member is up there, it is contacted again
    /// now and then, and any node that answers with our keys and label is merged into this cluster.
    pub fn join(&mut self, now: Instant, peer: SocketAddr) {
        if self.leave_state != LeaveState::Member {
            self.leave_state = LeaveState::Member;
            self.rejoin(now);
        }
        self.add_seed(now, peer);
    }

    /// Leaves the cluster. [`Event::Left`] follows when the message has been gossiped, or after
    /// [`Config::leave_timeout`].
    pub fn leave(&mut self, now: Instant) {
        if self.leave_state != LeaveState::Member {
            return;
        }

        #[cfg(feature = "serf")]
        // serf's leave intent has to go out first. `run_leave_intent` continues once it has been gossiped.
        if self.send_leave_intent(now) {
            return;
        }

        self.leave_state = LeaveState::Leaving(now + self.config.leave_timeout);
        self.announce_leave(now);
    }

    /// Whether this node has left the cluster and stopped sending.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.leave_state == LeaveState::Left
    }

    /// Subscribes this node to a network, so that it stores and relays that network's tables.
    pub fn join_network(&mut self, now: Instant, network: &NetworkId) {
        self.tables.join_network(now, network, &self.members);
        self.send_table_messages();
    }

    /// Unsubscribes from a network, withdrawing this node's records and forgetting everyone else's.
    pub fn leave_network(&mut self, now: Instant, network: &NetworkId) {
        self.tables.leave_network(now, network);
        self.send_table_messages();
    }

    /// Creates or updates one of this node's records, joining its network if necessary. Publish
    /// [`Phase::Gone`] to withdraw the record.
    ///
    /// # Errors
    ///
    /// [`PublishError`] if a name or the value is too long, the record would go back to [`Phase::Starting`], or
    /// this node has left.
    pub fn publish(
        &mut self,
        now: Instant,
        key: RecordKey<'_>,
        phase: Phase,
        value: Bytes,
    ) -> Result<(), PublishError> {
        if self.has_left() {
            return Err(PublishError::Stopped);
        }

        let result = self.tables.publish(now, key, phase, value);
        if result.is_err() {
            self.stats.records_refused += 1;
        }
        self.send_table_messages();
        result
    }

    /// Replaces the cluster's keys. The first is used to encrypt, and all are tried when
    /// decrypting.
    pub fn set_keys(&mut self, keys: Vec<Key>) {
        self.envelope.set_keys(&keys);
        self.config.keys = keys;
    }

    /// Changes this node's metadata.
    pub fn set_metadata(&mut self, now: Instant, metadata: Metadata) {
        self.config.metadata = metadata;
        self.announce_metadata(now);
    }

    /// Reports that the application lost its own connection to a member. This raises a suspicion
    /// just as a refused connection would, which the member can refute.
    pub fn report_lost_connection(&mut self, now: Instant, name: &NodeName) {
        self.suspect(now, name, SuspicionReason::ConnectionRefused);
    }

    /// Replaces the round-trip times of the hosts that the application knows to be behind slow links.
    /// Their members get that much more time to answer pings and to refute suspicions, while failures of
    /// the others are detected as quickly as before. Times above a minute count as a minute.
    pub fn set_round_trips(&mut self, round_trips: BTreeMap<IpAddr, Duration>) {
        self.round_trips = round_trips;
    }

    /// All known members, including this node, ordered by name.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        let mut members: Vec<&Member> = self.members.iter().map(|entry| &*entry.member).collect();
        members.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        members.into_iter()
    }

    /// The member with this name.
    #[must_use]
    pub fn member(&self, name: &NodeName) -> Option<&Member> {
        self.members.get(name.as_str()).map(|entry| &*entry.member)
    }

    /// Returns a table's records, ordered by owner and key. Withdrawn records are omitted.
    #[must_use]
    pub fn records(&self, network: &NetworkId, table: &str) -> Vec<Record> {
        self.tables.records(network, table, &self.members).collect()
    }

    /// Looks up a single record, as it would appear in [`records`](Self::records).
    #[must_use]
    pub fn record(&self, owner: &NodeName, key: RecordKey<'_>) -> Option<Record> {
        self.tables.record(owner, key, &self.members)
    }

    /// Brings a table snapshot up to date, rereading only the changed records where possible.
    /// `changes` must cover everything since the snapshot was last updated.
    pub fn update_snapshot(
        &self,
        snapshot: &mut TableSnapshot,
        network: &NetworkId,
        table: &str,
        changes: &Changes,
    ) {
        // If the changes do not list the individual records, reread the whole table.
        let Some(records) = changes.records(network, table) else {
            snapshot.replace_all(self.tables.records(network, table, &self.members));
            return;
        };

        for (owner, key) in records {
            let record_key = RecordKey {
                network,
                table,
                key,
            };
            match self.record(owner, record_key) {
                Some(record) => snapshot.set(record),
                None => snapshot.remove(owner, key),
            }
        }
    }

    /// Returns the live nodes that have joined a network, possibly including this one, ordered by
    /// name.
    #[must_use]
    pub fn peers(&self, network: &NetworkId) -> Vec<NodeName> {
        self.tables.peers(network, &self.members)
    }

    /// Returns the networks that at least one node has joined.
    pub fn networks(&self) -> impl Iterator<Item = &NetworkId> {
        self.tables.networks()
    }

    /// Returns what has changed since the last call.
    pub fn take_changes(&mut self) -> Changes {
        let mut changes = self.tables.take_changes();
        changes.members |= std::mem::take(&mut self.members_changed);
        changes
    }

    /// Returns cumulative counters and current sizes.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let tables = self.tables.stats();
        Stats {
            health_score: self.health.score(),
            slowdown: self.overload.factor(),
            members_up: self.members.up(),
            queued_broadcasts: self.broadcasts.len(),
            records: tables.records,
            table_bytes: tables.bytes,
            are_tables_full: tables.is_full,
            is_member_list_full: self.is_member_list_full(),
            records_in: tables.records_in,
            records_refused: self.stats.records_refused + tables.records_refused,
            ..self.stats
        }
    }

    fn is_member_list_full(&self) -> bool {
        self.members.len() >= self.config.max_members
    }

    /// Delays periodic work slightly if it can then share a wakeup with the next probe. On an idle
    /// member, the wakeup costs more than most of the work does.
    fn with_next_probe(&self, due: Instant) -> Instant {
        let probe = self.probes.next_probe();
        let is_soon = probe <= due + self.config.probe_interval / 8;
        if is_soon { due.max(probe) } else { due }
    }

    /// Whether this node is leaving and has nothing left to wait for.
    fn is_leave_finished(&self, now: Instant) -> bool {
        let LeaveState::Leaving(end) = self.leave_state else {
            return false;
        };

        // Our own entry is already marked as left, so zero members up means that there is no one to tell.
        now >= end || self.broadcasts.is_empty() || self.members.up() == 0
    }
}

/// The shortest timeout for a probe's UDP ping, and for its TCP fallback.
const MIN_PROBE_TIMEOUT: Duration = Duration::from_millis(50);
/// The maximum factor by which an overloaded node slows its gossip.
const MAX_SLOWDOWN: u32 = 6;
