//! Messages of queries.

use std::net::SocketAddr;
use std::time::Duration;

use super::{CONFLICT, QUERY, RELAY, RESPONSE};
use crate::serf::Tags;
use crate::wire::message::{IpBytes, ip_from_bytes};
use crate::wire::{Reader, WireError, Writer};
use crate::{Member, MemberState};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::serf) struct QueryMessage<'a> {
    pub(in crate::serf) ltime: u64,
    pub(in crate::serf) id: u32,
    /// Address for responses.
    pub(in crate::serf) reply_to: Option<SocketAddr>,
    /// Name of the sender; absent before serf 0.9.
    pub(in crate::serf) from: &'a str,
    pub(in crate::serf) flags: u64,
    /// Number of members that relay each response.
    pub(in crate::serf) relay: u8,
    pub(in crate::serf) timeout: Duration,
    pub(in crate::serf) name: &'a str,
    pub(in crate::serf) payload: &'a [u8],
    /// An encoded array of filters; empty: none.
    pub(in crate::serf) filters: &'a [u8],
}

/// An ack or a response.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::serf) struct ResponseMessage<'a> {
    pub(in crate::serf) ltime: u64,
    pub(in crate::serf) id: u32,
    pub(in crate::serf) from: &'a str,
    /// `None`: an ack.
    pub(in crate::serf) payload: Option<&'a [u8]>,
}

/// A response that the receiver passes on.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::serf) struct RelayMessage<'a> {
    pub(in crate::serf) to: SocketAddr,
    /// The encoded response.
    pub(in crate::serf) response: &'a [u8],
}

impl<'a> QueryMessage<'a> {
    /// The receivers acknowledge the query.
    pub(in crate::serf) const ACK: u64 = 1;
    /// The receivers do not relay the query.
    const NO_BROADCAST: u64 = 2;

    pub(super) fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut query = Self::default();
        let (mut ip, mut port): (&[u8], u16) = (&[], 0);
        r.map(|key, r| {
            match key {
                b"LTime" => query.ltime = r.uint()?,
                b"ID" => query.id = r.u32()?,
                b"Addr" => ip = r.optional()?.unwrap_or_default(),
                b"Port" => port = r.u16()?,
                b"SourceNode" => query.from = r.text()?,
                b"Flags" => query.flags = r.uint()?,
                b"RelayFactor" => {
                    query.relay = u8::try_from(r.uint()?).map_err(|_| WireError::Malformed)?
                }
                b"Timeout" => query.timeout = Duration::from_nanos(r.uint()?),
                b"Name" => query.name = r.text()?,
                b"Payload" => query.payload = r.optional()?.unwrap_or_default(),
                b"Filters" => {
                    let start = r.0;
                    r.skip()?;
                    query.filters = start.get(..start.len() - r.0.len()).unwrap_or_default();
                }
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        query.reply_to = ip_from_bytes(ip).map(|ip| SocketAddr::new(ip, port));
        Ok(query)
    }

    pub(in crate::serf) fn to_vec(self) -> Vec<u8> {
        let mut out = vec![QUERY];
        let mut w = Writer(&mut out);
        let ip = self.reply_to.map(|addr| IpBytes::new(addr.ip()));
        w.map(11);
        w.key("Addr").optional(ip.as_ref().map(IpBytes::as_slice));
        w.key("Filters");
        if self.filters.is_empty() {
            w.optional(None);
        } else {
            w.0.extend_from_slice(self.filters);
        }
        w.key("Flags").uint(self.flags);
        w.key("ID").uint(u64::from(self.id));
        w.key("LTime").uint(self.ltime);
        w.key("Name").raw(self.name.as_bytes());
        w.key("Payload").raw(self.payload);
        w.key("Port")
            .uint(self.reply_to.map_or(0, |addr| addr.port()).into());
        w.key("RelayFactor").uint(self.relay.into());
        w.key("SourceNode").raw(self.from.as_bytes());
        w.key("Timeout")
            .uint(u64::try_from(self.timeout.as_nanos()).unwrap_or(u64::MAX));
        out
    }

    pub(in crate::serf) fn wants_ack(&self) -> bool {
        self.flags & Self::ACK != 0
    }

    pub(in crate::serf) fn is_broadcast(&self) -> bool {
        self.flags & Self::NO_BROADCAST == 0
    }
}

impl<'a> ResponseMessage<'a> {
    pub(super) fn parse(r: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut response = Self {
            ltime: 0,
            id: 0,
            from: "",
            payload: None,
        };
        let (mut flags, mut payload): (u64, &[u8]) = (0, &[]);
        r.map(|key, r| {
            match key {
                b"LTime" => response.ltime = r.uint()?,
                b"ID" => response.id = r.u32()?,
                b"From" => response.from = r.text()?,
                b"Flags" => flags = r.uint()?,
                b"Payload" => payload = r.optional()?.unwrap_or_default(),
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        response.payload = (flags & QueryMessage::ACK == 0).then_some(payload);
        Ok(response)
    }

    pub(in crate::serf) fn to_vec(self) -> Vec<u8> {
        let mut out = vec![RESPONSE];
        let mut w = Writer(&mut out);
        w.map(5);
        w.key("Flags").uint(if self.payload.is_none() {
            QueryMessage::ACK
        } else {
            0
        });
        w.key("From").raw(self.from.as_bytes());
        w.key("ID").uint(u64::from(self.id));
        w.key("LTime").uint(self.ltime);
        w.key("Payload").optional(self.payload);
        out
    }
}

impl<'a> RelayMessage<'a> {
    pub(super) fn parse(mut r: Reader<'a>) -> Result<Self, WireError> {
        let (mut ip, mut port): (&[u8], u16) = (&[], 0);
        r.map(|key, r| {
            match key {
                b"DestAddr" => r.map(|key, r| {
                    match key {
                        b"IP" => ip = r.optional()?.unwrap_or_default(),
                        b"Port" => port = r.u16()?,
                        _ => return Ok(false),
                    }
                    Ok(true)
                })?,
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        let ip = ip_from_bytes(ip).ok_or(WireError::Malformed)?;
        // Other messages would seem to come from this node.
        let [RESPONSE, ..] = r.0 else {
            return Err(WireError::Malformed);
        };
        Ok(Self {
            to: SocketAddr::new(ip, port),
            response: r.0,
        })
    }
}

/// Asks the receiver to pass a response on to a member; `None` if the message would be too long.
pub(crate) fn relay_message(to: SocketAddr, name: &str, response: &[u8]) -> Option<Vec<u8>> {
    let mut out = vec![RELAY];
    let mut w = Writer(&mut out);
    w.map(2);
    w.key("DestAddr").map(3);
    w.key("IP").raw(IpBytes::new(to.ip()).as_slice());
    w.key("Port").uint(to.port().into());
    w.key("Zone").raw(&[]);
    w.key("DestName").raw(name.as_bytes());
    out.extend_from_slice(response);
    (out.len() <= MAX_MESSAGE_LEN).then_some(out)
}

/// The response to a query about a name that two nodes use: the member that this node knows by that
/// name.
pub(crate) fn conflict_response(known: Option<&Member>, is_leaving: bool) -> Vec<u8> {
    let mut out = vec![CONFLICT];
    let mut w = Writer(&mut out);
    let Some(member) = known else {
        w.optional(None);
        return out;
    };
    let tags = Tags::parse(&member.metadata);
    w.map(11);
    w.key("Addr").raw(IpBytes::new(member.addr.ip()).as_slice());
    w.key("DelegateCur").uint(member.versions.delegate.into());
    w.key("DelegateMax")
        .uint(member.versions.delegate_max.into());
    w.key("DelegateMin")
        .uint(member.versions.delegate_min.into());
    w.key("Name").raw(member.name.as_str().as_bytes());
    w.key("Port").uint(member.addr.port().into());
    w.key("ProtocolCur").uint(member.versions.protocol.into());
    w.key("ProtocolMax")
        .uint(member.versions.protocol_max.into());
    w.key("ProtocolMin")
        .uint(member.versions.protocol_min.into());
    w.key("Status").uint(match member.state {
        MemberState::Alive | MemberState::Suspect if is_leaving => 2,
        MemberState::Alive | MemberState::Suspect => 1,
        MemberState::Left => 3,
        MemberState::Dead => 4,
    });
    w.key("Tags").long_map(tags.iter().count());
    for (key, value) in tags.iter() {
        w.key(key).raw(value.as_bytes());
    }
    out
}

/// Queries and responses, as serf.
pub(in crate::serf) const MAX_MESSAGE_LEN: usize = 1024;
