//! The encoding of messages between members.
//!
//! ```text
//!  version  kind  to  from  cluster  term  log term  index  commit  commit term  reject  hint
//!     1      1    8    8       8      8       8        8      8          8         1      8
//!  sender's context (u32 length)   request context (u32 length)   entries (u32 count)   snapshot (u32 length, 0 = none)
//!  delay of the disk (2)   delay of the state machine (2)
//! ```
//!
//! Messages that bypass the engine share the header up to `cluster`, followed by their own fields.

use bytes::{BufMut, Bytes};
use raft::eraftpb::{self, MessageType};

use crate::codec::{Decode, put_bytes, put_entry, put_origin, put_payload};
use crate::convert::{entry_from_engine, entry_to_engine, snapshot_to_engine};
use crate::log::{MAX_CONTEXT_LEN, MAX_SNAPSHOT_LEN, MemberChange, Origin, Payload};
use crate::{DecodeError, MemberId, ProposeError};

/// A decoded message.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) to: MemberId,
    pub(crate) from: MemberId,
    /// [`Members::cluster`](crate::Members::cluster) of the sender.
    pub(crate) cluster: u64,
    pub(crate) content: Content,
}

#[derive(Debug)]
pub(crate) enum Content {
    /// A message for the engine.
    Engine {
        message: Box<eraftpb::Message>,
        /// Empty in responses, and in heartbeats for members that are up to date.
        sender_context: Bytes,
        delays: Delays,
    },
    /// Tells the receiver that it has been removed from the cluster.
    Removed,
    /// A proposal for the leader.
    Forward(Forward),
    /// The leader of `term` rejected a forwarded proposal.
    Refusal {
        term: u64,
        origin: Origin,
        error: ProposeError,
    },
    /// The sender wants to become a member, with this context.
    Join(Bytes),
    /// A wrapped message on its way to or from a relay.
    Relayed(Bytes),
    /// A long message from the receiver is arriving at the sender. A relay also says this in the sender's name,
    /// while a long message holds up the path between the two.
    Receiving {
        /// The term in which the sender leads, if it does. `None` is encoded as 0, which no leader has.
        leader_term: Option<u64>,
    },
}

/// The header common to all messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) to: MemberId,
    pub(crate) from: MemberId,
    pub(crate) cluster: u64,
}

/// What a member wants the leader to append.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Proposal {
    Command(Bytes),
    Change(MemberChange),
}

/// A proposal forwarded to the leader.
#[derive(Clone, Debug)]
pub(crate) struct Forward {
    /// Only the leader of this term may append it.
    pub(crate) term: u64,
    pub(crate) origin: Origin,
    /// The proposer's oldest outstanding proposal, below which the leader can stop tracking
    /// duplicates.
    pub(crate) oldest: u64,
    pub(crate) proposal: Proposal,
    /// Whether the change was asked for by the member that it adds.
    pub(crate) is_join: bool,
}

/// The class of a message, which determines how it is routed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Traffic {
    /// A heartbeat or heartbeat response.
    Heartbeat,
    Snapshot,
    Other,
}

/// How long a member's disk and state machine are taking, in ticks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delays {
    pub(crate) disk: u64,
    pub(crate) state_machine: u64,
}

impl Content {
    pub(crate) fn traffic(&self) -> Traffic {
        if let Self::Engine { message, .. } = self {
            traffic_of(message)
        } else {
            Traffic::Other
        }
    }
}

impl Header {
    #[cfg(feature = "tokio")]
    pub(crate) const LEN: usize = 26;

    /// Returns the kind of the message, and its header.
    pub(crate) fn decode(input: &mut Bytes) -> Result<(u8, Self), DecodeError> {
        match input.take_u8()? {
            VERSION => {}
            other => return Err(DecodeError::Version(other)),
        }

        let kind = input.take_u8()?;
        let header = Self {
            to: input.take_member()?,
            from: input.take_member()?,
            cluster: input.take_u64()?,
        };
        Ok((kind, header))
    }

    fn encode(self, kind: u8) -> Vec<u8> {
        let mut out = vec![VERSION, kind];
        for number in [self.to.get(), self.from.get(), self.cluster] {
            out.put_u64(number);
        }
        out
    }
}

pub(crate) fn traffic_of(message: &eraftpb::Message) -> Traffic {
    let kind = message.get_msg_type();
    if kind == MessageType::MsgSnapshot {
        Traffic::Snapshot
    } else if matches!(
        kind,
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
    ) {
        Traffic::Heartbeat
    } else {
        Traffic::Other
    }
}

pub(crate) fn encode_receiving(header: Header, leader_term: Option<u64>) -> Bytes {
    let mut out = header.encode(KIND_RECEIVING);
    out.put_u64(leader_term.unwrap_or(0));
    out.into()
}

pub(crate) fn encode_removed(header: Header) -> Bytes {
    header.encode(KIND_REMOVED).into()
}

pub(crate) fn encode_forward(header: Header, forward: &Forward) -> Bytes {
    let payload = match forward.proposal.clone() {
        Proposal::Command(command) => Payload::Command(command),
        Proposal::Change(change) => Payload::Change(change),
    };

    let kind = if forward.is_join {
        KIND_FORWARDED_JOIN
    } else {
        KIND_FORWARD
    };
    let mut out = header.encode(kind);
    out.put_u64(forward.term);
    put_origin(&mut out, forward.origin);
    out.put_u64(forward.oldest);
    put_payload(&mut out, &payload);
    out.into()
}

pub(crate) fn encode_refusal(
    header: Header,
    term: u64,
    origin: Origin,
    error: ProposeError,
) -> Bytes {
    let mut out = header.encode(KIND_REFUSAL);
    out.put_u64(term);
    put_origin(&mut out, origin);

    if let ProposeError::MemberRemoved { id } = error {
        out.put_u8(1);
        out.put_u64(id.get());
    } else if let ProposeError::MemberNotFound { id } = error {
        out.put_u8(2);
        out.put_u64(id.get());
    } else if let ProposeError::QuorumLoss {
        id,
        reachable,
        remaining,
    } = error
    {
        out.put_u8(3);
        out.put_u64(id.get());
        out.put_u32(u32::try_from(reachable).unwrap_or(u32::MAX));
        out.put_u32(u32::try_from(remaining).unwrap_or(u32::MAX));
    } else {
        out.put_u8(0);
    }
    out.into()
}

pub(crate) fn encode_join(header: Header, context: &[u8]) -> Bytes {
    let mut out = header.encode(KIND_JOIN);
    put_bytes(&mut out, context);
    out.into()
}

pub(crate) fn encode_relayed(header: Header, message: &[u8]) -> Bytes {
    let mut out = header.encode(KIND_RELAYED);
    put_bytes(&mut out, message);
    out.into()
}

/// Encodes an engine message, or returns `None` for types that never leave this member.
///
/// Requests carry the sender's context, so that the receiver can reply even if the sender is not in
/// its log yet.
pub(crate) fn encode(
    message: &eraftpb::Message,
    cluster: u64,
    sender_context: &[u8],
    delays: Delays,
) -> Option<Bytes> {
    let kind = to_kind(message.get_msg_type())?;

    // This only estimates the encoded length, so that a large append or snapshot is not copied as the buffer grows.
    let size: usize = message
        .entries
        .iter()
        .map(|entry| entry.data.len() + entry.context.len() + 32)
        .sum();
    let mut out =
        Vec::with_capacity(112 + sender_context.len() + size + message.get_snapshot().data.len());

    out.put_u8(VERSION);
    out.put_u8(kind);
    out.put_u64(message.to);
    out.put_u64(message.from);
    out.put_u64(cluster);
    out.put_u64(message.term);
    out.put_u64(message.log_term);
    out.put_u64(message.index);
    out.put_u64(message.commit);
    out.put_u64(message.commit_term);
    out.put_u8(u8::from(message.reject));
    out.put_u64(message.reject_hint);

    let is_response = RESPONSES.contains(&kind);
    put_bytes(&mut out, if is_response { &[] } else { sender_context });

    put_bytes(&mut out, &message.context);

    // For reads, the engine passes the request's token as the data of a single dummy entry.
    match kind {
        KIND_READ | KIND_READ_RESPONSE => put_bytes(&mut out, &message.entries.first()?.data),
        _ => {
            out.put_u32(u32::try_from(message.entries.len()).ok()?);
            for entry in message.entries.iter() {
                put_entry(&mut out, &entry_from_engine(entry).ok()?);
            }
        }
    }

    put_bytes(&mut out, &message.get_snapshot().data);
    for delay in [delays.disk, delays.state_machine] {
        out.put_u16(u16::try_from(delay).unwrap_or(u16::MAX));
    }
    Some(out.into())
}

/// What the beginning of a message tells about it.
pub(crate) struct MessageStart {
    /// For a relayed message, this describes the one inside.
    pub(crate) is_snapshot: bool,
    pub(crate) header: Header,
    /// The header of the message inside.
    pub(crate) relayed: Option<Header>,
}

impl MessageStart {
    /// Two headers, and the length of the relayed message between them.
    #[cfg(feature = "tokio")]
    pub(crate) const LEN: usize = 2 * Header::LEN + 4;

    pub(crate) fn decode(mut input: Bytes) -> Result<Self, DecodeError> {
        let (kind, header) = Header::decode(&mut input)?;
        if kind != KIND_RELAYED {
            return Ok(Self {
                is_snapshot: kind == KIND_SNAPSHOT,
                header,
                relayed: None,
            });
        }

        input.take_u32()?;
        let (kind, inner) = Header::decode(&mut input)?;
        Ok(Self {
            is_snapshot: kind == KIND_SNAPSHOT,
            header,
            relayed: Some(inner),
        })
    }
}

/// Decodes a message, and checks everything that can be checked without the log.
pub(crate) fn decode(mut input: Bytes) -> Result<Frame, DecodeError> {
    let (kind, Header { to, from, cluster }) = Header::decode(&mut input)?;

    let content = match kind {
        KIND_REMOVED => Content::Removed,
        KIND_RECEIVING => Content::Receiving {
            leader_term: Some(input.take_index()?).filter(|term| *term != 0),
        },
        KIND_FORWARD | KIND_FORWARDED_JOIN => Content::Forward(take_forward(kind, &mut input)?),
        KIND_REFUSAL => Content::Refusal {
            term: input.take_index()?,
            origin: input.take_origin()?,
            error: take_refusal_reason(&mut input)?,
        },
        KIND_JOIN => Content::Join(input.take_bytes(MAX_CONTEXT_LEN)?),
        KIND_RELAYED => Content::Relayed(input.take_bytes(crate::MAX_MESSAGE_LEN)?),
        _ => take_engine_message(&mut input, kind, to, from)?,
    };
    if !input.is_empty() {
        return Err(DecodeError::TrailingBytes);
    }

    Ok(Frame {
        to,
        from,
        cluster,
        content,
    })
}

fn take_forward(kind: u8, input: &mut Bytes) -> Result<Forward, DecodeError> {
    let term = input.take_index()?;
    let origin = input.take_origin()?;
    let oldest = input.take_index()?;
    let proposal = match input.take_payload()? {
        Payload::Command(command) => Proposal::Command(command),
        Payload::Change(change) => Proposal::Change(change),
        Payload::Empty | Payload::Forwarded { .. } | Payload::Promotion(_) => {
            return Err(DecodeError::Invalid { field: "proposal" });
        }
    };

    Ok(Forward {
        term,
        origin,
        oldest,
        proposal,
        is_join: kind == KIND_FORWARDED_JOIN,
    })
}

fn take_refusal_reason(input: &mut Bytes) -> Result<ProposeError, DecodeError> {
    match input.take_u8()? {
        0 => Ok(ProposeError::Refused),
        1 => Ok(ProposeError::MemberRemoved {
            id: input.take_member()?,
        }),
        2 => Ok(ProposeError::MemberNotFound {
            id: input.take_member()?,
        }),
        3 => Ok(ProposeError::QuorumLoss {
            id: input.take_member()?,
            reachable: input.take_u32()?,
            remaining: input.take_u32()?,
        }),
        _ => Err(DecodeError::Invalid { field: "reason" }),
    }
}

fn take_engine_message(
    input: &mut Bytes,
    kind: u8,
    to: MemberId,
    from: MemberId,
) -> Result<Content, DecodeError> {
    let mut message = eraftpb::Message::default();
    message.set_msg_type(from_kind(kind).ok_or(DecodeError::Invalid {
        field: "message type",
    })?);
    message.to = to.get();
    message.from = from.get();
    message.term = input.take_index()?;
    message.log_term = input.take_index()?;
    message.index = input.take_index()?;
    message.commit = input.take_index()?;
    message.commit_term = input.take_index()?;
    message.reject = input.take_flag()?;
    message.reject_hint = input.take_index()?;
    let sender_context = input.take_bytes(MAX_CONTEXT_LEN)?;
    message.context = input.take_bytes(MAX_REQUEST_CONTEXT_LEN)?;

    message.set_entries(take_entries(input, kind)?.into());

    // `MAX_SNAPSHOT_LEN` limits the application's data, so leave room for the metadata that is encoded with it.
    let snapshot = input.take_bytes(MAX_SNAPSHOT_LEN + MAX_SNAPSHOT_LEN / 16)?;
    let delays = Delays {
        disk: input.take_u16()?.into(),
        state_machine: input.take_u16()?.into(),
    };
    if !snapshot.is_empty() {
        message.set_snapshot(snapshot_to_engine(snapshot)?);
    }

    check(&message, kind)?;
    Ok(Content::Engine {
        message: Box::new(message),
        sender_context,
        delays,
    })
}

fn take_entries(input: &mut Bytes, kind: u8) -> Result<Vec<eraftpb::Entry>, DecodeError> {
    if matches!(kind, KIND_READ | KIND_READ_RESPONSE) {
        let data = input.take_bytes(MAX_REQUEST_CONTEXT_LEN)?;
        return Ok(vec![eraftpb::Entry {
            data,
            ..eraftpb::Entry::default()
        }]);
    }

    let mut entries = Vec::new(); // without a capacity, because the count is untrusted
    for _ in 0..input.take_u32()? {
        entries.push(entry_to_engine(&input.take_entry()?));
    }
    Ok(entries)
}

/// Checks invariants that the engine takes for granted and could panic without.
fn check(message: &eraftpb::Message, kind: u8) -> Result<(), DecodeError> {
    // The engine sends a forwarded read without a term, and everything else with one.
    if (kind == KIND_READ) != (message.term == 0) {
        return Err(DecodeError::Invalid { field: "term" });
    }

    let snapshot = message.get_snapshot();
    let has_snapshot = !snapshot.is_empty();
    if has_snapshot != (kind == KIND_SNAPSHOT) || snapshot.get_metadata().term > message.term {
        return Err(DecodeError::Invalid { field: "snapshot" });
    }

    if matches!(kind, KIND_READ | KIND_READ_RESPONSE) {
        return Ok(());
    }
    if kind != KIND_APPEND && !message.entries.is_empty() {
        return Err(DecodeError::Invalid { field: "entries" });
    }

    // Entries have consecutive indices, and terms that do not decrease.
    let mut index = message.index;
    let mut term = message.log_term;
    for entry in message.entries.iter() {
        index += 1;
        let is_term_valid = entry.term != 0 && (term..=message.term).contains(&entry.term);
        if entry.index != index || !is_term_valid {
            return Err(DecodeError::Invalid { field: "entries" });
        }
        term = entry.term;
    }

    // The loop has checked this for every entry, but an append without entries carries a log term too.
    if term > message.term && kind == KIND_APPEND {
        return Err(DecodeError::Invalid { field: "term" });
    }
    Ok(())
}

fn to_kind(message: MessageType) -> Option<u8> {
    KINDS
        .iter()
        .find(|(_, known)| *known == message)
        .map(|(kind, _)| *kind)
}

fn from_kind(kind: u8) -> Option<MessageType> {
    KINDS
        .iter()
        .find(|(known, _)| *known == kind)
        .map(|(_, message)| *message)
}

const VERSION: u8 = 3;
const KIND_APPEND: u8 = 1;
const KIND_SNAPSHOT: u8 = 5;
const KIND_READ: u8 = 13;
const KIND_READ_RESPONSE: u8 = 14;
const KIND_RECEIVING: u8 = 249;
const KIND_FORWARDED_JOIN: u8 = 250;
const KIND_FORWARD: u8 = 251;
const KIND_REFUSAL: u8 = 252;
const KIND_JOIN: u8 = 253;
const KIND_RELAYED: u8 = 254;
const KIND_REMOVED: u8 = 255;
/// Limits the token with which the engine identifies a read or an election.
pub(crate) const MAX_REQUEST_CONTEXT_LEN: usize = 64;

/// Responses to append, vote, heartbeat, pre-vote and read messages.
const RESPONSES: [u8; 5] = [2, 4, 7, 9, KIND_READ_RESPONSE];

const KINDS: [(u8, MessageType); 12] = [
    (KIND_APPEND, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgRequestVote),
    (4, MessageType::MsgRequestVoteResponse),
    (KIND_SNAPSHOT, MessageType::MsgSnapshot),
    (6, MessageType::MsgHeartbeat),
    (7, MessageType::MsgHeartbeatResponse),
    (8, MessageType::MsgRequestPreVote),
    (9, MessageType::MsgRequestPreVoteResponse),
    (10, MessageType::MsgTimeoutNow),
    (KIND_READ, MessageType::MsgReadIndex),
    (KIND_READ_RESPONSE, MessageType::MsgReadIndexResp),
];
