//! serf's messages: bodies of memberlist's user messages with a type byte and a MessagePack map.

use crate::wire::{Reader, WireError, Writer};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Message<'a> {
    Leave(Intent<'a>),
    Join(Intent<'a>),
    UserEvent(UserEventMessage<'a>),
    /// A valid message that we do not act on, such as a query.
    Other,
}

/// A member's announcement that it has joined or is leaving.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Intent<'a> {
    pub(super) ltime: u64,
    pub(super) node: &'a str,
    /// Only for leaves: remove the member from the list.
    pub(super) prune: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct UserEventMessage<'a> {
    pub(super) ltime: u64,
    pub(super) name: &'a str,
    pub(super) payload: &'a [u8],
    pub(super) coalesce: bool,
}

impl<'a> Message<'a> {
    pub(super) fn parse(body: &'a [u8]) -> Result<Self, WireError> {
        let (&tag, rest) = body.split_first().ok_or(WireError::Truncated)?;
        let mut r = Reader(rest);
        match tag {
            LEAVE => Intent::parse(&mut r).map(Self::Leave),
            JOIN => Intent::parse(&mut r).map(Self::Join),
            USER_EVENT => UserEventMessage::parse(&mut r).map(Self::UserEvent),
            PUSH_PULL | QUERY | RESPONSE | CONFLICT | KEY_REQUEST | KEY_RESPONSE | RELAY => {
                Ok(Self::Other)
            }
            other => Err(WireError::UnknownType(other)),
        }
    }
}

impl<'a> Intent<'a> {
    fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut intent = Self {
            ltime: 0,
            node: "",
            prune: false,
        };

        r.map(|key, r| {
            match key {
                b"LTime" => intent.ltime = r.uint()?,
                b"Node" => intent.node = r.text()?,
                b"Prune" => intent.prune = r.bool()?,
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(intent)
    }

    pub(super) fn leave_message(self) -> Vec<u8> {
        let mut out = vec![LEAVE];
        let mut w = Writer(&mut out);
        w.map(3);
        w.key("LTime").uint(self.ltime);
        w.key("Node").raw(self.node.as_bytes());
        w.key("Prune").bool(self.prune);
        out
    }

    pub(super) fn join_message(self) -> Vec<u8> {
        let mut out = vec![JOIN];
        let mut w = Writer(&mut out);
        w.map(2);
        w.key("LTime").uint(self.ltime);
        w.key("Node").raw(self.node.as_bytes());
        out
    }
}

impl<'a> UserEventMessage<'a> {
    pub(super) fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut event = Self::default();
        r.map(|key, r| {
            match key {
                b"LTime" => event.ltime = r.uint()?,
                b"Name" => event.name = r.text()?,
                b"Payload" => event.payload = r.optional()?.unwrap_or_default(),
                b"CC" => event.coalesce = r.bool()?,
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(event)
    }

    pub(super) fn to_vec(self) -> Vec<u8> {
        let mut out = vec![USER_EVENT];
        let mut w = Writer(&mut out);
        w.map(4);
        w.key("CC").bool(self.coalesce);
        w.key("LTime").uint(self.ltime);
        w.key("Name").raw(self.name.as_bytes());
        w.key("Payload").raw(self.payload);
        out
    }
}

impl Writer<'_> {
    /// Writes the header of a map of any length, using MessagePack's `map 32` for large ones.
    pub(super) fn long_map(&mut self, len: usize) {
        match u8::try_from(len) {
            Ok(len) => self.map(len),
            Err(_) => {
                let len = u32::try_from(len).unwrap_or(u32::MAX);
                self.0.push(0xdf);
                self.0.extend_from_slice(&len.to_be_bytes());
            }
        }
    }

    /// Writes the header of an array as MessagePack's `fixarray`, `array 16` or `array 32`.
    pub(super) fn array(&mut self, len: usize) {
        match u16::try_from(len) {
            Ok(len @ 0..=15) => self.0.push(0x90 | len.to_be_bytes()[1]),
            Ok(len) => {
                self.0.push(0xdc);
                self.0.extend_from_slice(&len.to_be_bytes());
            }
            Err(_) => {
                let len = u32::try_from(len).unwrap_or(u32::MAX);
                self.0.push(0xdd);
                self.0.extend_from_slice(&len.to_be_bytes());
            }
        }
    }
}

const LEAVE: u8 = 0;
const JOIN: u8 = 1;
pub(super) const PUSH_PULL: u8 = 2;
const USER_EVENT: u8 = 3;
const QUERY: u8 = 4;
const RESPONSE: u8 = 5;
const CONFLICT: u8 = 6;
const KEY_REQUEST: u8 = 7;
const KEY_RESPONSE: u8 = 8;
const RELAY: u8 = 9;
