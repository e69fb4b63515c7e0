//! Typed constants, and their encoding in the kernel's registers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_core::{MacAddr, Vni};

/// The type of one component of a key or value.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Type {
    /// An IPv4 address.
    Ipv4,
    /// An IPv6 address.
    Ipv6,
    /// A MAC address.
    Ether,
    /// A TCP or UDP port.
    Port,
    /// A transport protocol, such as 6 for TCP.
    Protocol,
    /// A packet or connection mark.
    Mark,
    /// The index of a device.
    Device,
    /// The name of a device.
    DeviceName,
    /// An EtherType, such as 0x0800.
    EtherType,
    /// The flags of a TCP header.
    TcpFlags,
    /// The type of an ICMPv6 message.
    Icmp6Type,
    /// The state bits of a connection.
    CtState,
    /// The status bits of a connection.
    CtStatus,
    /// The direction of a packet in its connection: 0 original, 1 reply.
    CtDirection,
    /// The type of a route, such as 2 for local.
    RouteType,
    /// A protocol family: 2 for IPv4, 10 for IPv6.
    NfProtocol,
    /// The hardware type of a device: 1 for Ethernet.
    HardwareType,
    /// Who a frame is addressed to: 0 for this host, 3 for another.
    PacketType,
    /// The size of a TCP segment.
    SegmentSize,
    /// A VXLAN network identifier: 24 bits.
    Vni,
    /// A byte of a header, such as the flags of VXLAN.
    Byte,
    /// 0 or 1.
    Boolean,
    /// A 32-bit number: the output of a hash or of a number generator.
    Integer,
}

impl Type {
    /// The length of a value of this type in bytes.
    pub const fn byte_len(self) -> usize {
        match self {
            Self::Protocol
            | Self::TcpFlags
            | Self::Icmp6Type
            | Self::CtDirection
            | Self::NfProtocol
            | Self::PacketType
            | Self::Boolean
            | Self::Byte => 1,
            Self::Port | Self::EtherType | Self::HardwareType | Self::SegmentSize => 2,
            Self::Vni => 3,
            Self::Ipv4
            | Self::Mark
            | Self::Device
            | Self::CtState
            | Self::CtStatus
            | Self::RouteType
            | Self::Integer => 4,
            Self::Ether => 6,
            Self::Ipv6 | Self::DeviceName => 16,
        }
    }

    /// Whether values of this type are held in host byte order.
    pub(super) const fn is_host_order(self) -> bool {
        match self {
            Self::Mark
            | Self::Device
            | Self::CtState
            | Self::CtStatus
            | Self::RouteType
            | Self::HardwareType
            | Self::DeviceName
            | Self::Integer => true,
            Self::Ipv4
            | Self::Ipv6
            | Self::Ether
            | Self::Port
            | Self::Protocol
            | Self::EtherType
            | Self::TcpFlags
            | Self::Icmp6Type
            | Self::CtDirection
            | Self::NfProtocol
            | Self::PacketType
            | Self::SegmentSize
            | Self::Vni
            | Self::Boolean
            | Self::Byte => false,
        }
    }

    /// The id that the `nft` tool uses for this type. The kernel treats it as opaque.
    pub(super) const fn number(self) -> u32 {
        match self {
            Self::NfProtocol => 2,
            Self::Integer | Self::SegmentSize | Self::Vni | Self::Boolean | Self::Byte => 4,
            Self::Ipv4 => 7,
            Self::Ipv6 => 8,
            Self::Ether => 9,
            Self::EtherType => 10,
            Self::Protocol => 12,
            Self::Port => 13,
            Self::TcpFlags => 15,
            Self::Mark => 19,
            Self::Device => 20,
            Self::HardwareType => 21,
            Self::CtState => 26,
            Self::CtDirection => 27,
            Self::CtStatus => 28,
            Self::Icmp6Type => 29,
            Self::PacketType => 31,
            Self::RouteType => 38,
            Self::DeviceName => 41,
        }
    }
}

/// A constant. Its encoding depends on the [`Type`] of the place where it is used.
///
/// ```
/// use std::net::Ipv4Addr;
/// use overlay_linux::nft::Value;
///
/// let backend = Value::concat([Value::from(Ipv4Addr::new(172, 18, 3, 2)), Value::from(80_u16)]);
/// assert_eq!(backend.to_string(), "172.18.3.2 . 80");
/// ```
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Value {
    /// A port, a mark, a protocol, flags or any other number.
    Number(u32),
    /// An address.
    Ip(IpAddr),
    /// A MAC address.
    Ether(MacAddr),
    /// The name of a device. In a comparison, `eth*` matches all names that begin with `eth`.
    Name(String),
    /// Several components.
    Concat(Vec<Self>),
}

impl Value {
    /// Joins components: `addr . port`.
    pub fn concat(parts: impl Into<Vec<Self>>) -> Self {
        Self::Concat(parts.into())
    }

    /// Encodes the value for a register or a set.
    ///
    /// # Errors
    /// The value cannot be used as these types.
    pub(super) fn encode(&self, types: &[Type]) -> Result<Vec<u8>, ValueError> {
        let bytes = match (self, types) {
            (value, [ty]) => value.encode_one(*ty),
            (Self::Concat(parts), [_, _, ..]) if parts.len() == types.len() => {
                Self::encode_parts(parts, types)
            }
            _ => None,
        };

        bytes.ok_or_else(|| ValueError {
            value: self.clone(),
            types: types.to_vec(),
        })
    }

    /// Decodes a concatenation of numbers and addresses.
    pub(super) fn decode(mut bytes: &[u8], types: &[Type]) -> Option<Vec<Self>> {
        let mut parts = Vec::with_capacity(types.len());
        for ty in types {
            let part = bytes.get(..ty.byte_len())?;
            parts.push(match *part {
                [a, b, c, d] if *ty == Type::Ipv4 => Ipv4Addr::new(a, b, c, d).into(),
                [a, b, c, d] if ty.is_host_order() => u32::from_ne_bytes([a, b, c, d]).into(),
                [a, b] if !ty.is_host_order() => u16::from_be_bytes([a, b]).into(),
                [byte] => byte.into(),
                _ => Ipv6Addr::from(<[u8; 16]>::try_from(part).ok()?).into(),
            });

            // Only the parts of a concatenation are padded.
            let padded = ty.byte_len().next_multiple_of(4);
            (_, bytes) = bytes.split_at(padded.min(bytes.len()));
        }
        Some(parts)
    }

    /// Encodes components, each padded to 4 bytes.
    fn encode_parts(parts: &[Self], types: &[Type]) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        for (part, ty) in parts.iter().zip(types) {
            bytes.extend(part.encode_one(*ty)?);
            bytes.resize(bytes.len().next_multiple_of(4), 0);
        }
        Some(bytes)
    }

    fn encode_one(&self, ty: Type) -> Option<Vec<u8>> {
        match (self, ty) {
            (Self::Ip(IpAddr::V4(addr)), Type::Ipv4) => Some(addr.octets().to_vec()),
            (Self::Ip(IpAddr::V6(addr)), Type::Ipv6) => Some(addr.octets().to_vec()),
            (Self::Ether(mac), Type::Ether) => Some(mac.octets().to_vec()),
            (Self::Name(name), Type::DeviceName)
                if name.len() < ty.byte_len() && !name.is_empty() =>
            {
                // The kernel compares only as many bytes as the constant has, so omitting the
                // padding gives a prefix match.
                if let Some(prefix) = name.strip_suffix('*') {
                    return Some(prefix.as_bytes().to_vec());
                }

                let mut bytes = name.clone().into_bytes();
                bytes.resize(ty.byte_len(), 0);
                Some(bytes)
            }
            (Self::Number(number), _) => encode_number(*number, ty),
            _ => None,
        }
    }
}

fn encode_number(number: u32, ty: Type) -> Option<Vec<u8>> {
    if matches!(ty, Type::Ipv4 | Type::Ipv6 | Type::Ether | Type::DeviceName) {
        return None;
    }

    match ty.byte_len() {
        1 => Some(vec![u8::try_from(number).ok()?]),
        2 if ty.is_host_order() => Some(u16::try_from(number).ok()?.to_ne_bytes().to_vec()),
        2 => Some(u16::try_from(number).ok()?.to_be_bytes().to_vec()),
        3 => match number.to_be_bytes() {
            [0, rest @ ..] => Some(rest.to_vec()),
            _ => None,
        },
        4 if ty.is_host_order() => Some(number.to_ne_bytes().to_vec()),
        4 => Some(number.to_be_bytes().to_vec()),
        _ => None,
    }
}

/// The length of an encoded value in bytes. In a concatenation each component is padded to 4 bytes.
pub(super) fn encoded_len(types: &[Type]) -> u32 {
    let len = match types {
        [ty] => ty.byte_len(),
        types => types
            .iter()
            .map(|ty| ty.byte_len().next_multiple_of(4))
            .sum(),
    };
    u32::try_from(len).unwrap_or(u32::MAX)
}

/// A value cannot be used as these types.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{value} cannot be used as {types:?}")]
#[expect(missing_docs, reason = "the message names the fields")]
pub struct ValueError {
    pub value: Value,
    pub types: Vec<Type>,
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Ip(addr) => write!(f, "{addr}"),
            Self::Ether(mac) => write!(f, "{mac}"),
            Self::Name(name) => write!(f, "\"{name}\""),
            Self::Concat(parts) => {
                for (index, part) in parts.iter().enumerate() {
                    if index > 0 {
                        f.write_str(" . ")?;
                    }
                    write!(f, "{part}")?;
                }
                Ok(())
            }
        }
    }
}

impl From<u8> for Value {
    fn from(number: u8) -> Self {
        Self::Number(number.into())
    }
}

impl From<u16> for Value {
    fn from(number: u16) -> Self {
        Self::Number(number.into())
    }
}

impl From<u32> for Value {
    fn from(number: u32) -> Self {
        Self::Number(number)
    }
}

impl From<IpAddr> for Value {
    fn from(addr: IpAddr) -> Self {
        Self::Ip(addr)
    }
}

impl From<Ipv4Addr> for Value {
    fn from(addr: Ipv4Addr) -> Self {
        Self::Ip(addr.into())
    }
}

impl From<Ipv6Addr> for Value {
    fn from(addr: Ipv6Addr) -> Self {
        Self::Ip(addr.into())
    }
}

impl From<std::net::SocketAddr> for Value {
    /// The concatenation `addr . port`.
    fn from(socket: std::net::SocketAddr) -> Self {
        Self::concat([socket.ip().into(), socket.port().into()])
    }
}

impl From<Vni> for Value {
    fn from(vni: Vni) -> Self {
        Self::Number(vni.get())
    }
}

impl From<MacAddr> for Value {
    fn from(mac: MacAddr) -> Self {
        Self::Ether(mac)
    }
}

impl From<&str> for Value {
    /// A device's name.
    fn from(name: &str) -> Self {
        Self::Name(name.to_owned())
    }
}

impl From<String> for Value {
    /// A device's name.
    fn from(name: String) -> Self {
        Self::Name(name)
    }
}
