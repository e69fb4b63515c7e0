use crate::MemberId;

/// Why bytes from another member or from the disk cannot be decoded.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("truncated")]
    Truncated,
    /// A length exceeds its limit.
    #[error("a length exceeds its limit")]
    TooLong,
    /// More bytes follow after the end.
    #[error("bytes follow after the end")]
    TrailingBytes,
    /// The format is newer or unknown.
    #[error("unknown format version {0}")]
    Version(u8),
    /// A field has an invalid value.
    #[error("invalid {field}")]
    Invalid {
        /// The field.
        field: &'static str,
    },
}

/// Why an input was rejected. The state did not change.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum InputError {
    /// The bytes are not a message.
    #[error("invalid message: {0}")]
    Malformed(#[from] DecodeError),
    /// The message is for another member.
    #[error("the message is for member {to}")]
    WrongReceiver {
        /// The receiver that the message names.
        to: MemberId,
    },
    /// The sender belongs to another cluster, in which the ids or addresses are the same.
    #[error("the sender, member {from}, belongs to another cluster")]
    OtherCluster {
        /// The sender.
        from: MemberId,
    },
    /// The sender was removed from the cluster. It gets a reply that says so.
    #[error("the sender, member {from}, was removed from the cluster")]
    RemovedSender {
        /// The sender.
        from: MemberId,
    },
    /// The sender is not a member of the cluster.
    #[error("the sender {from} is not a member of the cluster")]
    UnknownSender {
        /// The sender.
        from: MemberId,
    },
    /// The message contradicts the state of this member; for instance, it acknowledges entries that
    /// do not exist.
    #[error("the message of member {from} contradicts the local state")]
    Implausible {
        /// The sender.
        from: MemberId,
    },
    /// This member was removed from the cluster.
    #[error("this member was removed from the cluster")]
    Removed,
    /// This member has lost its log; see [`Event::LogLost`](crate::Event::LogLost).
    #[error("this member has lost its log")]
    LogLost,
}

/// Why a proposal, a change of the members or a read failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This member is not the leader, or it found none to forward the proposal to. The proposal
    /// will not be committed.
    #[error("this member is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<MemberId>,
    },
    /// This member lost the leadership before the proposal was committed. It may still be
    /// committed.
    #[error("the leadership was lost before the proposal was committed; it may still be committed")]
    LeadershipLost,
    /// No result within [`Config::proposal_timeout`](crate::Config::proposal_timeout), or no
    /// majority confirmed a read. A proposal may still be committed.
    #[error("no result in time; a proposal may still be committed")]
    Timeout,
    /// This member has stopped. A pending proposal may still be committed.
    #[error("this member has stopped")]
    Stopped,
    /// The command or context is larger than its limit.
    #[error("{len} bytes are too large; the limit is {max} bytes")]
    TooLarge {
        /// The size in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// Too many proposals are not committed yet. Try again later.
    #[error("too many proposals are pending")]
    Busy,
    /// The disk or the state machine of this member hangs, so it does not learn the result. A
    /// proposal may still be committed. Use another member.
    #[error(
        "the disk or the state machine of this member hangs; a proposal may still be committed"
    )]
    Hanging,
    /// [`Config::admit`](crate::Config::admit) of the leader has refused the command.
    #[error("the leader has refused the command")]
    Refused,
    /// The id belonged to a removed member. Add the member with a new id.
    #[error("member {id} was removed before; use a new id")]
    MemberRemoved {
        /// The id.
        id: MemberId,
    },
    /// The member to remove does not exist.
    #[error("{id} is not a member")]
    MemberNotFound {
        /// The id.
        id: MemberId,
    },
    /// The remaining members that are reachable would not be a majority.
    #[error("without member {id}, only {reachable} of {remaining} members would be reachable")]
    QuorumLoss {
        /// The member to remove.
        id: MemberId,
        /// Number of remaining members that are reachable.
        reachable: usize,
        /// Number of remaining members.
        remaining: usize,
    },
}

/// Why a member cannot start with its stored state or its configuration.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ResumeError {
    /// Entries, snapshot and hard state contradict each other.
    #[error("the stored log is inconsistent: {reason}")]
    Inconsistent {
        /// The contradiction.
        reason: &'static str,
    },
    /// A setting is invalid.
    #[error("invalid configuration: {reason}")]
    Config {
        /// The invalid setting.
        reason: String,
    },
}
