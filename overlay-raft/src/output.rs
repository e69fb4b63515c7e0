use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::log::{Entry, HardState, MemberChange, Snapshot};
use crate::{MemberId, ProposeError};

/// Data for [`Consensus`](crate::Consensus).
#[derive(Debug)]
pub enum Input {
    /// A message of another member. Untrusted.
    Message(Bytes),
    /// A message over a connection whose peer has lost its rights as a member. If its sender was
    /// removed from the cluster, it is told so; the message has no other effect. Untrusted.
    FormerMemberMessage(Bytes),
    /// As the leader, proposes a command of at most
    /// [`MAX_COMMAND_LEN`](crate::MAX_COMMAND_LEN) bytes.
    Proposal {
        /// Identifies the result.
        id: ProposalId,
        /// The command; only the [`StateMachine`](crate::StateMachine) interprets it.
        command: Bytes,
    },
    /// As the leader, proposes a change of the members. Changes are committed one after another.
    ChangeMembers {
        /// Identifies the result.
        id: ProposalId,
        /// The change.
        change: MemberChange,
    },
    /// Proposes a command at any member. It waits for a leader and is repeated after the loss of a
    /// message or of the leader, until [`Config::proposal_timeout`](crate::Config::proposal_timeout).
    /// It is never applied twice.
    Forward {
        /// Identifies the result.
        id: ProposalId,
        /// The command.
        command: Bytes,
    },
    /// Proposes a change of the members at any member, like [`Input::Forward`].
    ForwardChange {
        /// Identifies the result.
        id: ProposalId,
        /// The change.
        change: MemberChange,
    },
    /// As a new member, asks any member of a cluster to add this one. The message may be lost:
    /// repeat this until [`Status::members`] contains this member.
    Join {
        /// The context of this member.
        context: Bytes,
        /// The member to ask.
        peer: MemberId,
        /// Its context.
        peer_context: Bytes,
    },
    /// Requests the log index up to which all confirmed commands are contained; answered by
    /// [`Event::ReadConfirmed`].
    Read {
        /// Identifies the result.
        id: ProposalId,
    },
    /// Transfers the leadership to another member.
    TransferLeadership {
        /// The next leader.
        to: MemberId,
    },
    /// A message to this member could not be delivered.
    Unreachable {
        /// The receiver.
        member: MemberId,
    },
    /// The process of this member has ended, for instance because its port refuses connections. If
    /// it is the leader, the others replace it at once, without waiting for the election timeout. A
    /// wrong report does no harm: the leader stays.
    Ended {
        /// The member.
        member: MemberId,
    },
    /// Replaces these two settings of this member.
    SetSnapshotInterval {
        /// See [`Config::snapshot_every`](crate::Config::snapshot_every).
        snapshot_every: u64,
        /// See [`Config::keep_entries`](crate::Config::keep_entries).
        keep_entries: u64,
    },
    /// This [`Persist`] and all earlier ones are on disk.
    Persisted {
        /// The last one.
        id: PersistId,
    },
    /// Whether the state machine has finished none of its actions since the last report. A caller
    /// that handles them on another thread reports this once per tick. A leader whose state machine
    /// is stuck for two election timeouts hands over, and such a member starts no election.
    StateMachineChecked {
        /// `false` if it has made progress, or has nothing to do.
        is_stuck: bool,
    },
    /// Whether too many actions wait for the state machine, if they are queued for another thread.
    /// A follower then takes no entries and no snapshots, and the leader sends them again later.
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

/// The caller's number for a proposal or a read.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct ProposalId(pub u64);

/// The number of a [`Persist`]; later ones have higher numbers.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct PersistId(pub u64);

/// A result of [`Consensus`](crate::Consensus). Outputs must be handled in their order.
#[derive(Debug)]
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
pub struct Transmit {
    /// The receiver.
    pub to: MemberId,
    /// The context of the receiver, for instance its address. It is known even if the log of this
    /// member does not contain the receiver yet, because members send their contexts to each other.
    pub context: Bytes,
    /// The encoded message.
    pub message: Bytes,
    /// Whether it contains a snapshot. Such a message can be long and may be overtaken by others.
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
    /// This leader transfers the leadership, because its disk or its state machine is much slower
    /// than those of the others; see [`Health`](crate::Health).
    HandingOver {
        /// The successor.
        to: MemberId,
    },
    /// A proposal, change of the members or read failed.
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
    /// This member was removed from the cluster. It has no more outputs.
    Removed,
    /// The log lacks entries that this member has confirmed earlier: it was deleted, or replaced by
    /// an old copy. The member has no more outputs, because its vote could elect a leader without
    /// committed entries. Remove it from the cluster, and add it again with an empty log and a new
    /// id.
    LogLost,
    /// A member lacks entries, but has acknowledged none for twice
    /// [`snapshot_resend_ticks`](crate::Config::snapshot_resend_ticks). Only the leader reports
    /// this.
    MemberStalled {
        /// The member.
        id: MemberId,
        /// The last index that it has acknowledged.
        acknowledged: u64,
        /// The last committed index.
        commit: u64,
        /// Whether the leader gets messages of the member. If not, the member is not running, its
        /// disk does not respond, or its context contains a wrong address.
        is_reachable: bool,
    },
    /// This member was stalled and acknowledges entries again.
    MemberRecovered {
        /// The member.
        id: MemberId,
    },
    /// The snapshot exceeds [`MAX_SNAPSHOT_LEN`](crate::MAX_SNAPSHOT_LEN). The log grows until a
    /// later snapshot is smaller.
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
        /// The proposal, if it was made at this member and its caller waits for the result.
        proposal: Option<ProposalId>,
    },
    /// Pass the new members to the state machine.
    UpdateMembers {
        /// The index of the log entry.
        index: u64,
        /// All members with their contexts.
        members: BTreeMap<MemberId, Vec<u8>>,
        /// The proposal, if it was made at this member and its caller waits for the result.
        proposal: Option<ProposalId>,
    },
    /// Replace the state of the state machine by a snapshot.
    Restore(Snapshot),
    /// Serialise the state machine, then reply with [`Input::SnapshotTaken`].
    TakeSnapshot {
        /// The last applied index.
        index: u64,
    },
}

/// A change of the stored state. It must be written atomically.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Persist {
    /// The number for [`Input::Persisted`].
    pub id: PersistId,
    /// Replaces the stored hard state.
    pub hard_state: HardState,
    /// Replaces the stored snapshot.
    pub snapshot: Option<Snapshot>,
    /// Delete all stored entries before this index; `u64::MAX`: all entries.
    pub first_index: u64,
    /// Replace all stored entries from the index of the first one on.
    pub entries: Vec<Entry>,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Role {
    /// Appends proposals to the log.
    Leader,
    /// A voter that follows a leader or waits for one.
    Follower,
    /// A voter that has started an election.
    Candidate,
    /// Has no vote: it was not added yet, or has not caught up yet.
    Learner,
    /// Was removed from the cluster.
    Removed,
    /// Takes no part, because its log was lost; see [`Event::LogLost`].
    LogLost,
}

/// The cluster from the point of view of one member.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Status {
    /// This member.
    pub id: MemberId,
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
    /// All members with their contexts.
    pub members: BTreeMap<MemberId, Vec<u8>>,
    /// The members with a vote. A new member gets it when it has caught up.
    pub voters: BTreeSet<MemberId>,
    /// Whether a message of a member arrived within the election timeout, and its disk does not
    /// hang. Only the leader knows this for all members; the others know it for themselves and the
    /// leader.
    pub reachable: BTreeMap<MemberId, bool>,
    /// The members that lack entries but acknowledge none; see [`Event::MemberStalled`]. Only the
    /// leader knows them.
    pub stalled: BTreeSet<MemberId>,
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Stats {
    /// Accepted messages.
    pub received: u64,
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
    /// Snapshots that exceeded [`MAX_SNAPSHOT_LEN`](crate::MAX_SNAPSHOT_LEN). While this number
    /// grows, the log grows, too.
    pub snapshots_too_large: u64,
    /// Snapshots of a leader that replaced the local state.
    pub snapshots_restored: u64,
}
