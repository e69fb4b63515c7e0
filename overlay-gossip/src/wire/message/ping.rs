//! Pings and their replies.

use std::net::SocketAddr;

use super::ip_from_bytes;
use crate::wire::{Reader, WireError, Writer, tag};

/// Asks a member for an [`Ack`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Ping<'a> {
    /// The sequence number, echoed in the ack.
    pub seq: u32,
    /// The name of the intended recipient.
    pub node: &'a str,
    /// The sender.
    pub source: Source<'a>,
    /// Extension: a digest of the sender's member list.
    pub digest: Option<u64>,
    /// Extension: per-bucket digests of the member list, 4 bytes each.
    pub buckets: Option<&'a [u8]>,
    /// Extension, TCP only: asks the receiver to hold the connection open, so that the sender
    /// notices when its process exits.
    pub monitor: bool,
}

/// Asks a member to ping another one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct IndirectPing<'a> {
    /// The sequence number, echoed in the ack or nack.
    pub seq: u32,
    /// IP address of the target, 4 or 16 bytes.
    pub target: &'a [u8],
    /// The target's port, or 0 for the default.
    pub port: u16,
    /// Name of the target.
    pub node: &'a str,
    /// Whether the sender wants a [`Nack`](super::Message::Nack) if the target does not reply.
    pub nack: bool,
    /// The sender.
    pub source: Source<'a>,
}

/// The reply to a [`Ping`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ack<'a> {
    /// Sequence number of the ping.
    pub seq: u32,
    /// Application data. serf uses this for its network coordinates.
    pub payload: Option<&'a [u8]>,
    /// Extension: a digest of the sender's member list.
    pub digest: Option<u64>,
    /// Extension: per-bucket digests of the member list, 4 bytes each.
    pub buckets: Option<&'a [u8]>,
    /// Omit the `Payload` field instead of encoding nil. This marks a reply to a ping with a
    /// digest.
    pub(crate) omit_payload: bool,
}

/// Sender of a ping. Replies can go to this address instead of the source address of the datagram.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Source<'a> {
    /// IP address, 4 or 16 bytes.
    pub addr: &'a [u8],
    /// The port, or 0 if no address was given.
    pub port: u16,
    /// Name of the sender.
    pub node: &'a str,
}

impl<'a> Ping<'a> {
    /// A ping without extensions.
    pub fn new(seq: u32, node: &'a str, source: Source<'a>) -> Self {
        Self {
            seq,
            node,
            source,
            digest: None,
            buckets: None,
            monitor: false,
        }
    }

    pub(super) fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut ping = Self::new(0, "", Source::default());
        r.map(|key, r| {
            match key {
                b"SeqNo" => ping.seq = r.u32()?,
                b"Node" => ping.node = r.text()?,
                b"Dg" => ping.digest = Some(r.uint()?),
                b"Db" => ping.buckets = r.optional()?,
                b"Watch" => ping.monitor = r.bool()?,
                _ => return ping.source.parse_field(key, r),
            }
            Ok(true)
        })?;
        Ok(ping)
    }

    pub(super) fn emit(&self, out: &mut Vec<u8>) {
        out.push(tag::PING);
        let mut w = Writer(out);
        let extensions = u8::from(self.digest.is_some())
            + u8::from(self.buckets.is_some())
            + u8::from(self.monitor);
        w.map(2 + self.source.field_count() + extensions);

        if let Some(buckets) = self.buckets {
            w.key("Db").raw(buckets);
        }
        if let Some(digest) = self.digest {
            w.key("Dg").uint(digest);
        }
        w.key("Node").raw(self.node.as_bytes());
        w.key("SeqNo").uint(u64::from(self.seq));
        self.source.emit(&mut w);
        if self.monitor {
            w.key("Watch").bool(true);
        }
    }
}

impl<'a> IndirectPing<'a> {
    pub(super) fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut ping = Self {
            seq: 0,
            target: &[],
            port: 0,
            node: "",
            nack: false,
            source: Source::default(),
        };

        r.map(|key, r| {
            match key {
                b"SeqNo" => ping.seq = r.u32()?,
                b"Target" => ping.target = r.raw()?,
                b"Port" => ping.port = r.u16()?,
                b"Node" => ping.node = r.text()?,
                b"Nack" => ping.nack = r.bool()?,
                _ => return ping.source.parse_field(key, r),
            }
            Ok(true)
        })?;
        Ok(ping)
    }

    pub(super) fn emit(&self, out: &mut Vec<u8>) {
        out.push(tag::INDIRECT_PING);
        let mut w = Writer(out);
        w.map(5 + self.source.field_count());
        w.key("Nack").bool(self.nack);
        w.key("Node").raw(self.node.as_bytes());
        w.key("Port").uint(u64::from(self.port));
        w.key("SeqNo").uint(u64::from(self.seq));
        self.source.emit(&mut w);
        w.key("Target").raw(self.target);
    }
}

impl<'a> Ack<'a> {
    /// An ack without payload and extensions.
    pub fn new(seq: u32) -> Self {
        Self {
            seq,
            payload: None,
            digest: None,
            buckets: None,
            omit_payload: false,
        }
    }

    pub(super) fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        // Assume that the payload was omitted until its key turns up, since a nil payload is not the same.
        let mut ack = Self {
            omit_payload: true,
            ..Self::new(0)
        };

        r.map(|key, r| {
            match key {
                b"SeqNo" => ack.seq = r.u32()?,
                b"Payload" => {
                    ack.payload = r.optional()?;
                    ack.omit_payload = false;
                }
                b"Dg" => ack.digest = Some(r.uint()?),
                b"Db" => ack.buckets = r.optional()?,
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(ack)
    }

    pub(super) fn emit(&self, out: &mut Vec<u8>) {
        out.push(tag::ACK);
        let mut w = Writer(out);
        let has_payload = self.payload.is_some() || !self.omit_payload;
        let extensions = u8::from(self.digest.is_some()) + u8::from(self.buckets.is_some());
        w.map(1 + u8::from(has_payload) + extensions);

        if let Some(buckets) = self.buckets {
            w.key("Db").raw(buckets);
        }
        if let Some(digest) = self.digest {
            w.key("Dg").uint(digest);
        }
        if has_payload {
            w.key("Payload").optional(self.payload);
        }
        w.key("SeqNo").uint(u64::from(self.seq));
    }
}

impl<'a> Source<'a> {
    /// The address for replies; `None` if it is absent.
    #[must_use]
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        if self.port == 0 {
            return None;
        }
        ip_from_bytes(self.addr).map(|ip| SocketAddr::new(ip, self.port))
    }

    fn parse_field(&mut self, key: &[u8], r: &mut Reader<'a>) -> Result<bool, WireError> {
        match key {
            b"SourceAddr" => self.addr = r.optional()?.unwrap_or_default(),
            b"SourcePort" => self.port = r.u16()?,
            b"SourceNode" => self.node = r.text()?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn field_count(&self) -> u8 {
        u8::from(!self.addr.is_empty()) + u8::from(self.port != 0) + u8::from(!self.node.is_empty())
    }

    fn emit(&self, w: &mut Writer<'_>) {
        if !self.addr.is_empty() {
            w.key("SourceAddr").raw(self.addr);
        }
        if !self.node.is_empty() {
            w.key("SourceNode").raw(self.node.as_bytes());
        }
        if self.port != 0 {
            w.key("SourcePort").uint(u64::from(self.port));
        }
    }
}
