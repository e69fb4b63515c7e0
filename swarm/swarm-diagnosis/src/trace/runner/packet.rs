//! Recognises and builds the packets of a trace.
//!
//! A handshake has only small packets, and an arbitrary server cannot be asked for a large reply. So
//! each flow also sends *echoes*, which the node of the backend answers. They have the flow's own
//! addresses and ports, so NAT, firewalls and policies treat them like its data. A TCP echo looks
//! like a retransmission of bytes that were already acknowledged, so the receiving kernel discards
//! it and the application never sees it. A UDP echo does reach the server, as a datagram of spaces.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use overlay_core::wire::{
    Checksum,
    protocol::{TCP, UDP},
};
use socket2::{Domain, Socket, Type};
use swarm_state::spec::Protocol;

use crate::trace::{
    Direction,
    probe::{Flows, PacketId, PacketKind},
};

pub(super) const SMALL_ECHO_LEN: usize = 32;
pub(super) const SYN: u8 = 0x02;
pub(super) const RST: u8 = 0x04;
const PSH_ACK: u8 = 0x18;

/// A TCP segment or a UDP datagram. Unlike the parsers of the data plane, this one accepts corrupt
/// and truncated packets, because finding those is part of its job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packet<'a> {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    pub(super) payload: &'a [u8],
    header: &'a [u8],
    protocol: u8,
    is_complete: bool,
}

impl<'a> Packet<'a> {
    pub(super) fn parse(ip: &'a [u8]) -> Option<Self> {
        let first = *ip.first()?;

        // `range` is where the transport header and payload lie according to the IP header. It extends beyond the
        // buffer if the capture was truncated.
        let (source, destination, protocol, range, fragment) = match first >> 4 {
            4 => (
                IpAddr::from(array::<4>(ip, 12)?),
                IpAddr::from(array::<4>(ip, 16)?),
                *ip.get(9)?,
                usize::from(first & 0x0f) * 4..usize::from(u16_at(ip, 2)?),
                u16_at(ip, 6)?,
            ),
            6 => (
                IpAddr::from(array::<16>(ip, 8)?),
                IpAddr::from(array::<16>(ip, 24)?),
                *ip.get(6)?,
                40..40 + usize::from(u16_at(ip, 4)?),
                0,
            ),
            _ => return None,
        };

        // Only the first fragment contains the ports.
        if fragment & FRAGMENT_OFFSET != 0 {
            return None;
        }

        let transport = ip.get(range.start..range.end.min(ip.len()))?;
        let header_len = match protocol {
            TCP => usize::from(transport.get(12)? >> 4) * 4,
            UDP => 8,
            _ => return None,
        };
        let (header, payload) = transport.split_at_checked(header_len)?;

        Some(Self {
            from: SocketAddr::new(source, u16_at(header, 0)?),
            to: SocketAddr::new(destination, u16_at(header, 2)?),
            payload,
            header,
            protocol,
            is_complete: range.end <= ip.len() && fragment & MORE_FRAGMENTS == 0,
        })
    }

    /// The packet inside this one, if this is VXLAN.
    pub(super) fn inner(&self, vxlan_port: u16) -> Option<Self> {
        if self.protocol != UDP || self.to.port() != vxlan_port {
            return None;
        }
        Self::parse(self.payload.get(VXLAN_AND_ETHERNET_LEN..)?)
    }

    /// Which packet of the trace this is, if any.
    pub(super) fn identify(&self, flows: &Flows) -> Option<PacketId> {
        let ends = [
            (self.from.port(), Direction::Request),
            (self.to.port(), Direction::Reply),
        ];
        let (port, direction) = ends.into_iter().find(|end| flows.is_client_port(end.0))?;
        if (self.protocol == UDP) != (flows.protocol == Protocol::Udp) {
            return None;
        }

        // A majority is enough, so that a corrupted echo is still recognised.
        let start = self.payload.iter().take(SMALL_ECHO_LEN);
        let is_echo =
            start.filter(|byte| **byte == filler(direction)).count() > SMALL_ECHO_LEN * 3 / 4;

        let kind = match self.payload.len() {
            SMALL_ECHO_LEN if is_echo => PacketKind::SmallEcho,
            SMALL_ECHO_LEN.. if is_echo => PacketKind::FullSizeEcho,
            _ if self.protocol == UDP || self.has_flag(SYN) => PacketKind::Opening,
            _ => return None,
        };
        Some(PacketId {
            port,
            kind,
            direction,
        })
    }

    /// Whether the checksum is right, or `None` if there is none to check.
    pub(super) fn has_valid_checksum(&self) -> Option<bool> {
        let len = u16::try_from(self.header.len() + self.payload.len()).ok()?;
        let pseudo =
            Checksum::new().add_pseudo_header(self.from.ip(), self.to.ip(), self.protocol, len);
        let field = u16_at(self.header, self.checksum_offset())?;

        // With offloading, the field holds the sum of the pseudo-header until a NIC completes it.
        if !self.is_complete || field == pseudo.sum() || (self.protocol == UDP && field == 0) {
            return None;
        }
        Some(
            pseudo
                .add_bytes(self.header)
                .add_bytes(self.payload)
                .is_valid(),
        )
    }

    /// Whether nothing shows that the packet was corrupted.
    pub(super) fn is_intact(&self, id: PacketId) -> bool {
        let has_its_payload = id.kind == PacketKind::Opening
            || self.payload == echo(id.direction, self.payload.len());
        has_its_payload && self.has_valid_checksum() != Some(false)
    }

    pub(super) fn has_flag(&self, flag: u8) -> bool {
        self.header.get(13).is_some_and(|flags| flags & flag != 0)
    }

    /// The maximum segment size of a SYN. Linux always puts this option first.
    pub(super) fn mss(&self) -> Option<usize> {
        let [2, 4, high, low] = array(self.header, 20)? else {
            return None;
        };
        Some(u16::from_be_bytes([high, low]).into())
    }

    /// Sends an echo with `len` bytes back to the sender of this packet.
    pub(super) fn send_echo(&self, direction: Direction, len: usize) -> io::Result<()> {
        self.respond(PSH_ACK, &echo(direction, len))
    }

    /// Sends a packet in the opposite direction, through the firewall and NAT of the namespace.
    pub(super) fn respond(&self, flags: u8, payload: &[u8]) -> io::Result<()> {
        let bytes = self
            .response(flags, payload)
            .ok_or(io::ErrorKind::InvalidInput)?;
        let protocol = i32::from(self.protocol).into();
        let socket = Socket::new(
            Domain::for_address(self.to),
            Type::RAW.nonblocking(),
            Some(protocol),
        )?;

        // GRO would merge this datagram with the server's own reply if their headers were the same.
        if self.to.is_ipv4() {
            socket.set_ttl_v4(UNUSUAL_TTL)?;
        } else {
            socket.set_unicast_hops_v6(UNUSUAL_TTL)?;
        }

        // The kernel builds the IP header. Binding makes it use the source address that went into our checksum.
        socket.bind(&SocketAddr::new(self.to.ip(), 0).into())?;
        socket.send_to(&bytes, &SocketAddr::new(self.from.ip(), 0).into())?;
        Ok(())
    }

    fn response(&self, flags: u8, payload: &[u8]) -> Option<Vec<u8>> {
        let payload_len = u16::try_from(payload.len()).ok()?;
        let mut bytes = [self.to.port(), self.from.port()]
            .map(u16::to_be_bytes)
            .concat();

        if self.protocol == TCP {
            let sequence = u32::from_be_bytes(array(self.header, 4)?);
            let acknowledged = u32::from_be_bytes(array(self.header, 8)?);
            let received = u32::try_from(self.payload.len()).ok()? + u32::from(self.has_flag(SYN));

            // The payload ends where the peer expects the next byte, so none of it is new.
            bytes.extend(acknowledged.wrapping_sub(payload_len.into()).to_be_bytes());
            bytes.extend(sequence.wrapping_add(received).to_be_bytes());
            // The header length, flags, window, checksum and urgent pointer.
            bytes.extend([5 << 4, flags, 0x01, 0, 0, 0, 0, 0]);
        } else {
            bytes.extend(payload_len.checked_add(8)?.to_be_bytes());
            bytes.extend([0, 0]);
        }
        bytes.extend_from_slice(payload);

        // Zero would mean "no checksum" in UDP, and is equivalent to all ones.
        let len = u16::try_from(bytes.len()).ok()?;
        let pseudo =
            Checksum::new().add_pseudo_header(self.to.ip(), self.from.ip(), self.protocol, len);
        let checksum = match pseudo.add_bytes(&bytes).finish() {
            0 => u16::MAX,
            checksum => checksum,
        };
        *bytes.get_mut(self.checksum_offset()..)?.first_chunk_mut()? = checksum.to_be_bytes();
        Some(bytes)
    }

    const fn checksum_offset(&self) -> usize {
        if self.protocol == TCP { 16 } else { 6 }
    }
}

/// The payload of an echo.
pub(super) fn echo(direction: Direction, len: usize) -> Vec<u8> {
    vec![filler(direction); len]
}

/// White space is the payload least likely to mean something to a UDP server. The two directions differ so that a
/// server that reflects its input is not mistaken for the backend's node.
const fn filler(direction: Direction) -> u8 {
    match direction {
        Direction::Request => b' ',
        Direction::Reply => b'\t',
    }
}

fn array<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    array(bytes, offset).map(u16::from_be_bytes)
}

/// Parses the input as a captured packet, and builds the response to it.
#[cfg(any(feature = "fuzz", fuzzing))]
pub fn fuzz(input: &[u8]) {
    if let Some(outer) = Packet::parse(input) {
        let packet = outer.inner(4789).unwrap_or(outer);
        let _ = (
            packet.has_valid_checksum(),
            packet.mss(),
            packet.response(RST, packet.payload),
        );
    }
}

const UNUSUAL_TTL: u32 = 70;
const MORE_FRAGMENTS: u16 = 0x2000;
const FRAGMENT_OFFSET: u16 = 0x1fff;
const VXLAN_AND_ETHERNET_LEN: usize = 8 + 14;
