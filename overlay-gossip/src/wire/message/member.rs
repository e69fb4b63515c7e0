//! Messages about the state of members.

use std::net::SocketAddr;

use super::ip_from_bytes;
use crate::ProtocolVersions;
use crate::wire::{Reader, WireError, Writer, tag};

/// The body of a suspect or dead message.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct FailureReport<'a> {
    /// Incarnation of the member that the report refers to.
    pub incarnation: u32,
    /// Name of the member.
    pub node: &'a str,
    /// The name of the reporter. A dead message in which this equals `node` is a graceful leave.
    pub from: &'a str,
    /// Extension: a connection from `from` to `node` was refused.
    pub refused: bool,
    /// Extension: `from` failed to reach `node` over both UDP and TCP.
    pub probed: bool,
}

/// The body of an alive message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Alive<'a> {
    /// Incarnation of the member.
    pub incarnation: u32,
    /// Name of the member.
    pub node: &'a str,
    /// Its IP address, 4 or 16 bytes.
    pub addr: &'a [u8],
    /// Its port, or 0 for the default.
    pub port: u16,
    /// Its metadata.
    pub metadata: Option<&'a [u8]>,
    /// Its protocol versions.
    pub versions: Option<ProtocolVersions>,
}

impl<'a> FailureReport<'a> {
    /// A report without evidence.
    pub(crate) fn new(incarnation: u32, node: &'a str, from: &'a str) -> Self {
        Self {
            incarnation,
            node,
            from,
            ..Self::default()
        }
    }

    pub(super) fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut report = Self::default();
        r.map(|key, r| {
            match key {
                b"Incarnation" => report.incarnation = r.u32()?,
                b"Node" => report.node = r.text()?,
                b"From" => report.from = r.text()?,
                b"Rf" => report.refused = r.bool()?,
                b"Pb" => report.probed = r.bool()?,
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(report)
    }

    pub(super) fn emit(&self, tag: u8, out: &mut Vec<u8>) {
        out.push(tag);
        let mut w = Writer(out);

        // Extension fields are only written when set, so a plain report is identical to memberlist's.
        w.map(3 + u8::from(self.refused) + u8::from(self.probed));
        w.key("From").raw(self.from.as_bytes());
        w.key("Incarnation").uint(u64::from(self.incarnation));
        w.key("Node").raw(self.node.as_bytes());
        if self.probed {
            w.key("Pb").bool(true);
        }
        if self.refused {
            w.key("Rf").bool(true);
        }
    }
}

impl<'a> Alive<'a> {
    /// The member's address; `None` if it is invalid.
    #[must_use]
    pub fn socket_addr(&self, default_port: u16) -> Option<SocketAddr> {
        let port = if self.port == 0 {
            default_port
        } else {
            self.port
        };
        ip_from_bytes(self.addr).map(|ip| SocketAddr::new(ip, port))
    }

    pub(super) fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut alive = Self {
            incarnation: 0,
            node: "",
            addr: &[],
            port: 0,
            metadata: None,
            versions: None,
        };

        r.map(|key, r| {
            match key {
                b"Incarnation" => alive.incarnation = r.u32()?,
                b"Node" => alive.node = r.text()?,
                b"Addr" => alive.addr = r.optional()?.unwrap_or_default(),
                b"Port" => alive.port = r.u16()?,
                b"Meta" => alive.metadata = r.optional()?,
                b"Vsn" => alive.versions = r.optional()?.and_then(ProtocolVersions::from_bytes),
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(alive)
    }

    pub(super) fn emit(&self, out: &mut Vec<u8>) {
        out.push(tag::ALIVE);
        let mut w = Writer(out);
        w.map(6);
        w.key("Addr").raw(self.addr);
        w.key("Incarnation").uint(u64::from(self.incarnation));
        w.key("Meta").optional(self.metadata);
        w.key("Node").raw(self.node.as_bytes());
        w.key("Port").uint(u64::from(self.port));
        w.versions(self.versions);
    }
}

impl Writer<'_> {
    /// The field `Vsn`.
    pub(in crate::wire) fn versions(&mut self, versions: Option<ProtocolVersions>) {
        let bytes = versions.map(ProtocolVersions::to_bytes);
        self.key("Vsn")
            .optional(bytes.as_ref().map(<[u8; 6]>::as_slice));
    }
}
