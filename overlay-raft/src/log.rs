//! The persistent state of a member: log entries, snapshot, vote.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{MemberId, ResumeError};

/// A log entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Entry {
    /// The position in the log. Entries start at index 2, because the bootstrap snapshot takes
    /// index 1.
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
    /// Its content.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Payload {
    /// The no-op that a new leader appends at the start of its term.
    Empty,
    /// A command for the state machine.
    Command(Bytes),
    /// A command tagged with its origin, so that the proposer can recognise it in the log; see
    /// [`Input::Forward`](crate::Input::Forward).
    Forwarded {
        /// Identifies the proposal.
        origin: Origin,
        /// The command.
        command: Bytes,
    },
    /// A membership change.
    Change(MemberChange),
    /// Promotes a learner that has caught up to a voter. The leader appends this automatically.
    Promotion(MemberId),
}

impl Payload {
    /// The command for the state machine, if this is one.
    #[must_use]
    pub const fn command(&self) -> Option<&Bytes> {
        match self {
            Self::Command(command) | Self::Forwarded { command, .. } => Some(command),
            Self::Empty | Self::Change(_) | Self::Promotion(_) => None,
        }
    }
}

/// Uniquely identifies a proposal across the cluster.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Origin {
    /// A random number chosen by the proposer each time it starts.
    pub run: u64,
    /// The proposal's sequence number within that run.
    pub number: u64,
}

/// A membership change.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum MemberChange {
    /// Adds a member, or updates the context of an existing one.
    ///
    /// A new member starts as a learner, which receives the log but does not vote, and is promoted
    /// once it has caught up. Adding a member that never starts therefore does not affect the
    /// quorum.
    Add {
        /// The member's id. Ids of removed members cannot be reused.
        id: MemberId,
        /// Application-defined data about the member, typically its address. At most
        /// [`MAX_CONTEXT_LEN`] bytes.
        context: Vec<u8>,
    },
    /// Removes a member.
    Remove {
        /// The id of the member. It cannot be used again.
        id: MemberId,
    },
}

/// The current and former members of a cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Members {
    /// A random cluster id chosen at bootstrap and used to reject messages from other clusters. It
    /// is 0 on a new member that has not learned it yet.
    pub cluster: u64,
    /// All members with their contexts.
    pub members: BTreeMap<MemberId, Vec<u8>>,
    /// The non-voting members.
    pub learners: BTreeSet<MemberId>,
    /// The ids of removed members, which cannot be used again.
    pub removed: BTreeSet<MemberId>,
}

impl Members {
    /// The voting members.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> {
        self.members
            .keys()
            .copied()
            .filter(|id| !self.learners.contains(id))
    }
}

/// The state after applying all entries up to an index, which allows those entries to be discarded.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Snapshot {
    /// The index of the last entry that the snapshot covers.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The members after that entry.
    pub membership: Members,
    /// The serialised state machine.
    pub data: Bytes,
}

/// Raft's hard state: the part of the persistent state that is not in the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HardState {
    /// The member that the log belongs to. No other member can start from it.
    pub member: MemberId,
    /// The latest known term.
    pub term: u64,
    /// The candidate that this member voted for in that term.
    pub vote: Option<MemberId>,
    /// An index up to which the log is known to be committed. The real commit index can be higher.
    pub commit: u64,
}

/// Everything that a member keeps in its [`LogStore`](crate::LogStore).
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PersistentState {
    /// Owner, term, vote and commit index.
    pub hard_state: HardState,
    /// The latest snapshot; `None` before the leader has sent the first one to a new member.
    pub snapshot: Option<Snapshot>,
    /// The entries, in order. They may overlap with the snapshot.
    pub entries: Vec<Entry>,
}

impl PersistentState {
    /// Creates the state for a member that will join a cluster.
    #[must_use]
    pub const fn empty(id: MemberId) -> Self {
        Self {
            hard_state: HardState {
                member: id,
                term: 0,
                vote: None,
                commit: 0,
            },
            snapshot: None,
            entries: Vec::new(),
        }
    }

    /// Creates the state for the first member of a new cluster. `data` is the serialised initial
    /// state, and `cluster` is a random number that identifies the cluster.
    #[must_use]
    pub fn bootstrap(id: MemberId, context: Vec<u8>, data: Bytes, cluster: u64) -> Self {
        let members = BTreeMap::from([(id, context)]);
        let membership = Members {
            // 0 is reserved for a member that has not learned its cluster's id yet.
            cluster: cluster.max(1),
            members,
            ..Members::default()
        };
        let snapshot = Snapshot {
            index: 1,
            term: 1,
            membership,
            data,
        };
        let hard_state = HardState {
            member: id,
            term: 1,
            vote: None,
            commit: 1,
        };

        Self {
            hard_state,
            snapshot: Some(snapshot),
            entries: Vec::new(),
        }
    }

    /// Checks that this is the log of `member`, and of `cluster` if both sides know theirs.
    pub(crate) fn check_owner(
        &self,
        member: MemberId,
        cluster: Option<u64>,
    ) -> Result<(), ResumeError> {
        if self.hard_state.member != member {
            return Err(ResumeError::OtherMember {
                expected: member,
                found: self.hard_state.member,
            });
        }

        if let Some(expected) = cluster
            && let Some(snapshot) = &self.snapshot
            && snapshot.membership.cluster != expected
        {
            let found = snapshot.membership.cluster;
            return Err(ResumeError::OtherCluster { expected, found });
        }
        Ok(())
    }
}

/// The maximum length of a snapshot: 1 GiB.
///
/// Lengths are encoded in 32 bits. Staying well below that lets a transport reject a stray client
/// whose first bytes, such as `GET `, read as a huge length.
pub const MAX_SNAPSHOT_LEN: usize = 1 << 30;
/// The maximum length of a message, which is enough for a snapshot and its metadata.
pub const MAX_MESSAGE_LEN: usize = MAX_SNAPSHOT_LEN + MAX_SNAPSHOT_LEN / 16 + (64 << 10);
/// The maximum length of a command: 1.5 MiB, as in SwarmKit.
pub const MAX_COMMAND_LEN: usize = 3 << 19;
/// Maximum length of a member's context: 4 KiB.
pub const MAX_CONTEXT_LEN: usize = 4096;
