//! Where the kernel finds each field, and which protocol a packet must have for it.

use crate::nft::field::{Field, WritableField};
use crate::nft::instruction::{self, Instruction};
use crate::nft::ruleset::Family;
use crate::nft::uapi::*;

/// A protocol that a packet must contain for a field to be readable.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Protocol {
    Ethernet,
    Arp,
    Ipv4,
    Ipv6,
    Icmp6,
    Tcp,
    Udp,
}

/// How a table of some family checks a packet for a [`Protocol`].
pub(super) enum ProtocolCheck {
    /// Every packet that the table sees has the protocol.
    Always,
    /// No packet that the table sees has the protocol.
    Never,
    /// A packet has the protocol if this field has this value.
    FieldValue(Field, u32),
}

impl Protocol {
    /// The protocol that a field belongs to.
    pub(super) const fn of(field: Field) -> Option<Self> {
        match field {
            Field::EtherSource | Field::EtherDestination => Some(Self::Ethernet),
            Field::ArpSenderMac | Field::ArpSenderIp | Field::ArpTargetIp => Some(Self::Arp),
            Field::Icmp6Type | Field::NeighbourTarget => Some(Self::Icmp6),
            Field::IpSource
            | Field::IpDestination
            | Field::IpVersionAndLength
            | Field::CtReplyIpSource
            | Field::CtIpSource
            | Field::CtIpDestination => Some(Self::Ipv4),
            Field::Ip6Source
            | Field::Ip6Destination
            | Field::Ip6NextHeader
            | Field::CtReplyIp6Source
            | Field::CtIp6Source
            | Field::CtIp6Destination => Some(Self::Ipv6),
            Field::TcpSource | Field::TcpDestination | Field::TcpFlags => Some(Self::Tcp),
            Field::UdpSource | Field::UdpDestination => Some(Self::Udp),
            Field::IifName
            | Field::OifName
            | Field::Iif
            | Field::IifGroup
            | Field::OifGroup
            | Field::IifKind
            | Field::OifKind
            | Field::IifType
            | Field::Priority
            | Field::PacketType
            | Field::L4Protocol
            | Field::EtherType
            | Field::Mark
            | Field::Length
            | Field::NfProtocol
            | Field::TransportSource
            | Field::TransportDestination
            | Field::VxlanFlags
            | Field::VxlanReserved
            | Field::VxlanVni
            | Field::VxlanEtherSource
            | Field::VxlanEtherDestination
            | Field::VxlanEtherType
            | Field::RouteOfDestination
            | Field::RouteOfSource
            | Field::ReversePath
            | Field::RouteHasIpsec
            | Field::SocketTransparent
            | Field::SocketWildcard
            | Field::CtState
            | Field::CtDirection
            | Field::CtStatus
            | Field::CtMark
            | Field::CtProtocol
            | Field::CtSourcePort
            | Field::CtDestinationPort
            | Field::CtReplySourcePort => None,
        }
    }

    /// The protocol that a writable field belongs to.
    pub(super) const fn of_writable(field: WritableField) -> Option<Self> {
        match field {
            WritableField::Mark
            | WritableField::Priority
            | WritableField::CtMark
            | WritableField::PacketType
            | WritableField::TransportDestination => None,
            WritableField::IpDestination => Some(Self::Ipv4),
            WritableField::Ip6Destination => Some(Self::Ipv6),
            WritableField::TcpSegmentSize => Some(Self::Tcp),
        }
    }

    pub(super) const fn check(self, family: Family) -> ProtocolCheck {
        // The values are IP protocol numbers, EtherTypes, `ARPHRD_ETHER` (1), `NFPROTO_IPV4` (2) and `NFPROTO_IPV6`
        // (10).
        match (self, family) {
            (Self::Tcp, _) => ProtocolCheck::FieldValue(Field::L4Protocol, 6),
            (Self::Udp, _) => ProtocolCheck::FieldValue(Field::L4Protocol, 17),
            (Self::Icmp6, _) => ProtocolCheck::FieldValue(Field::L4Protocol, 58),
            (Self::Arp, Family::Netdev | Family::Bridge) => {
                ProtocolCheck::FieldValue(Field::EtherType, 0x0806)
            }
            (Self::Arp, Family::Ip | Family::Ip6 | Family::Inet) => ProtocolCheck::Never,
            (Self::Ipv4, Family::Ip)
            | (Self::Ipv6, Family::Ip6)
            | (Self::Ethernet, Family::Bridge) => ProtocolCheck::Always,
            (Self::Ethernet, Family::Ip | Family::Ip6 | Family::Inet | Family::Netdev) => {
                ProtocolCheck::FieldValue(Field::IifType, 1)
            }
            (Self::Ipv4, Family::Inet) => ProtocolCheck::FieldValue(Field::NfProtocol, 2),
            (Self::Ipv6, Family::Inet) => ProtocolCheck::FieldValue(Field::NfProtocol, 10),
            (Self::Ipv4, Family::Netdev | Family::Bridge) => {
                ProtocolCheck::FieldValue(Field::EtherType, 0x0800)
            }
            (Self::Ipv6, Family::Netdev | Family::Bridge) => {
                ProtocolCheck::FieldValue(Field::EtherType, 0x86dd)
            }
            (Self::Ipv4, Family::Ip6) | (Self::Ipv6, Family::Ip) => ProtocolCheck::Never,
        }
    }
}

/// Reads a field into a register.
pub(super) fn read(field: Field, dest: u32) -> Instruction {
    match field {
        Field::EtherType => instruction::meta(NFT_META_PROTOCOL, dest),
        Field::Length => instruction::meta(NFT_META_LEN, dest),
        Field::Mark => instruction::meta(NFT_META_MARK, dest),
        Field::Iif => instruction::meta(NFT_META_IIF, dest),
        Field::IifName => instruction::meta(NFT_META_IIFNAME, dest),
        Field::OifName => instruction::meta(NFT_META_OIFNAME, dest),
        Field::IifGroup => instruction::meta(NFT_META_IIFGROUP, dest),
        Field::OifGroup => instruction::meta(NFT_META_OIFGROUP, dest),
        Field::IifKind => instruction::meta(NFT_META_IIFKIND, dest),
        Field::OifKind => instruction::meta(NFT_META_OIFKIND, dest),
        Field::Priority => instruction::meta(NFT_META_PRIORITY, dest),
        Field::PacketType => instruction::meta(NFT_META_PKTTYPE, dest),
        Field::IifType => instruction::meta(NFT_META_IIFTYPE, dest),
        Field::NfProtocol => instruction::meta(NFT_META_NFPROTO, dest),
        Field::L4Protocol => instruction::meta(NFT_META_L4PROTO, dest),
        Field::EtherDestination => instruction::payload(NFT_PAYLOAD_LL_HEADER, 0, 6, dest),
        Field::EtherSource => instruction::payload(NFT_PAYLOAD_LL_HEADER, 6, 6, dest),
        Field::ArpSenderMac => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 8, 6, dest),
        Field::ArpSenderIp => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 14, 4, dest),
        Field::ArpTargetIp => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 24, 4, dest),
        Field::IpVersionAndLength => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 0, 1, dest),
        Field::IpSource => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 12, 4, dest),
        Field::IpDestination => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 16, 4, dest),
        Field::Ip6NextHeader => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 6, 1, dest),
        Field::Ip6Source => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 8, 16, dest),
        Field::Ip6Destination => instruction::payload(NFT_PAYLOAD_NETWORK_HEADER, 24, 16, dest),
        Field::TransportSource | Field::TcpSource | Field::UdpSource => {
            instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 0, 2, dest)
        }
        Field::TransportDestination | Field::TcpDestination | Field::UdpDestination => {
            instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 2, 2, dest)
        }
        Field::Icmp6Type => instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 0, 1, dest),
        Field::NeighbourTarget => instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 8, 16, dest),
        Field::TcpFlags => instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 13, 1, dest),
        // These offsets count from the UDP header, so VXLAN starts at 8 and the inner frame at 16.
        Field::VxlanFlags => instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 8, 1, dest),
        Field::VxlanReserved => instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 9, 3, dest),
        Field::VxlanVni => instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, VNI_OFFSET, 3, dest),
        Field::VxlanEtherDestination => {
            instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 16, 6, dest)
        }
        Field::VxlanEtherSource => {
            instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, INNER_SOURCE_OFFSET, 6, dest)
        }
        Field::VxlanEtherType => instruction::payload(NFT_PAYLOAD_TRANSPORT_HEADER, 28, 2, dest),
        Field::RouteOfSource => instruction::fib(NFT_FIB_RESULT_ADDRTYPE, NFTA_FIB_F_SADDR, dest),
        Field::RouteOfDestination => {
            instruction::fib(NFT_FIB_RESULT_ADDRTYPE, NFTA_FIB_F_DADDR, dest)
        }
        Field::ReversePath => {
            instruction::fib(NFT_FIB_RESULT_OIF, NFTA_FIB_F_SADDR | NFTA_FIB_F_IIF, dest)
        }
        Field::RouteHasIpsec => instruction::route(NFT_RT_XFRM, dest),
        Field::SocketTransparent => instruction::socket(NFT_SOCKET_TRANSPARENT, dest),
        Field::SocketWildcard => instruction::socket(NFT_SOCKET_WILDCARD, dest),
        Field::CtState => instruction::ct(NFT_CT_STATE, dest),
        Field::CtDirection => instruction::ct(NFT_CT_DIRECTION, dest),
        Field::CtStatus => instruction::ct(NFT_CT_STATUS, dest),
        Field::CtMark => instruction::ct(NFT_CT_MARK, dest),
        Field::CtProtocol => instruction::ct(NFT_CT_PROTOCOL, dest),
        Field::CtIpSource => instruction::ct_original(NFT_CT_SRC_IP, dest),
        Field::CtIpDestination => instruction::ct_original(NFT_CT_DST_IP, dest),
        Field::CtIp6Source => instruction::ct_original(NFT_CT_SRC_IP6, dest),
        Field::CtIp6Destination => instruction::ct_original(NFT_CT_DST_IP6, dest),
        Field::CtSourcePort => instruction::ct_original(NFT_CT_PROTO_SRC, dest),
        Field::CtDestinationPort => instruction::ct_original(NFT_CT_PROTO_DST, dest),
        Field::CtReplyIpSource => instruction::ct_reply(NFT_CT_SRC_IP, dest),
        Field::CtReplyIp6Source => instruction::ct_reply(NFT_CT_SRC_IP6, dest),
        Field::CtReplySourcePort => instruction::ct_reply(NFT_CT_PROTO_SRC, dest),
    }
}

/// Writes a register into a field.
pub(super) fn write(field: WritableField, source: u32) -> Instruction {
    match field {
        WritableField::Mark => instruction::meta_set(NFT_META_MARK, source),
        WritableField::Priority => instruction::meta_set(NFT_META_PRIORITY, source),
        WritableField::CtMark => instruction::ct_set(NFT_CT_MARK, source),
        WritableField::PacketType => instruction::meta_set(NFT_META_PKTTYPE, source),
        // The MSS is TCP option 2 (RFC 9293), with a two-byte value at offset 2.
        WritableField::TcpSegmentSize => instruction::tcp_option_write(2, 2, 2, source),
        WritableField::IpDestination => {
            instruction::payload_write(NFT_PAYLOAD_NETWORK_HEADER, 16, 4, Some(10), source)
        }
        WritableField::Ip6Destination => {
            instruction::payload_write(NFT_PAYLOAD_NETWORK_HEADER, 24, 16, None, source)
        }
        WritableField::TransportDestination => {
            instruction::payload_write(NFT_PAYLOAD_TRANSPORT_HEADER, 2, 2, None, source)
        }
    }
}

pub(super) const VNI_OFFSET: u32 = 12;
pub(super) const INNER_SOURCE_OFFSET: u32 = 22;
