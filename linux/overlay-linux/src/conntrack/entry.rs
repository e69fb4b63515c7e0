//! Conntrack entries and their netlink attributes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use nix::libc;

use crate::netlink::{Attributes, find, find_u16, find_u32};
use crate::nft::Field;

/// A tracked connection.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Entry {
    /// The transport protocol by its IANA number: 6 is TCP, 17 is UDP.
    pub protocol: u8,
    /// Packets from the client, before NAT.
    pub original: Tuple,
    /// Packets from the server, before NAT. Its source is the real address of the server.
    pub reply: Tuple,
    /// Bits as in [`Field::CtStatus`], such as [`Field::DNAT`].
    pub status: u32,
    /// The connection's mark.
    pub mark: u32,
    /// The kernel's id for the entry. It may be reused by a later connection between the same
    /// addresses.
    pub id: u32,
    /// The zone, which rules can set; 0 by default.
    pub zone: u16,
}

impl Entry {
    /// Returns the destination after DNAT, or `None` if the connection is not DNATed.
    ///
    /// The port is 0 if the protocol has none.
    ///
    /// ```
    /// use std::net::SocketAddr;
    ///
    /// use overlay_linux::conntrack::{Entry, Tuple};
    /// use overlay_linux::nft::Field;
    ///
    /// let client: SocketAddr = "10.0.1.9:5000".parse()?;
    /// let backend: SocketAddr = "10.0.1.7:5353".parse()?;
    /// let entry = Entry {
    ///     protocol: 17,
    ///     original: Tuple::new(client, "10.0.1.2:53".parse()?),
    ///     reply: Tuple::new(backend, client),
    ///     status: Field::DNAT,
    ///     mark: 0,
    ///     id: 1,
    ///     zone: 0,
    /// };
    /// assert_eq!(entry.translated_destination(), Some(backend));
    /// # Ok::<(), std::net::AddrParseError>(())
    /// ```
    #[must_use]
    pub fn translated_destination(&self) -> Option<SocketAddr> {
        let has_dnat =
            self.status & Field::DNAT != 0 || self.reply.source != self.original.destination;
        if !has_dnat {
            return None;
        }

        // For ICMP, `source_port` is the identifier.
        let port = match icmp_attributes(self.protocol) {
            Some(_) => 0,
            None => self.reply.source_port,
        };
        Some(SocketAddr::new(self.reply.source, port))
    }

    /// Returns `None` if a required attribute is missing or malformed.
    pub(super) fn parse(attrs: &[u8]) -> Option<Self> {
        let (protocol, original) = Tuple::parse(find(attrs, CTA_TUPLE_ORIG)?)?;
        let (_, reply) = Tuple::parse(find(attrs, CTA_TUPLE_REPLY)?)?;

        Some(Self {
            protocol,
            original,
            reply,
            status: find_u32(attrs, CTA_STATUS)?,
            // The kernel may leave out a mark or a zone of 0.
            mark: find_u32(attrs, CTA_MARK).unwrap_or_default(),
            id: find_u32(attrs, CTA_ID)?,
            zone: find_u16(attrs, CTA_ZONE).unwrap_or_default(),
        })
    }

    /// The attributes that identify exactly this entry to the kernel.
    ///
    /// The kernel looks up a tuple and then compares the id, a hash of the original tuple and the
    /// entry's memory address. The same client's next connection can end up with the same id, but
    /// its reply tuple differs if the rules have changed, so that is the one to look up.
    pub(super) fn id_attributes(&self) -> Attributes {
        let mut attrs = Attributes::default();
        attrs
            .nest(CTA_TUPLE_REPLY, &self.reply.emit(self.protocol))
            .put_u32(CTA_ID, self.id);
        if self.zone != 0 {
            attrs.put_u16(CTA_ZONE, self.zone);
        }
        attrs
    }
}

/// One direction of a connection.
///
/// For ICMP, `source_port` is the identifier and `destination_port` is the type and the code. For
/// other protocols without ports both are 0.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(missing_docs, reason = "the names describe them")]
pub struct Tuple {
    pub source: IpAddr,
    pub destination: IpAddr,
    pub source_port: u16,
    pub destination_port: u16,
}

impl Tuple {
    /// Creates a tuple from two socket addresses.
    #[must_use]
    pub const fn new(source: SocketAddr, destination: SocketAddr) -> Self {
        Self {
            source: source.ip(),
            destination: destination.ip(),
            source_port: source.port(),
            destination_port: destination.port(),
        }
    }

    /// The protocol and the direction.
    fn parse(attrs: &[u8]) -> Option<(u8, Self)> {
        let ip = find(attrs, CTA_TUPLE_IP)?;
        let (source, destination) = match find(ip, CTA_IP_V4_SRC) {
            Some(source) => (v4(source)?, v4(find(ip, CTA_IP_V4_DST)?)?),
            None => (v6(find(ip, CTA_IP_V6_SRC)?)?, v6(find(ip, CTA_IP_V6_DST)?)?),
        };

        let proto = find(attrs, CTA_TUPLE_PROTO)?;
        let protocol = byte(proto, CTA_PROTO_NUM)?;
        let (source_port, destination_port) = match icmp_attributes(protocol) {
            Some(IcmpAttributes { id, kind, code }) => (
                find_u16(proto, id)?,
                u16::from_be_bytes([byte(proto, kind)?, byte(proto, code)?]),
            ),
            None => (
                find_u16(proto, CTA_PROTO_SRC_PORT).unwrap_or_default(),
                find_u16(proto, CTA_PROTO_DST_PORT).unwrap_or_default(),
            ),
        };

        let tuple = Self {
            source,
            destination,
            source_port,
            destination_port,
        };
        Some((protocol, tuple))
    }

    fn emit(&self, protocol: u8) -> Attributes {
        let mut ip = Attributes::default();
        for (addr, as_v4, as_v6) in [
            (self.source, CTA_IP_V4_SRC, CTA_IP_V6_SRC),
            (self.destination, CTA_IP_V4_DST, CTA_IP_V6_DST),
        ] {
            match addr {
                IpAddr::V4(addr) => ip.put(as_v4, &addr.octets()),
                IpAddr::V6(addr) => ip.put(as_v6, &addr.octets()),
            };
        }

        let mut proto = Attributes::default();
        proto.put_u8(CTA_PROTO_NUM, protocol);
        match icmp_attributes(protocol) {
            Some(IcmpAttributes { id, kind, code }) => {
                let [kind_value, code_value] = self.destination_port.to_be_bytes();
                proto
                    .put_u16(id, self.source_port)
                    .put_u8(kind, kind_value)
                    .put_u8(code, code_value);
            }
            None => {
                proto.put_u16(CTA_PROTO_SRC_PORT, self.source_port);
                proto.put_u16(CTA_PROTO_DST_PORT, self.destination_port);
            }
        }

        let mut tuple = Attributes::default();
        tuple.nest(CTA_TUPLE_IP, &ip).nest(CTA_TUPLE_PROTO, &proto);
        tuple
    }
}

/// The attributes that restrict a dump to connections to one port.
pub(super) fn port_filter(protocol: u8, port: u16) -> Attributes {
    let mut proto = Attributes::default();
    proto
        .put_u8(CTA_PROTO_NUM, protocol)
        .put_u16(CTA_PROTO_DST_PORT, port);
    let mut tuple = Attributes::default();
    tuple.nest(CTA_TUPLE_PROTO, &proto);

    // Unlike the rest of ctnetlink, these flags are in native byte order.
    let compared = FILTER_PROTO_NUM | FILTER_PROTO_DST_PORT;
    let mut flags = Attributes::default();
    flags.put(CTA_FILTER_ORIG_FLAGS, &compared.to_ne_bytes());

    let mut attrs = Attributes::default();
    attrs.nest(CTA_TUPLE_ORIG, &tuple).nest(CTA_FILTER, &flags);
    attrs
}

/// The attribute types that ICMP uses instead of ports.
struct IcmpAttributes {
    id: u16,
    kind: u16,
    code: u16,
}

fn icmp_attributes(protocol: u8) -> Option<IcmpAttributes> {
    match i32::from(protocol) {
        libc::IPPROTO_ICMP => Some(IcmpAttributes {
            id: 4,
            kind: 5,
            code: 6,
        }),
        libc::IPPROTO_ICMPV6 => Some(IcmpAttributes {
            id: 7,
            kind: 8,
            code: 9,
        }),
        _ => None,
    }
}

fn v4(value: &[u8]) -> Option<IpAddr> {
    let octets: [u8; 4] = value.try_into().ok()?;
    Some(Ipv4Addr::from(octets).into())
}

fn v6(value: &[u8]) -> Option<IpAddr> {
    let octets: [u8; 16] = value.try_into().ok()?;
    Some(Ipv6Addr::from(octets).into())
}

fn byte(bytes: &[u8], kind: u16) -> Option<u8> {
    find(bytes, kind)?.first().copied()
}

// Attribute types from `linux/netfilter/nfnetlink_conntrack.h`.
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_MARK: u16 = 8;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;

const CTA_FILTER_ORIG_FLAGS: u16 = 1;
const FILTER_PROTO_NUM: u32 = 1 << 3;
const FILTER_PROTO_DST_PORT: u32 = 1 << 5;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn direction(v6: bool) -> impl Strategy<Value = Tuple> {
        any::<([u8; 16], [u8; 16], u16, u16)>().prop_map(
            move |(from, to, source_port, destination_port)| Tuple {
                source: address(v6, from),
                destination: address(v6, to),
                source_port,
                destination_port,
            },
        )
    }

    fn address(v6: bool, bytes: [u8; 16]) -> IpAddr {
        match bytes {
            [a, b, c, d, ..] if !v6 => IpAddr::from([a, b, c, d]),
            bytes => IpAddr::from(bytes),
        }
    }

    fn entry() -> impl Strategy<Value = Entry> {
        any::<bool>().prop_flat_map(|v6| {
            let protocol = prop_oneof![Just(1), Just(6), Just(17), Just(58), any::<u8>()];
            (
                protocol,
                direction(v6),
                direction(v6),
                any::<(u32, u32, u32, u16)>(),
            )
                .prop_map(|(protocol, original, reply, (status, mark, id, zone))| {
                    Entry {
                        protocol,
                        original,
                        reply,
                        status,
                        mark,
                        id,
                        zone,
                    }
                })
        })
    }

    /// The attributes with which the kernel lists an entry.
    fn listed(entry: &Entry) -> Vec<u8> {
        let mut attrs = entry.id_attributes();
        attrs.nest(CTA_TUPLE_ORIG, &entry.original.emit(entry.protocol));
        attrs
            .put_u32(CTA_STATUS, entry.status)
            .put_u32(CTA_MARK, entry.mark);
        attrs.finish().unwrap().to_vec()
    }

    proptest! {
        #[test]
        fn parsing_reverses_emitting(entry in entry()) {
            prop_assert_eq!(Entry::parse(&listed(&entry)), Some(entry));
        }

        #[test]
        fn parsing_a_damaged_entry_does_not_panic(
            entry in entry(),
            at in any::<prop::sample::Index>(),
            value: u8,
            len in any::<prop::sample::Index>(),
        ) {
            let mut bytes = listed(&entry);
            let at = at.index(bytes.len());
            bytes[at] = value;
            let _ = Entry::parse(&bytes);
            bytes.truncate(len.index(bytes.len()));
            let _ = Entry::parse(&bytes);
        }

        #[test]
        fn parsing_random_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = Entry::parse(&bytes);
        }
    }
}
