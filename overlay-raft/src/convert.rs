//! Conversions between our types and the engine's (the `raft` crate).

use bytes::{BufMut, Bytes};
use raft::eraftpb::{self, ConfState, EntryType};

use crate::codec::{Decode, put_bytes, put_origin, put_snapshot_header};
use crate::log::{Entry, HardState, MemberChange, Members, Payload, Snapshot};
use crate::{DecodeError, MemberId};

impl Snapshot {
    /// Encodes the snapshot, for instance for a backup.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        encode_snapshot(self)
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    ///
    /// Fails if the data is corrupt or uses an incompatible format.
    pub fn from_bytes(encoded: Bytes) -> Result<Self, DecodeError> {
        decode_snapshot(encoded)
    }
}

pub(crate) fn entry_to_engine(entry: &Entry) -> eraftpb::Entry {
    let mut raft = payload_to_engine(&entry.payload);
    raft.index = entry.index;
    raft.term = entry.term;
    raft
}

/// Stores the kind of command in the entry's `context`. A plain command has one marker byte, which
/// distinguishes an empty command from a new leader's no-op entry. A forwarded command has its
/// origin.
pub(crate) fn payload_to_engine(payload: &Payload) -> eraftpb::Entry {
    let mut raft = eraftpb::Entry::default();

    match payload {
        Payload::Empty => {}
        Payload::Command(command) => {
            raft.data = command.clone();
            raft.context = Bytes::from_static(&[COMMAND]);
        }
        Payload::Forwarded { origin, command } => {
            let mut context = Vec::new();
            put_origin(&mut context, *origin);
            raft.data = command.clone();
            raft.context = context.into();
        }
        Payload::Change(change) => {
            raft.set_entry_type(EntryType::EntryConfChange);
            // A new member starts as a learner, so that it does not count towards the quorum while
            // it catches up. A `Promotion` makes it a voter.
            let (kind, id) = match change {
                MemberChange::Add { id, context } => {
                    raft.context = Bytes::copy_from_slice(context);
                    (ADD_LEARNER, id)
                }
                MemberChange::Remove { id } => (REMOVE, id),
            };
            raft.data = encode_change(kind, id.get());
        }
        Payload::Promotion(id) => {
            raft.set_entry_type(EntryType::EntryConfChange);
            raft.data = encode_change(ADD_VOTER, id.get());
        }
    }
    raft
}

pub(crate) fn entry_from_engine(raft: &eraftpb::Entry) -> Result<Entry, DecodeError> {
    let payload = match raft.get_entry_type() {
        EntryType::EntryNormal if raft.context.is_empty() => Payload::Empty,
        EntryType::EntryNormal if raft.context.len() == 1 => Payload::Command(raft.data.clone()),
        EntryType::EntryNormal => Payload::Forwarded {
            origin: raft.context.clone().take_origin()?,
            command: raft.data.clone(),
        },
        EntryType::EntryConfChange => {
            let (kind, id) = decode_change(&raft.data)?;
            match kind {
                ADD_LEARNER => Payload::Change(MemberChange::Add {
                    id,
                    context: raft.context.to_vec(),
                }),
                ADD_VOTER => Payload::Promotion(id),
                _ => Payload::Change(MemberChange::Remove { id }),
            }
        }
        EntryType::EntryConfChangeV2 => {
            return Err(DecodeError::Invalid {
                field: "entry type",
            });
        }
    };

    Ok(Entry {
        index: raft.index,
        term: raft.term,
        payload,
    })
}

pub(crate) fn hard_state_to_engine(hard: &HardState) -> eraftpb::HardState {
    eraftpb::HardState {
        term: hard.term,
        vote: hard.vote.map_or(0, MemberId::get),
        commit: hard.commit,
        ..eraftpb::HardState::default()
    }
}

pub(crate) fn hard_state_from_engine(member: MemberId, raft: &eraftpb::HardState) -> HardState {
    HardState {
        member,
        term: raft.term,
        vote: MemberId::from_engine(raft.vote),
        commit: raft.commit,
    }
}

pub(crate) fn conf_state(membership: &Members) -> ConfState {
    let voters: Vec<u64> = membership.voters().map(MemberId::get).collect();
    let learners: Vec<u64> = membership.learners.iter().map(|id| id.get()).collect();
    ConfState::from((voters, learners))
}

/// The whole snapshot as bytes: index, term, members, data.
pub(crate) fn encode_snapshot(snapshot: &Snapshot) -> Bytes {
    let mut out = Vec::with_capacity(snapshot.data.len() + 256);
    put_snapshot_header(&mut out, snapshot);
    put_bytes(&mut out, &snapshot.data);
    out.into()
}

/// Wraps an encoded snapshot for the engine, which carries the bytes as opaque data.
pub(crate) fn snapshot_to_engine(encoded: Bytes) -> Result<eraftpb::Snapshot, DecodeError> {
    let snapshot = decode_snapshot(encoded.clone())?;

    let mut raft = eraftpb::Snapshot::default();
    let metadata = raft.mut_metadata();
    metadata.index = snapshot.index;
    metadata.term = snapshot.term;
    metadata.set_conf_state(conf_state(&snapshot.membership));
    raft.data = encoded;
    Ok(raft)
}

pub(crate) fn decode_snapshot(mut encoded: Bytes) -> Result<Snapshot, DecodeError> {
    let snapshot = encoded.take_snapshot()?;
    if !encoded.is_empty() {
        return Err(DecodeError::TrailingBytes);
    }
    Ok(snapshot)
}

/// Encodes the engine's `ConfChange` as a Protocol Buffers message. We do this and the decoding by
/// hand, so that the engine never has to parse untrusted bytes.
fn encode_change(kind: u8, id: u64) -> Bytes {
    let mut out = vec![TAG_KIND, kind, TAG_ID];

    // The id is a varint, with seven bits per byte, least significant first.
    let mut remaining = id;
    while remaining >= 0x80 {
        out.put_u8(low_seven_bits(remaining) | 0x80);
        remaining >>= 7;
    }
    out.put_u8(low_seven_bits(remaining));
    out.into()
}

fn low_seven_bits(value: u64) -> u8 {
    let [.., low] = value.to_be_bytes();
    low & 0x7f
}

fn decode_change(data: &[u8]) -> Result<(u8, MemberId), DecodeError> {
    let invalid = DecodeError::Invalid {
        field: "member change",
    };
    let [
        TAG_KIND,
        kind @ (ADD_VOTER | REMOVE | ADD_LEARNER),
        TAG_ID,
        varint @ ..,
    ] = data
    else {
        return Err(invalid);
    };

    let mut id: u64 = 0;
    for (position, byte) in varint.iter().enumerate().take(10) {
        id |= u64::from(byte & 0x7f) << (7 * position).min(63);
    }

    let member = MemberId::from_engine(id).ok_or(invalid)?;

    // Only the canonical encoding is accepted. This also rejects trailing bytes.
    if encode_change(*kind, id) != data {
        return Err(invalid);
    }
    Ok((*kind, member))
}

const COMMAND: u8 = 1;
const TAG_KIND: u8 = 0x10;
const TAG_ID: u8 = 0x18;
// `ConfChangeType` of the engine.
const ADD_VOTER: u8 = 0;
const REMOVE: u8 = 1;
const ADD_LEARNER: u8 = 2;

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Message, MessageType};
    use raft::storage::MemStorage;
    use raft::{Config, RawNode};

    use super::*;

    #[test]
    fn the_engine_can_decode_member_changes() {
        for id in [1, 127, 128, 300, 1 << 40, u64::MAX] {
            for kind in [ADD_VOTER, REMOVE, ADD_LEARNER] {
                let data = encode_change(kind, id);
                assert_eq!(decode_change(&data), Ok((kind, MemberId::new(id).unwrap())));
                assert!(engine_accepts(data));
            }
        }
        assert!(
            !engine_accepts(Bytes::from_static(&[TAG_KIND])),
            "invalid bytes are rejected"
        );
    }

    fn engine_accepts(data: Bytes) -> bool {
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let config = Config {
            id: 1,
            ..Config::default()
        };
        let store = MemStorage::new_with_conf_state((vec![1], vec![]));
        let mut node = RawNode::new(&config, store, &logger).unwrap();
        node.campaign().unwrap();
        let mut entry = eraftpb::Entry {
            data,
            ..eraftpb::Entry::default()
        };
        entry.set_entry_type(EntryType::EntryConfChange);
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        node.raft.step(message).is_ok()
    }
}
