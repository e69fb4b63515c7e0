//! The encoding of entries, memberships and snapshots, shared by the wire format and the log store.

use bytes::{Buf, BufMut, Bytes};

use crate::log::{
    Entry, MAX_COMMAND_LEN, MAX_CONTEXT_LEN, MAX_SNAPSHOT_LEN, MemberChange, Members, Origin,
    Payload, Snapshot,
};
use crate::{DecodeError, MemberId};

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.put_slice(bytes);
}

pub(crate) fn put_len(out: &mut Vec<u8>, len: usize) {
    let len = u32::try_from(len);
    debug_assert!(len.is_ok(), "lengths are limited before they are encoded");
    out.put_u32(len.unwrap_or(u32::MAX));
}

pub(crate) fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    out.put_u64(entry.index);
    out.put_u64(entry.term);
    put_payload(out, &entry.payload);
}

pub(crate) fn put_origin(out: &mut Vec<u8>, origin: Origin) {
    out.put_u64(origin.run);
    out.put_u64(origin.number);
}

pub(crate) fn put_payload(out: &mut Vec<u8>, payload: &Payload) {
    match payload {
        Payload::Empty => out.put_u8(0),
        Payload::Command(command) => {
            out.put_u8(1);
            put_bytes(out, command);
        }
        Payload::Change(MemberChange::Add { id, context }) => {
            out.put_u8(2);
            out.put_u64(id.get());
            put_bytes(out, context);
        }
        Payload::Change(MemberChange::Remove { id }) => {
            out.put_u8(3);
            out.put_u64(id.get());
        }
        Payload::Promotion(id) => {
            out.put_u8(4);
            out.put_u64(id.get());
        }
        Payload::Forwarded { origin, command } => {
            out.put_u8(5);
            put_origin(out, *origin);
            put_bytes(out, command);
        }
    }
}

/// Writes a snapshot's metadata, without its data.
pub(crate) fn put_snapshot_header(out: &mut Vec<u8>, snapshot: &Snapshot) {
    out.put_u64(snapshot.index);
    out.put_u64(snapshot.term);
    put_membership(out, &snapshot.membership);
}

pub(crate) fn put_membership(out: &mut Vec<u8>, membership: &Members) {
    out.put_u64(membership.cluster);
    put_len(out, membership.members.len());
    for (id, context) in &membership.members {
        out.put_u64(id.get());
        out.put_u8(u8::from(membership.learners.contains(id)));
        put_bytes(out, context);
    }

    put_len(out, membership.removed.len());
    for id in &membership.removed {
        out.put_u64(id.get());
    }
}

/// The decoding counterparts of the `put_*` functions. Each consumes bytes from the front of the
/// input.
pub(crate) trait Decode {
    fn take_u8(&mut self) -> Result<u8, DecodeError>;
    fn take_u16(&mut self) -> Result<u16, DecodeError>;
    fn take_u32(&mut self) -> Result<usize, DecodeError>;
    fn take_u64(&mut self) -> Result<u64, DecodeError>;
    fn take_bytes(&mut self, max: usize) -> Result<Bytes, DecodeError>;
    /// Reads an index or term, rejecting values large enough to overflow later arithmetic.
    fn take_index(&mut self) -> Result<u64, DecodeError>;

    fn take_flag(&mut self) -> Result<bool, DecodeError> {
        match self.take_u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Invalid { field: "flag" }),
        }
    }

    fn take_member(&mut self) -> Result<MemberId, DecodeError> {
        MemberId::from_engine(self.take_u64()?).ok_or(DecodeError::Invalid { field: "member id" })
    }

    fn take_entry(&mut self) -> Result<Entry, DecodeError> {
        Ok(Entry {
            index: self.take_index()?,
            term: self.take_index()?,
            payload: self.take_payload()?,
        })
    }

    fn take_origin(&mut self) -> Result<Origin, DecodeError> {
        Ok(Origin {
            run: self.take_u64()?,
            number: self.take_index()?,
        })
    }

    fn take_payload(&mut self) -> Result<Payload, DecodeError> {
        let payload = match self.take_u8()? {
            0 => Payload::Empty,
            1 => Payload::Command(self.take_bytes(MAX_COMMAND_LEN)?),
            2 => {
                let id = self.take_member()?;
                let context = self.take_bytes(MAX_CONTEXT_LEN)?.to_vec();
                Payload::Change(MemberChange::Add { id, context })
            }
            3 => Payload::Change(MemberChange::Remove {
                id: self.take_member()?,
            }),
            4 => Payload::Promotion(self.take_member()?),
            5 => Payload::Forwarded {
                origin: self.take_origin()?,
                command: self.take_bytes(MAX_COMMAND_LEN)?,
            },
            _ => {
                return Err(DecodeError::Invalid {
                    field: "entry type",
                });
            }
        };
        Ok(payload)
    }

    fn take_membership(&mut self) -> Result<Members, DecodeError> {
        let mut membership = Members {
            cluster: self.take_u64()?,
            ..Members::default()
        };

        // The counts are untrusted, so nothing is preallocated. An inflated count just runs out of input.
        for _ in 0..self.take_u32()? {
            let id = self.take_member()?;
            if self.take_flag()? {
                membership.learners.insert(id);
            }
            let context = self.take_bytes(MAX_CONTEXT_LEN)?;
            membership.members.insert(id, context.to_vec());
        }

        for _ in 0..self.take_u32()? {
            membership.removed.insert(self.take_member()?);
        }

        // The id of a removed member is never reused, so it cannot be in both sets.
        let has_removed_member = membership
            .members
            .keys()
            .any(|id| membership.removed.contains(id));
        if has_removed_member {
            return Err(DecodeError::Invalid {
                field: "membership",
            });
        }
        Ok(membership)
    }

    fn take_snapshot_header(&mut self) -> Result<Snapshot, DecodeError> {
        let index = self.take_index()?;
        let term = self.take_index()?;
        let membership = self.take_membership()?;

        // Even the bootstrap snapshot has index 1, term 1 and a voter.
        if index == 0 || term == 0 || membership.voters().next().is_none() {
            return Err(DecodeError::Invalid { field: "snapshot" });
        }

        Ok(Snapshot {
            index,
            term,
            membership,
            data: Bytes::new(),
        })
    }

    fn take_snapshot(&mut self) -> Result<Snapshot, DecodeError> {
        let mut snapshot = self.take_snapshot_header()?;
        snapshot.data = self.take_bytes(MAX_SNAPSHOT_LEN)?;
        Ok(snapshot)
    }
}

impl Decode for Bytes {
    fn take_u8(&mut self) -> Result<u8, DecodeError> {
        self.try_get_u8().map_err(|_| DecodeError::Truncated)
    }

    fn take_u16(&mut self) -> Result<u16, DecodeError> {
        self.try_get_u16().map_err(|_| DecodeError::Truncated)
    }

    fn take_u32(&mut self) -> Result<usize, DecodeError> {
        let value = self.try_get_u32().map_err(|_| DecodeError::Truncated)?;
        usize::try_from(value).map_err(|_| DecodeError::TooLong)
    }

    fn take_u64(&mut self) -> Result<u64, DecodeError> {
        self.try_get_u64().map_err(|_| DecodeError::Truncated)
    }

    fn take_index(&mut self) -> Result<u64, DecodeError> {
        let value = self.take_u64()?;
        if value > MAX_INDEX {
            return Err(DecodeError::Invalid {
                field: "index or term",
            });
        }
        Ok(value)
    }

    fn take_bytes(&mut self, max: usize) -> Result<Bytes, DecodeError> {
        let len = self.take_u32()?;
        if len > max {
            return Err(DecodeError::TooLong);
        }
        if len > self.len() {
            return Err(DecodeError::Truncated);
        }

        // This shares the input's buffer instead of copying it.
        Ok(self.split_to(len))
    }
}

/// Far beyond any real index or term, while leaving plenty of headroom below `u64::MAX`.
const MAX_INDEX: u64 = 1 << 60;
