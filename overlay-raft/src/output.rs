use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::log::{Entry, HardState, MemberChange, Snapshot};
use crate::{MemberId, ProposeError};

/// An input to [`Consensus`](crate::Consensus).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Input {
    /// An untrusted message from another member.
    Message(Bytes),
    /// An untrusted message from a peer that the transport no longer authorises as a member. Its
    /// only effect is to notify the sender if it has been removed.
    FormerMemberMessage(Bytes),
    /// The first 56 bytes or more of an untrusted message that takes long to arrive. Pass it about twice
    /// per tick for as long as further bytes come in, so that neither side takes a slow link for silence.
    PartialMessage(Bytes),
    /// Proposes a command of at most [`MAX_COMMAND_LEN`](crate::MAX_COMMAND_LEN) bytes. Fails
    /// unless this member is the leader.
    Proposal {
        /// Identifies the result.
        id: ProposalId,
        /// The command; only the [`StateMachine`](crate::StateMachine) interprets it.
        command: Bytes,
    },
    /// Proposes a membership change, and fails unless this member is the leader. Changes are
    /// committed one at a time.
    ChangeMembers {
        /// Identifies the result.
        id: ProposalId,
        /// The change.
        change: MemberChange,
    },
    /// Proposes a command on any member. It is forwarded to the leader and retried across message
    /// loss and elections until [`Config::proposal_timeout`](crate::Config::proposal_timeout), but
    /// is never applied twice.
    Forward {
        /// Identifies the result.
        id: ProposalId,
        /// The command.
        command: Bytes,
    },
    /// Proposes a membership change on any member, like [`Input::Forward`].
    ForwardChange {
        /// Identifies the result.
        id: ProposalId,
        /// The change.
        change: MemberChange,
    },
    /// Asks an existing member to add this one to its cluster. The request may be lost, so repeat
    /// it until this member appears in [`Status::members`].
    Join {
        /// The context of this member.
        context: Bytes,
        /// The member to ask.
        peer: MemberId,
        /// Its context.
        peer_context: Bytes,
    },
    /// Starts a linearizable read. [`Event::ReadConfirmed`] reports the index that must be applied
    /// before reading.
    Read {
        /// Identifies the result.
        id: ProposalId,
    },
    /// Transfers leadership to another member.
    TransferLeadership {
        /// The next leader.
        to: MemberId,
    },
    /// A message to `member` could not be delivered.
    Unreachable {
        /// The receiver.
        member: MemberId,
    },
    /// The process of `member` has exited, as shown for example by a refused connection. If it was
    /// the leader, it is replaced without waiting for the election timeout. A false report is
    /// harmless while a majority still hears from the leader.
    Ended {
        /// The member.
        member: MemberId,
    },
    /// Changes this member's snapshot settings.
    SetSnapshotInterval {
        /// See [`Config::snapshot_every`](crate::Config::snapshot_every).
        snapshot_every: u64,
        /// See [`Config::keep_entries`](crate::Config::keep_entries).
        keep_entries: u64,
    },
    /// This [`Persist`] and all earlier ones are on disk.
    Persisted {
        /// The most recent write that has completed.
        id: PersistId,
    },
    /// Reports whether the state machine is making progress. Callers that run it on another thread
    /// send this once per tick. After being stuck for two election timeouts, a member hands over
    /// leadership and stops campaigning.
    StateMachineChecked {
        /// `false` if it has made progress, or has nothing to do.
        is_stuck: bool,
    },
    /// Reports backpressure from a state machine running on another thread. While its queue is
    /// full, a follower drops incoming entries and snapshots, which the leader resends later.
    StateMachineBacklog {
        /// `false` as soon as there is room again.
        is_full: bool,
    },
    /// The reply to [`Action::TakeSnapshot`].
    SnapshotTaken {
        /// The index of the action.
        index: u64,
        /// The serialised state machine at that index.
        data: Bytes,
    },
}

/// A caller-chosen id for a proposal or read.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct ProposalId(pub u64);

/// The sequence number of a [`Persist`].
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct PersistId(pub u64);

/// An output of [`Consensus`](crate::Consensus). Outputs must be handled in order.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Output {
    /// A message to send; it may be lost.
    Transmit(Transmit),
    /// Something that happened.
    Event(Event),
    /// Something that the caller must do.
    Action(Action),
}

/// A message for another member.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Transmit {
    /// The receiver.
    pub to: MemberId,
    /// The receiver's context, typically its address. Members include their context in requests, so
    /// this is available even before the receiver appears in our log.
    pub context: Bytes,
    /// The encoded message.
    pub message: Bytes,
    /// Whether the message carries a snapshot. These can be large, and other messages may safely
    /// overtake them.
    pub is_snapshot: bool,
}

/// Something that happened.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// The leader or the term changed.
    LeaderChanged {
        /// The current term.
        term: u64,
        /// `None` during an election.
        leader: Option<MemberId>,
    },
    /// This member is handing over leadership because its disk or state machine is much slower than
    /// the other members'; see [`Health`](crate::Health).
    HandingOver {
        /// The successor.
        to: MemberId,
    },
    /// A proposal, membership change or read failed.
    ProposalFailed {
        /// The proposal.
        id: ProposalId,
        /// The reason.
        error: ProposeError,
    },
    /// A read is consistent as soon as the state machine has applied `index`.
    ReadConfirmed {
        /// The read.
        id: ProposalId,
        /// The index to wait for.
        index: u64,
    },
    /// This member was removed from the cluster and has stopped participating.
    Removed,
    /// Entries that this member once acknowledged are missing, because its log was deleted or
    /// restored from an old copy.
    ///
    /// The member stops participating, since its vote could elect a leader that lacks committed
    /// entries. Remove it from the cluster and add it back with an empty log and a new id.
    LogLost,
    /// A member is behind and has made no progress for twice
    /// [`snapshot_resend_ticks`](crate::Config::snapshot_resend_ticks). Only the leader reports
    /// this.
    MemberStalled {
        /// The member.
        id: MemberId,
        /// The last index that it has acknowledged.
        acknowledged: u64,
        /// The last committed index.
        commit: u64,
        /// Whether the member is reachable. If not, it is down, its disk is hung, or its context
        /// has the wrong address.
        is_reachable: bool,
    },
    /// A stalled member is making progress again.
    MemberRecovered {
        /// The member.
        id: MemberId,
    },
    /// The snapshot exceeds [`MAX_SNAPSHOT_LEN`](crate::MAX_SNAPSHOT_LEN), so the log cannot be
    /// compacted until the state shrinks.
    SnapshotTooLarge {
        /// The size in bytes.
        len: usize,
    },
}

/// Something that the caller must do.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Action {
    /// Write this to disk, then reply with [`Input::Persisted`]. Several can be written together.
    Persist(Persist),
    /// Apply a command to the state machine.
    Apply {
        /// The index of the log entry.
        index: u64,
        /// The command.
        command: Bytes,
        /// The local proposal that this entry completes, if any.
        proposal: Option<ProposalId>,
    },
    /// Pass the new members to the state machine.
    UpdateMembers {
        /// The index of the log entry.
        index: u64,
        /// All members with their contexts.
        members: BTreeMap<MemberId, Vec<u8>>,
        /// The local proposal that this entry completes, if any.
        proposal: Option<ProposalId>,
    },
    /// Replace the state machine's state with a snapshot.
    Restore(Snapshot),
    /// Serialise the state machine, then reply with [`Input::SnapshotTaken`].
    TakeSnapshot {
        /// The last applied index.
        index: u64,
    },
}

/// An update to the stored state, which must be written atomically.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Persist {
    /// The id to report in [`Input::Persisted`].
    pub id: PersistId,
    /// Replaces the stored hard state.
    pub hard_state: HardState,
    /// Replaces the stored snapshot.
    pub snapshot: Option<Snapshot>,
    /// Delete all stored entries before this index. `u64::MAX` deletes them all.
    pub first_index: u64,
    /// Entries to append, after deleting any stored ones at or beyond the first new index.
    pub entries: Vec<Entry>,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Role {
    /// Appends proposals to the log.
    Leader,
    /// A voter that follows a leader or waits for one.
    Follower,
    /// A voter that has started an election.
    Candidate,
    /// Does not vote, because it has not been added or has not caught up yet.
    Learner,
    /// Was removed from the cluster.
    Removed,
    /// Has stopped participating because its log was lost; see [`Event::LogLost`].
    LogLost,
}

/// One member's view of the cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Status {
    /// This member.
    pub id: MemberId,
    /// The random id that the cluster got at bootstrap, or `None` until a new member has learned it.
    pub cluster: Option<u64>,
    /// The current term.
    pub term: u64,
    /// The role of this member.
    pub role: Role,
    /// The leader, if it is known.
    pub leader: Option<MemberId>,
    /// The last applied index.
    pub applied: u64,
    /// The last index that is known to be committed.
    pub commit: u64,
    /// The term of the entry at that index. Unlike `term`, it does not rise with an election that commits nothing.
    pub commit_term: u64,
    /// All members with their contexts.
    pub members: BTreeMap<MemberId, Vec<u8>>,
    /// The voting members. A new member appears here once it has caught up.
    pub voters: BTreeSet<MemberId>,
    /// Whether each member was heard from within the election timeout and has a working disk. Only
    /// the leader tracks everyone; other members report just themselves and the leader as
    /// reachable.
    pub reachable: BTreeMap<MemberId, bool>,
    /// The members that are behind and making no progress; see [`Event::MemberStalled`]. Empty
    /// except on the leader.
    pub stalled: BTreeSet<MemberId>,
}

/// A member's cumulative counters.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Stats {
    /// Accepted messages.
    pub received: u64,
    /// Signs that a slow message to or from this member was moving; see [`Input::PartialMessage`].
    pub partial_messages: u64,
    /// Inputs that could not be decoded.
    pub malformed: u64,
    /// Messages that were decoded and rejected; see [`InputError`](crate::InputError).
    pub rejected: u64,
    /// Sent messages.
    pub transmitted: u64,
    /// Elections that this member started.
    pub elections: u64,
    /// Snapshots that were taken of the local state.
    pub snapshots_taken: u64,
    /// Snapshots discarded for exceeding [`MAX_SNAPSHOT_LEN`](crate::MAX_SNAPSHOT_LEN). While this
    /// is rising, the log is not being compacted.
    pub snapshots_too_large: u64,
    /// Snapshots installed from a leader.
    pub snapshots_restored: u64,
}
