//! The properties of a packet that firewall rules can match.

use std::net::IpAddr;

use nix::{libc, net::if_::if_nametoindex};

use crate::link::IpVersion;

/// A packet for [`Firewall::find_drop`](super::Firewall::find_drop).
#[derive(Clone, Debug)]
pub struct Packet {
    /// The version of its addresses.
    pub version: IpVersion,
    /// The device on which it has arrived; `None` if the host sends it.
    pub input: Option<Device>,
    /// The device through which it leaves; `None` if it is for the host.
    pub output: Option<Device>,
    /// The source address, or `None` if it is unknown.
    pub source: Option<IpAddr>,
    /// The destination address, or `None` if it is unknown.
    pub destination: Option<IpAddr>,
    /// Its protocol.
    pub transport: Transport,
    /// Its source port.
    pub source_port: u16,
    /// Its destination port.
    pub destination_port: u16,
    /// Its conntrack state.
    pub state: FlowState,
    /// If its connection has DNAT, the port that the client has asked for.
    pub port_before_dnat: Option<u16>,
}

/// A network device. Rules refer to it by its name or its index.
#[derive(Clone, Debug)]
pub struct Device {
    name: String,
    index: u32,
}

/// The protocol of a [`Packet`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// The conntrack state of a [`Packet`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FlowState {
    /// The first packet of a connection.
    New,
    /// A reply, or a later packet.
    Established,
    /// A packet that bypasses conntrack.
    Untracked,
}

/// A part of a packet, or of its metadata, that a rule can compare.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Field {
    InputName,
    OutputName,
    InputIndex,
    OutputIndex,
    Family,
    EtherType,
    Protocol,
    /// Who the frame is addressed to.
    PacketType,
    /// The mark of the packet or of its connection.
    Mark,
    /// `ct state`, and `-m state`.
    State,
    /// `ct status`.
    Status,
    /// `-m conntrack --ctstate`.
    StateAndNat,
    /// `ct original proto-dst`, and `-m conntrack --ctorigdstport`.
    OriginalPort,
    /// `fib daddr type`.
    DestinationType,
    /// `-m addrtype --dst-type`, which has a bit for each type.
    DestinationTypeBit,
    Network {
        offset: usize,
        len: usize,
    },
    Transport {
        offset: usize,
        len: usize,
    },
}

impl Device {
    /// Looks up the index in the calling thread's namespace. The device need not exist.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            // A missing device must not match any rule, and index 0 would mean "no device".
            index: if_nametoindex(name).unwrap_or(u32::MAX),
        }
    }
}

impl Packet {
    /// The first packet of a connection from an ephemeral port, without devices and addresses.
    #[must_use]
    pub const fn new(version: IpVersion, transport: Transport, destination_port: u16) -> Self {
        Self {
            version,
            input: None,
            output: None,
            source: None,
            destination: None,
            transport,
            source_port: 49_152,
            destination_port,
            state: FlowState::New,
            port_before_dnat: None,
        }
    }

    /// The reply to this packet.
    #[must_use]
    pub fn reply(&self) -> Self {
        Self {
            input: self.output.clone(),
            output: self.input.clone(),
            source: self.destination,
            destination: self.source,
            source_port: self.destination_port,
            destination_port: self.source_port,
            state: FlowState::Established,
            ..*self
        }
    }

    /// The bytes that the kernel would load; `None` if they are not known.
    pub(super) fn load(&self, field: Field) -> Option<Vec<u8>> {
        match field {
            Field::InputName => Some(padded_name(self.input.as_ref())),
            Field::OutputName => Some(padded_name(self.output.as_ref())),
            Field::InputIndex => Some(number(self.input.as_ref().map_or(0, |device| device.index))),
            Field::OutputIndex => Some(number(
                self.output.as_ref().map_or(0, |device| device.index),
            )),
            Field::Family => Some(vec![self.family()]),
            Field::EtherType => Some(self.ether_type().to_be_bytes().to_vec()),
            Field::Protocol => Some(vec![self.protocol()]),
            Field::PacketType => Some(vec![libc::PACKET_HOST]),
            Field::Mark => None,
            Field::State => Some(number(self.state_bit(NFT_UNTRACKED))),
            Field::Status => Some(number(self.dnat_bit(IPS_DST_NAT))),
            Field::StateAndNat => Some(number(
                self.state_bit(XT_UNTRACKED) | self.dnat_bit(XT_DNAT),
            )),
            Field::OriginalPort => Some(self.port_before_dnat?.to_be_bytes().to_vec()),
            Field::DestinationType => self.destination_type().map(number),
            Field::DestinationTypeBit => Some(number(1 << self.destination_type()?)),
            Field::Network { offset, len } => extract(&self.network_header(), offset, len),
            Field::Transport { offset, len } => extract(&self.transport_header(), offset, len),
        }
    }

    const fn family(&self) -> u8 {
        match self.version {
            IpVersion::V4 => 2,
            IpVersion::V6 => 10,
        }
    }

    const fn ether_type(&self) -> u16 {
        match self.version {
            IpVersion::V4 => 0x0800,
            IpVersion::V6 => 0x86dd,
        }
    }

    const fn protocol(&self) -> u8 {
        match self.transport {
            Transport::Tcp => 6,
            Transport::Udp => 17,
        }
    }

    const fn state_bit(&self, untracked: u32) -> u32 {
        match self.state {
            FlowState::Established => 1 << 1,
            FlowState::New => 1 << 3,
            FlowState::Untracked => untracked,
        }
    }

    const fn dnat_bit(&self, bit: u32) -> u32 {
        if self.port_before_dnat.is_some() {
            bit
        } else {
            0
        }
    }

    /// Only known for a packet that is for the host.
    fn destination_type(&self) -> Option<u32> {
        self.output.is_none().then_some(libc::RTN_LOCAL.into())
    }

    /// The known fields, by their offsets.
    fn network_header(&self) -> Vec<(usize, Vec<u8>)> {
        let (protocol, source, destination) = match self.version {
            IpVersion::V4 => (9, 12, 16),
            IpVersion::V6 => (6, 8, 24),
        };

        let mut fields = vec![(protocol, vec![self.protocol()])];
        fields.extend(self.source.map(|ip| (source, octets(ip))));
        fields.extend(self.destination.map(|ip| (destination, octets(ip))));
        fields
    }

    fn transport_header(&self) -> Vec<(usize, Vec<u8>)> {
        let ports = [self.source_port, self.destination_port].map(u16::to_be_bytes);
        let mut fields = vec![(0, ports.concat())];

        if self.transport == Transport::Tcp {
            let is_first = self.state == FlowState::New;
            fields.push((13, vec![if is_first { TCP_SYN } else { TCP_ACK }]));
        }
        fields
    }
}

fn number(value: u32) -> Vec<u8> {
    value.to_ne_bytes().to_vec()
}

fn padded_name(device: Option<&Device>) -> Vec<u8> {
    let mut name = device.map_or_else(Vec::new, |device| device.name.clone().into_bytes());
    name.resize(libc::IFNAMSIZ, 0);
    name
}

/// Returns a range of header bytes, provided it lies within one known field.
fn extract(fields: &[(usize, Vec<u8>)], offset: usize, len: usize) -> Option<Vec<u8>> {
    fields.iter().find_map(|(start, bytes)| {
        let rest = bytes.get(offset.checked_sub(*start)?..)?;
        rest.get(..len).map(<[u8]>::to_vec)
    })
}

pub(super) fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

// nf_tables and iptables use different bits for the same conntrack properties.
const IPS_DST_NAT: u32 = 1 << 5;
const NFT_UNTRACKED: u32 = 1 << 6;
const XT_DNAT: u32 = 1 << 7;
const XT_UNTRACKED: u32 = 1 << 8;
const TCP_SYN: u8 = 0x02;
const TCP_ACK: u8 = 0x10;
