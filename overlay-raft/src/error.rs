use crate::MemberId;

/// Why a message or stored record could not be decoded.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The input is truncated.
    #[error("truncated")]
    Truncated,
    /// A length exceeds its limit.
    #[error("a length exceeds its limit")]
    TooLong,
    /// There are trailing bytes after the encoded value.
    #[error("unexpected trailing bytes")]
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
    Malformed(DecodeError),
    /// The message is for another member.
    #[error("the message is for member {to}")]
    WrongReceiver {
        /// The intended recipient.
        to: MemberId,
    },
    /// The sender belongs to a different cluster that happens to use the same ids or addresses.
    #[error("the sender, member {from}, belongs to another cluster")]
    OtherCluster {
        /// The sender.
        from: MemberId,
    },
    /// The sender was removed from the cluster, and is notified of that.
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
    #[error("the message from member {from} contradicts the local state")]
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

impl From<DecodeError> for InputError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed(error)
    }
}

/// Why a proposal, membership change or read failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This member is not the leader, or found no leader to forward to. The proposal will not be
    /// committed, so it is safe to retry.
    #[error("this member is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<MemberId>,
    },
    /// Leadership changed while the proposal was in flight. It may still be committed.
    #[error("the leadership was lost before the proposal was committed; it may still be committed")]
    LeadershipLost,
    /// The proposal did not complete within
    /// [`Config::proposal_timeout`](crate::Config::proposal_timeout), although it may still be
    /// committed. For a read, no majority confirmed it in time.
    #[error("no result in time; a proposal may still be committed")]
    Timeout,
    /// No leader contacted this member after it had asked to join. The join can be repeated.
    #[error(
        "no leader answered the request to join; check that the cluster is up, that both addresses and the peer's id are right, that the TLS and cluster settings match, and that this member's id is new"
    )]
    JoinUnanswered,
    /// This member has stopped. A pending proposal may still be committed.
    #[error("this member has stopped")]
    Stopped,
    /// The command or context is larger than its limit.
    #[error("a payload of {len} bytes is too large; the limit is {max} bytes")]
    TooLarge {
        /// The size in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// Too many proposals are waiting to be committed. Try again later.
    #[error("too many proposals are pending")]
    Busy,
    /// This member's disk or state machine is hung, so it cannot report the outcome. The proposal
    /// may still be committed. Use another member.
    #[error(
        "the disk or the state machine of this member hangs; a proposal may still be committed"
    )]
    Hanging,
    /// The leader's [admission hook](crate::Config::set_admit) rejected the command.
    #[error("the leader rejected the command")]
    Refused,
    /// The id belonged to a removed member. Add the member with a new id.
    #[error("member {id} was previously removed; use a new id")]
    MemberRemoved {
        /// The id.
        id: MemberId,
    },
    /// The member to remove, or to transfer the leadership to, does not exist.
    #[error("{id} is not a member")]
    MemberNotFound {
        /// The id.
        id: MemberId,
    },
    /// Removing the member would leave the cluster without a quorum.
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
    /// The log was written by another member. It may lack entries that this one has acknowledged,
    /// so voting with it could lose committed commands.
    #[error(
        "the log belongs to member {found}, not to member {expected}; check the id and the directory. If this member's own log is lost, remove it from the cluster, and add it again with an empty log and a new id"
    )]
    OtherMember {
        /// The member that was to start.
        expected: MemberId,
        /// The owner of the log.
        found: MemberId,
    },
    /// The log is not from the cluster in [`Config::cluster`](crate::Config::cluster).
    #[error(
        "the log belongs to cluster {found}, but this member is configured for cluster {expected}"
    )]
    OtherCluster {
        /// The configured cluster.
        expected: u64,
        /// The cluster of the log.
        found: u64,
    },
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
