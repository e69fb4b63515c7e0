//! Builds and recognises samples.
//!
//! A full survey has 32 flows of four samples each: small TCP, small UDP, full-size TCP and full-size
//! UDP. A set of samples is a `u128` with one bit per sample, in that order.
//!
//! Only the inner MAC addresses distinguish a sample from real traffic. The source is [`SAMPLE_MAC`],
//! and the destination identifies the sample:
//!
//! ```text
//!   0x06 │ index │ low 16 bits of the survey id │ checksum of the whole frame
//! ```

use std::net::{IpAddr, SocketAddr};

use overlay_core::{
    seal::Seal,
    wire::{
        Checksum, EtherType, Ipv4Header, Ipv6Header, TcpFlags, TcpHeader, UdpHeader, VxlanHeader,
        protocol,
    },
};
use overlay_linux::link::Vxlan;
use rand::{Rng, SeedableRng, rngs::StdRng};

use crate::{Vni, kernel::probe_rules::SAMPLE_MAC};

/// The traffic that a survey imitates. Reusing a template repeats exactly the same flows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Template {
    pub(crate) vni: Vni,
    pub(crate) is_encrypted: bool,
    /// The inner source address, of the same IP version as `server`.
    pub(crate) client: IpAddr,
    pub(crate) server: SocketAddr,
    /// If set, the samples imitate replies from this local port instead of requests to the server's.
    pub(crate) reply_port: Option<u16>,
    /// Selects the outer source ports.
    pub(crate) port_offset: u8,
}

impl Template {
    /// The outer source port of a flow. The odd stride varies both the low and the high bits.
    pub(super) fn source_port(&self, flow: u8) -> u16 {
        Vxlan::SOURCE_PORTS.start + u16::from(flow.wrapping_mul(73).wrapping_add(self.port_offset))
    }

    /// The UDP payload of a sample, for a network with this MTU.
    pub(super) fn emit(&self, id: u32, index: u8, mtu: u16) -> Vec<u8> {
        let mut header = VxlanHeader { vni: self.vni }.to_bytes();
        let mut body = self.ip_packet(index, mtu);

        // All that the path sees of an encrypted network is its header and random bytes.
        if self.is_encrypted {
            [header[0], header[1]] = SEALED_FLAGS_AND_VERSION;
            body.resize(body.len() + usize::from(Seal::OVERHEAD), 0);
            StdRng::seed_from_u64(u64::from(id) << 8 | u64::from(index)).fill_bytes(&mut body);
        }

        // The checksum is part of the destination MAC address, so that the receiver can verify the frame without
        // parsing or decrypting it.
        let [_, _, high, low] = id.to_be_bytes();
        let tag = [LOCAL_UNICAST, index, high, low];
        let source = SAMPLE_MAC.octets();
        let checksum = Checksum::new()
            .add_bytes(&tag)
            .add_bytes(&source)
            .add_bytes(&body);
        [
            header.as_slice(),
            &tag,
            &checksum.finish().to_be_bytes(),
            &source,
            &body,
        ]
        .concat()
    }

    /// The inner packet, preceded by its EtherType.
    fn ip_packet(&self, index: u8, mtu: u16) -> Vec<u8> {
        let protocol = if contains(TCP, index) {
            protocol::TCP
        } else {
            protocol::UDP
        };
        let mut payload_len = SMALL_SEGMENT;
        if contains(FULL_SIZE, index) {
            let header_len = if self.client.is_ipv4() { 20 } else { 40 };
            payload_len = payload_len.max(mtu.saturating_sub(header_len));
        }
        let segment = self.segment(index, payload_len);

        match (self.client, self.server.ip()) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                let header = Ipv4Header::new(source, destination, protocol, payload_len);
                let mut bytes = [0; Ipv4Header::LEN];
                header.emit(&mut bytes);
                [EtherType::IPV4.to_be_bytes().as_slice(), &bytes, &segment].concat()
            }
            (IpAddr::V6(source), IpAddr::V6(destination)) => {
                let header = Ipv6Header {
                    traffic_class: 0,
                    flow_label: 0,
                    payload_len,
                    next_header: protocol,
                    hop_limit: 64,
                    source,
                    destination,
                };
                let mut bytes = [0; Ipv6Header::LEN];
                header.emit(&mut bytes);
                [EtherType::IPV6.to_be_bytes().as_slice(), &bytes, &segment].concat()
            }
            _ => Vec::new(),
        }
    }

    /// A TCP segment or UDP datagram of `len` bytes, with a valid checksum.
    fn segment(&self, index: u8, len: u16) -> Vec<u8> {
        let flow = index / PER_FLOW;
        let ephemeral = FIRST_INNER_PORT + u16::from(flow);
        let (source_port, destination_port) = match self.reply_port {
            Some(port) => (port, ephemeral),
            None => (ephemeral, self.server.port()),
        };

        if !contains(TCP, index) {
            let payload_len = len - 8;
            let payload = vec![FILLER; payload_len.into()];
            let mut header = UdpHeader {
                source_port,
                destination_port,
                payload_len,
                checksum: 0,
            };
            header.checksum = header.compute_checksum(self.client, self.server.ip(), &payload);

            let mut bytes = [0; UdpHeader::LEN];
            header.emit(&mut bytes);
            return [bytes.as_slice(), &payload].concat();
        }

        // The small segments cover the three steps of a handshake.
        let flags = match self.source_port(flow) % 3 {
            _ if contains(FULL_SIZE, index) => TcpFlags::PSH | TcpFlags::ACK,
            0 => TcpFlags::SYN,
            1 => TcpFlags::SYN | TcpFlags::ACK,
            _ => TcpFlags::ACK,
        };
        let mut header = TcpHeader {
            source_port,
            destination_port,
            sequence: 1,
            acknowledgement: flags.contains(TcpFlags::ACK).into(),
            flags,
            window: u16::MAX,
            checksum: 0,
            urgent: 0,
            options_len: 0,
        };
        let payload = vec![FILLER; usize::from(len) - TcpHeader::LEN];

        let mut bytes = [0; TcpHeader::LEN];
        header.emit(&mut bytes);
        header.checksum = Checksum::new()
            .add_pseudo_header(self.client, self.server.ip(), protocol::TCP, len)
            .add_bytes(&bytes)
            .add_bytes(&payload)
            .finish();
        header.emit(&mut bytes);
        [bytes.as_slice(), &payload].concat()
    }
}

/// Returns the low 16 bits of the survey's id, and the sample as a set. A corrupt sample is ignored,
/// so it counts as lost, just as a workload would discard the packet.
pub(super) fn parse(payload: &[u8]) -> Option<(u16, u128)> {
    let frame = payload.get(VxlanHeader::LEN..)?;
    let [_, index, high, low, _, _, source @ ..] = *frame.first_chunk::<12>()?;
    if source != SAMPLE_MAC.octets() || !Checksum::new().add_bytes(frame).is_valid() {
        return None;
    }
    Some((
        u16::from_be_bytes([high, low]),
        1_u128.checked_shl(index.into())?,
    ))
}

/// The indexes of the samples in a set.
pub(super) fn indexes(set: u128) -> impl Iterator<Item = u8> {
    (0..FLOWS * PER_FLOW).filter(move |index| contains(set, *index))
}

const fn contains(set: u128, index: u8) -> bool {
    (set >> index) & 1 == 1
}

pub(super) const FLOWS: u8 = 32;
pub(super) const PER_FLOW: u8 = 4;

pub(super) const ALL: u128 = u128::MAX;

/// The first and third sample of each flow.
pub(super) const TCP: u128 = u128::from_be_bytes([0b0101_0101; 16]);

/// The third and fourth sample of each flow.
pub(super) const FULL_SIZE: u128 = u128::from_be_bytes([0b1100_1100; 16]);
/// One sample from each of eight flows, two of every kind.
pub(super) const SPOT_CHECK: u128 = 0x8421_8421;

/// The length of a TCP header without options.
const SMALL_SEGMENT: u16 = 20;
/// Just above Linux's ephemeral ports, so that a device that tracks the inner connections does not
/// mistake a sample for part of a real one.
const FIRST_INNER_PORT: u16 = 61_000;
const LOCAL_UNICAST: u8 = 0x06;
const SEALED_FLAGS_AND_VERSION: [u8; 2] = [0x48, 1];
/// Mixes ones and zeros, so that overwriting it with either changes the checksum.
const FILLER: u8 = 0xa5;
