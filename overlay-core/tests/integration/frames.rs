//! Builds TCP and UDP frames from their header fields.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_core::wire::{
    Checksum, EtherType, EthernetHeader, Ipv4Header, Ipv6Header, TcpFlags, TcpHeader, UdpHeader,
    protocol,
};
use overlay_core::{MacAddr, offload::PartialChecksum};
use proptest::prelude::*;

/// The fields of a TCP or UDP frame.
#[derive(Clone, Debug)]
pub struct Frame {
    pub source: IpAddr,
    pub destination: IpAddr,
    pub class: u8,
    pub hops: u8,
    pub identification: u16,
    pub dont_fragment: bool,
    pub more_fragments: bool,
    pub fragment_offset: u16,
    pub ports: (u16, u16),
    pub transport: Transport,
    pub checksum: ChecksumField,
    pub payload: Vec<u8>,
}

#[derive(Clone, Debug)]
pub enum Transport {
    Udp,
    Tcp {
        sequence: u32,
        acknowledgement: u32,
        flags: TcpFlags,
        window: u16,
        options: Vec<u8>,
    },
}

/// The value of the checksum field.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ChecksumField {
    Complete,
    Partial,
    Zero,
}

impl Frame {
    pub fn bytes(&self) -> Vec<u8> {
        let segment = self.segment();
        let mut bytes = vec![0; EthernetHeader::LEN];
        let ethertype = if self.source.is_ipv4() {
            EtherType::IPV4
        } else {
            EtherType::IPV6
        };
        let (destination, source) = (
            MacAddr::new([2, 0, 0, 0, 0, 1]),
            MacAddr::new([2, 0, 0, 0, 0, 2]),
        );
        EthernetHeader {
            destination,
            source,
            ethertype,
        }
        .emit(bytes.first_chunk_mut().unwrap());
        bytes.extend_from_slice(&self.ip_header(segment.len() as u16));
        bytes.extend_from_slice(&segment);
        bytes
    }

    pub fn transport(&self) -> usize {
        EthernetHeader::LEN + if self.source.is_ipv4() { 20 } else { 40 }
    }

    pub fn header_len(&self) -> usize {
        self.transport() + self.segment().len() - self.payload.len()
    }

    /// The position of a partial checksum.
    pub fn partial(&self) -> PartialChecksum {
        let offset = if self.is_tcp() { 16 } else { 6 };
        PartialChecksum {
            start: self.transport() as u16,
            offset,
        }
    }

    pub fn is_tcp(&self) -> bool {
        matches!(self.transport, Transport::Tcp { .. })
    }

    pub fn flags(&self) -> TcpFlags {
        match &self.transport {
            Transport::Tcp { flags, .. } => *flags,
            Transport::Udp => TcpFlags::default(),
        }
    }

    pub fn set_flags(&mut self, to: TcpFlags) {
        if let Transport::Tcp { flags, .. } = &mut self.transport {
            *flags = to;
        }
    }

    /// The next frame of the flow.
    pub fn next(&self, payload: Vec<u8>) -> Self {
        let mut next = Self {
            payload,
            identification: self.identification.wrapping_add(1),
            ..self.clone()
        };
        if let Transport::Tcp { sequence, .. } = &mut next.transport {
            *sequence = sequence.wrapping_add(self.payload.len() as u32);
        }
        next
    }

    fn ip_header(&self, len: u16) -> Vec<u8> {
        let protocol = if self.is_tcp() {
            protocol::TCP
        } else {
            protocol::UDP
        };
        match (self.source, self.destination) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                let mut bytes = [0; Ipv4Header::LEN];
                let header = Ipv4Header {
                    traffic_class: self.class,
                    payload_len: len,
                    identification: self.identification,
                    dont_fragment: self.dont_fragment,
                    more_fragments: self.more_fragments,
                    fragment_offset: self.fragment_offset,
                    ttl: self.hops,
                    protocol,
                    source,
                    destination,
                };
                header.emit(&mut bytes);
                bytes.to_vec()
            }
            (IpAddr::V6(source), IpAddr::V6(destination)) => {
                let mut bytes = [0; Ipv6Header::LEN];
                let header = Ipv6Header {
                    traffic_class: self.class,
                    flow_label: 0xabcde,
                    payload_len: len,
                    next_header: protocol,
                    hop_limit: self.hops,
                    source,
                    destination,
                };
                header.emit(&mut bytes);
                bytes.to_vec()
            }
            _ => panic!("addresses of two IP versions"),
        }
    }

    fn segment(&self) -> Vec<u8> {
        let (source_port, destination_port) = self.ports;
        let (mut bytes, field) = match &self.transport {
            Transport::Udp => {
                let header = UdpHeader {
                    source_port,
                    destination_port,
                    payload_len: self.payload.len() as u16,
                    checksum: 0,
                };
                let mut bytes = [0; UdpHeader::LEN];
                header.emit(&mut bytes);
                (bytes.to_vec(), 6)
            }
            Transport::Tcp {
                sequence,
                acknowledgement,
                flags,
                window,
                options,
            } => {
                let header = TcpHeader {
                    source_port,
                    destination_port,
                    sequence: *sequence,
                    acknowledgement: *acknowledgement,
                    flags: *flags,
                    window: *window,
                    checksum: 0,
                    urgent: 0,
                    options_len: options.len() as u8,
                };
                let mut bytes = [0; TcpHeader::LEN];
                header.emit(&mut bytes);
                ([&bytes[..], options].concat(), 16)
            }
        };
        bytes.extend_from_slice(&self.payload);
        let protocol = if self.is_tcp() {
            protocol::TCP
        } else {
            protocol::UDP
        };
        let pseudo = Checksum::new().add_pseudo_header(
            self.source,
            self.destination,
            protocol,
            bytes.len() as u16,
        );
        let sum = match (self.checksum, pseudo.add_bytes(&bytes).finish()) {
            (ChecksumField::Zero, _) => 0,
            (ChecksumField::Partial, _) => pseudo.sum(),
            (ChecksumField::Complete, 0) if !self.is_tcp() => 0xffff,
            (ChecksumField::Complete, sum) => sum,
        };
        bytes[field..field + 2].copy_from_slice(&sum.to_be_bytes());
        bytes
    }
}

/// A UDP frame with `len` bytes of payload.
pub fn udp(len: usize) -> Frame {
    Frame {
        source: [10, 0, 0, 2].into(),
        destination: [10, 0, 0, 3].into(),
        class: 0,
        hops: 64,
        identification: 1000,
        dont_fragment: false,
        more_fragments: false,
        fragment_offset: 0,
        ports: (40000, 80),
        transport: Transport::Udp,
        checksum: ChecksumField::Complete,
        payload: vec![0xa5; len],
    }
}

/// A frame with `payload` bytes that can be joined to a super-frame.
pub fn frame(payload: impl Strategy<Value = usize>) -> impl Strategy<Value = Frame> {
    let stream = (
        any::<u32>(),
        any::<u32>(),
        any::<u16>(),
        0usize..=10,
        prop::bool::ANY,
    );
    let transport = prop_oneof![
        Just(Transport::Udp),
        stream.prop_map(
            |(sequence, acknowledgement, window, options, ece)| Transport::Tcp {
                sequence,
                acknowledgement,
                flags: if ece {
                    TcpFlags::ACK | TcpFlags::ECE
                } else {
                    TcpFlags::ACK
                },
                window,
                options: vec![1; options * 4],
            }
        ),
    ];
    let addresses_and_ports = (addresses(), any::<(u16, u16)>());
    let fields = (any::<u8>(), 1u8.., any::<u16>(), any::<bool>());
    (addresses_and_ports, fields, transport, payload, any::<u8>()).prop_map(
        |(addresses_and_ports, fields, transport, len, salt)| {
            let ((source, destination), ports) = addresses_and_ports;
            let (class, hops, identification, dont_fragment) = fields;
            let payload = (0..len).map(|at| ((at * 31) >> 3) as u8 ^ salt).collect();
            Frame {
                source,
                destination,
                class,
                hops,
                identification,
                dont_fragment,
                more_fragments: false,
                fragment_offset: 0,
                ports,
                transport,
                checksum: ChecksumField::Complete,
                payload,
            }
        },
    )
}

pub fn addresses() -> impl Strategy<Value = (IpAddr, IpAddr)> {
    prop_oneof![
        any::<(Ipv4Addr, Ipv4Addr)>().prop_map(|(a, b)| (a.into(), b.into())),
        any::<(Ipv6Addr, Ipv6Addr)>().prop_map(|(a, b)| (a.into(), b.into())),
    ]
}
