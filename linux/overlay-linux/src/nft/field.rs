//! The fields of packets and of their connections that rules read and write.

use super::value::Type;

/// A packet header field, or metadata such as the device, route or connection.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[expect(missing_docs, reason = "each is named after the header and field")]
pub enum Field {
    IifName,
    OifName,
    Iif,
    /// The [group](crate::link::LinkGroup) of the incoming device.
    IifGroup,
    /// The group of the outgoing device.
    OifGroup,
    /// The link type of the incoming device, such as `vxlan`. The rule never matches for hardware
    /// devices.
    IifKind,
    /// The link type of the outgoing device, such as `bridge`. The rule never matches for hardware
    /// devices.
    OifKind,
    /// The hardware type of the incoming device: 1 for Ethernet.
    IifType,
    /// The transport protocol, after IPv6 extension headers.
    L4Protocol,
    /// The EtherType.
    EtherType,
    /// The packet's real length in bytes from its network header on, before any segmentation.
    Length,
    /// The packet's mark.
    Mark,
    /// The packet's traffic control priority. Values above 6 need `CAP_NET_ADMIN` or `CAP_NET_RAW`.
    Priority,
    /// Who the frame is addressed to, such as [`Field::BROADCAST`].
    PacketType,
    /// The protocol family (2 or 10) in tables that see both.
    NfProtocol,
    EtherSource,
    EtherDestination,
    ArpSenderMac,
    ArpSenderIp,
    ArpTargetIp,
    /// The first byte of an IPv4 header, which is 0x45 if there are no options.
    IpVersionAndLength,
    IpSource,
    IpDestination,
    Ip6NextHeader,
    Ip6Source,
    Ip6Destination,
    /// The source port of any transport protocol that has one.
    TransportSource,
    /// The destination port of any transport protocol that has one.
    TransportDestination,
    TcpSource,
    TcpDestination,
    TcpFlags,
    UdpSource,
    UdpDestination,
    Icmp6Type,
    /// The target address of a neighbour solicitation or advertisement. Match the type first.
    NeighbourTarget,
    /// The first byte of a VXLAN header. Match VXLAN's UDP port too.
    VxlanFlags,
    /// The three reserved bytes that follow those flags.
    VxlanReserved,
    /// The network identifier of a VXLAN header. Match VXLAN's UDP port too.
    VxlanVni,
    /// The destination of the frame in a VXLAN packet. Match VXLAN's UDP port too.
    VxlanEtherDestination,
    /// The source of the frame in a VXLAN packet. Match VXLAN's UDP port too.
    VxlanEtherSource,
    /// The EtherType of the frame in a VXLAN packet. Match VXLAN's UDP port too.
    VxlanEtherType,
    /// The type of the route to the packet's destination: [`Field::LOCAL`] if it is an address of
    /// this host.
    RouteOfDestination,
    /// The type of the route to the packet's source.
    RouteOfSource,
    /// The index of the incoming device if the route back to the packet's source uses it, else 0.
    /// This is a strict reverse path check, and works only at the prerouting hook.
    ReversePath,
    /// 1 if an IPsec policy is going to encrypt the packet, otherwise 0. Requires `CONFIG_XFRM`.
    RouteHasIpsec,
    /// 1 if the packet's socket has `IP_TRANSPARENT`, which takes `CAP_NET_ADMIN` or `CAP_NET_RAW`
    /// to set. The rule does not match if there is no socket. Requires `CONFIG_NFT_SOCKET`.
    SocketTransparent,
    /// 1 if the socket that would receive the packet is bound to the wildcard address, otherwise 0.
    /// The rule does not match if there is no such socket. Requires `CONFIG_NFT_SOCKET`.
    SocketWildcard,
    CtState,
    CtDirection,
    CtStatus,
    CtMark,
    /// The connection's transport protocol. This and the following fields come from the original
    /// tuple (the first packet, before NAT), even for replies. The rule does not match untracked
    /// packets.
    CtProtocol,
    CtIpSource,
    CtIpDestination,
    CtIp6Source,
    CtIp6Destination,
    CtSourcePort,
    CtDestinationPort,
    /// The source of the connection's replies: its destination after DNAT.
    CtReplyIpSource,
    CtReplyIp6Source,
    CtReplySourcePort,
}

impl Field {
    /// Value of [`Field::PacketType`]: unicast to this host.
    pub const HOST: u32 = 0;
    /// Value of [`Field::PacketType`].
    pub const BROADCAST: u32 = 1;
    /// Value of [`Field::PacketType`].
    pub const MULTICAST: u32 = 2;
    /// Value of [`Field::PacketType`]: unicast to a MAC address that the device does not have.
    pub const OTHER_HOST: u32 = 3;
    /// Value of [`Field::RouteOfDestination`]: an address of another host.
    pub const UNICAST: u32 = 1;
    /// Value of [`Field::RouteOfDestination`]: an address of this host.
    pub const LOCAL: u32 = 2;
    /// Bit of [`Field::CtState`]: no valid connection.
    pub const INVALID: u32 = 1;
    /// Bit of [`Field::CtState`]: packets of both directions were seen.
    pub const ESTABLISHED: u32 = 2;
    /// Bit of [`Field::CtState`]: refers to another connection, as an ICMP error does.
    pub const RELATED: u32 = 4;
    /// Bit of [`Field::CtState`]: the first packet of a connection.
    pub const NEW: u32 = 8;
    /// Bit of [`Field::CtState`]: excluded from conntrack.
    pub const UNTRACKED: u32 = 64;
    /// Bit of [`Field::CtStatus`]: packets of both directions were seen.
    pub const SEEN_REPLY: u32 = 1 << 1;
    /// Bit of [`Field::CtStatus`]: the first packet of the connection has passed all hooks.
    pub const CONFIRMED: u32 = 1 << 3;
    /// Bit of [`Field::CtStatus`]: the connection has SNAT.
    pub const SNAT: u32 = 1 << 4;
    /// Bit of [`Field::CtStatus`]: the connection has DNAT.
    pub const DNAT: u32 = 1 << 5;
    /// Value of [`Field::CtDirection`]: from the client.
    pub const ORIGINAL: u32 = 0;
    /// Value of [`Field::CtDirection`]: from the server.
    pub const REPLY: u32 = 1;
    /// Bit of [`Field::TcpFlags`].
    pub const SYN: u32 = 2;
    /// Bit of [`Field::TcpFlags`].
    pub const RST: u32 = 4;

    /// The type of its value.
    pub const fn ty(self) -> Type {
        match self {
            Self::IifName | Self::OifName | Self::IifKind | Self::OifKind => Type::DeviceName,
            Self::Iif | Self::ReversePath => Type::Device,
            Self::IifGroup | Self::OifGroup | Self::Length | Self::Priority => Type::Integer,
            Self::PacketType => Type::PacketType,
            Self::Icmp6Type => Type::Icmp6Type,
            Self::IifType => Type::HardwareType,
            Self::L4Protocol | Self::Ip6NextHeader | Self::CtProtocol => Type::Protocol,
            Self::EtherType | Self::VxlanEtherType => Type::EtherType,
            Self::Mark | Self::CtMark => Type::Mark,
            Self::NfProtocol => Type::NfProtocol,
            Self::EtherSource
            | Self::EtherDestination
            | Self::ArpSenderMac
            | Self::VxlanEtherSource
            | Self::VxlanEtherDestination => Type::Ether,
            Self::IpSource
            | Self::IpDestination
            | Self::ArpSenderIp
            | Self::ArpTargetIp
            | Self::CtReplyIpSource
            | Self::CtIpSource
            | Self::CtIpDestination => Type::Ipv4,
            Self::Ip6Source
            | Self::Ip6Destination
            | Self::NeighbourTarget
            | Self::CtReplyIp6Source
            | Self::CtIp6Source
            | Self::CtIp6Destination => Type::Ipv6,
            Self::TransportSource
            | Self::TransportDestination
            | Self::TcpSource
            | Self::TcpDestination
            | Self::UdpSource
            | Self::UdpDestination
            | Self::CtSourcePort
            | Self::CtDestinationPort
            | Self::CtReplySourcePort => Type::Port,
            Self::TcpFlags => Type::TcpFlags,
            Self::IpVersionAndLength | Self::VxlanFlags => Type::Byte,
            Self::VxlanReserved | Self::VxlanVni => Type::Vni,
            Self::RouteOfDestination | Self::RouteOfSource => Type::RouteType,
            Self::RouteHasIpsec | Self::SocketWildcard | Self::SocketTransparent => Type::Boolean,
            Self::CtState => Type::CtState,
            Self::CtDirection => Type::CtDirection,
            Self::CtStatus => Type::CtStatus,
        }
    }
}

/// A field that a rule can write.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum WritableField {
    /// The packet's mark.
    Mark,
    /// The packet's traffic control priority.
    Priority,
    /// The mark of the packet's connection.
    CtMark,
    /// Who the frame is addressed to. Setting 0 makes this host accept it whatever its destination
    /// MAC address.
    PacketType,
    /// The MSS option of a SYN. The rule stops here for packets without that option.
    TcpSegmentSize,
    /// The destination address of an IPv4 packet. Unlike DNAT, this changes neither its route nor its
    /// connection. Linux 6.18.44 and later reject it in a user namespace, like the following two.
    IpDestination,
    /// The destination address of an IPv6 packet.
    Ip6Destination,
    /// The destination port. The checksum of SCTP is not updated.
    TransportDestination,
}

impl WritableField {
    /// The type of its value.
    pub const fn ty(self) -> Type {
        match self {
            Self::Mark | Self::CtMark => Type::Mark,
            Self::Priority => Type::Integer,
            Self::PacketType => Type::PacketType,
            Self::TcpSegmentSize => Type::SegmentSize,
            Self::IpDestination => Type::Ipv4,
            Self::Ip6Destination => Type::Ipv6,
            Self::TransportDestination => Type::Port,
        }
    }
}
