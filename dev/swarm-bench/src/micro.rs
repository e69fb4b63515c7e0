//! Time per packet in the packet path of `overlay-core`, also with large tables.

use std::hint::black_box;
use std::net::IpAddr;

use overlay_core::offload::Offload;
use overlay_core::wire::{
    Ecn, EtherType, EthernetFrame, EthernetHeader, Ipv4Header, Ipv4Packet, TcpFlags, TcpHeader,
    TcpSegment, UdpDatagram, UdpHeader, VxlanHeader, VxlanPacket, protocol,
};
use overlay_core::{Location, MacAddr, Network, PortId, VXLAN_PORT, Vni, Vtep};
use swarm_client::clock;

use crate::error::BenchError;
use crate::report::Report;

/// Measures the packet path.
///
/// # Errors
///
/// None.
pub(crate) fn measure(report: &mut Report) -> Result<(), BenchError> {
    let datagram = datagram();
    let parse_cost = nanoseconds(|| {
        black_box(parse(black_box(&datagram)));
    });
    report.add_packet_cost("codec/parse", parse_cost);
    for stations in [1, 100, 10_000] {
        let mut workload = Workload::new(1, stations)?;
        report.add_packet_cost(
            format!("vtep/frame/{stations}_stations"),
            nanoseconds(|| workload.handle_next_frame()),
        );
        report.add_packet_cost(
            format!("vtep/datagram/{stations}_stations"),
            nanoseconds(|| workload.handle_next_datagram()),
        );
    }
    for networks in [1, 16, 256] {
        let mut workload = Workload::new(networks, 16)?;
        report.add_packet_cost(
            format!("vtep/frame/{networks}_networks"),
            nanoseconds(|| workload.handle_next_frame()),
        );
        report.add_packet_cost(
            format!("vtep/datagram/{networks}_networks"),
            nanoseconds(|| workload.handle_next_datagram()),
        );
    }
    Ok(())
}

/// Parses and checks the headers Ethernet, IPv4, UDP, VXLAN, Ethernet, IPv4, TCP, without checksums
/// of payloads.
fn parse(bytes: &[u8]) -> Option<TcpHeader> {
    let ethernet = EthernetFrame::parse(bytes).ok()?;
    let packet = Ipv4Packet::parse(ethernet.payload).ok()?;
    let datagram = UdpDatagram::parse(packet.payload).ok()?;
    let tunnelled = VxlanPacket::parse(datagram.payload).ok()?;
    let inner = EthernetFrame::parse(tunnelled.frame).ok()?;
    let inner = Ipv4Packet::parse(inner.payload).ok()?;
    TcpSegment::parse(inner.payload)
        .ok()
        .map(|segment| segment.header)
}

/// A `Vtep` with many networks and forwarding entries, and packets that use all of them.
struct Workload {
    vtep: Vtep,
    frames: Vec<Vec<u8>>,
    datagrams: Vec<Vec<u8>>,
    ports: Vec<PortId>,
    next: usize,
}

impl Workload {
    /// Creates `networks` networks, each with one local port and `entries` forwarding entries for
    /// another node.
    fn new(networks: u32, entries: u32) -> Result<Self, BenchError> {
        let (mut vtep, local_mac) = (Vtep::new(), mac(0, 0));
        let (mut frames, mut datagrams, mut ports) = (Vec::new(), Vec::new(), Vec::new());
        for network in 0..networks {
            let vni = Vni::new(4097 + network).map_err(setup_error)?;
            let port = PortId::new(network);
            let remote = (1..=entries).map(|index| (mac(1, index), Location::Vtep(REMOTE_NODE)));
            let forwarding_table = remote.chain([(local_mac, Location::Port(port))]).collect();
            let network = Network {
                forwarding_table,
                mtu: Some(1450),
                ..Network::default()
            };
            vtep.set_network(vni, network).map_err(setup_error)?;
            for index in 0..PACKETS.div_ceil(networks) {
                // 7919 is prime, so that consecutive packets use different entries.
                let remote_mac = mac(1, 1 + index.wrapping_mul(7919) % entries);
                frames.push(ethernet(remote_mac, local_mac, &segment()));
                let header = VxlanHeader { vni }.to_bytes();
                datagrams
                    .push([&header[..], &ethernet(local_mac, remote_mac, &segment())].concat());
                ports.push(port);
            }
        }
        // Consecutive packets belong to different networks.
        let stride = usize::try_from(PACKETS.div_ceil(networks)).unwrap_or(1);
        let (frames, datagrams) = (
            interleaved(&frames, stride),
            interleaved(&datagrams, stride),
        );
        Ok(Self {
            vtep,
            frames,
            datagrams,
            ports: interleaved(&ports, stride),
            next: 0,
        })
    }

    fn handle_next_frame(&mut self) {
        self.next += 1;
        let index = self.next % self.frames.len().max(1);
        if let (Some(frame), Some(port)) = (self.frames.get_mut(index), self.ports.get(index)) {
            let _ = black_box(
                self.vtep
                    .handle_frame(batch_time(), *port, Offload::NONE, frame),
            );
        }
    }

    fn handle_next_datagram(&mut self) {
        self.next += 1;
        let index = self.next % self.datagrams.len().max(1);
        if let Some(datagram) = self.datagrams.get_mut(index) {
            let _ = black_box(self.vtep.handle_datagram(
                batch_time(),
                REMOTE_NODE,
                Ecn::NotEct,
                datagram,
            ));
        }
    }
}

fn setup_error(error: impl std::error::Error) -> BenchError {
    BenchError::Testbed {
        report: error.to_string(),
    }
}

/// Returns the values 0, `stride`, 2 × `stride`, …, then 1, `stride` + 1, … .
fn interleaved<T: Clone>(values: &[T], stride: usize) -> Vec<T> {
    (0..stride)
        .flat_map(|first| {
            values
                .iter()
                .skip(first)
                .step_by(stride)
                .cloned()
                .collect::<Vec<_>>()
        })
        .collect()
}

/// Returns the same time for all packets: a data plane reads the clock once per batch.
fn batch_time() -> std::time::Instant {
    static NOW: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(clock::now);
    *NOW
}

/// Returns an underlay datagram that contains a TCP segment of 1400 bytes.
fn datagram() -> Vec<u8> {
    let (one, two) = (mac(0, 1), mac(0, 2));
    let inner = ethernet(one, two, &segment());
    let header = Vni::new(4097)
        .map(|vni| VxlanHeader { vni }.to_bytes())
        .unwrap_or_default();
    let payload = [&header[..], &inner].concat();
    let mut udp = [0; UdpHeader::LEN];
    let payload_len = u16::try_from(payload.len()).unwrap_or_default();
    UdpHeader {
        source_port: 50000,
        destination_port: VXLAN_PORT,
        payload_len,
        checksum: 0,
    }
    .emit(&mut udp);
    ethernet(
        two,
        one,
        &ipv4(protocol::UDP, &[&udp[..], &payload].concat()),
    )
}

/// Returns an IPv4 packet with a TCP segment of 1400 bytes.
fn segment() -> Vec<u8> {
    let mut header = [0; TcpHeader::LEN];
    let fields = TcpHeader {
        source_port: 40000,
        destination_port: 5201,
        sequence: 1,
        acknowledgement: 1,
        flags: TcpFlags::ACK,
        window: 512,
        checksum: 0,
        urgent: 0,
        options_len: 0,
    };
    fields.emit(&mut header);
    ipv4(protocol::TCP, &[&header[..], &[0x5a; 1380]].concat())
}

fn ethernet(destination: MacAddr, source: MacAddr, payload: &[u8]) -> Vec<u8> {
    let mut header = [0; EthernetHeader::LEN];
    EthernetHeader {
        destination,
        source,
        ethertype: EtherType::IPV4,
    }
    .emit(&mut header);
    [&header[..], payload].concat()
}

fn ipv4(protocol: u8, payload: &[u8]) -> Vec<u8> {
    let mut header = [0; Ipv4Header::LEN];
    let fields = Ipv4Header {
        traffic_class: 0,
        payload_len: u16::try_from(payload.len()).unwrap_or_default(),
        identification: 1,
        dont_fragment: true,
        more_fragments: false,
        fragment_offset: 0,
        ttl: 64,
        protocol,
        source: [10, 0, 9, 3].into(),
        destination: [10, 0, 9, 4].into(),
    };
    fields.emit(&mut header);
    [&header[..], payload].concat()
}

fn mac(group: u8, index: u32) -> MacAddr {
    let [_, a, b, c] = index.to_be_bytes();
    MacAddr::new([2, group, 0, a, b, c])
}

/// Measures the duration of a step several times.
fn nanoseconds(mut step: impl FnMut()) -> Vec<f64> {
    mean_nanoseconds(&mut step); // fills the caches
    (0..REPEATS).map(|_| mean_nanoseconds(&mut step)).collect()
}

fn mean_nanoseconds(mut step: impl FnMut()) -> f64 {
    let start = clock::now();
    (0..STEPS).for_each(|_| step());
    start.elapsed().as_secs_f64() * 1e9 / f64::from(STEPS)
}

const REMOTE_NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
/// Number of different packets. All of them fit into a second-level cache, but not into the first.
const PACKETS: u32 = 256;
const STEPS: u32 = 20_000;
const REPEATS: usize = 15;

#[cfg(test)]
mod tests {
    use overlay_core::Verdict;

    use super::*;

    #[test]
    fn the_whole_datagram_is_parsed() {
        assert_eq!(
            parse(&datagram()).map(|header| header.destination_port),
            Some(5201)
        );
    }

    #[test]
    fn all_packets_are_forwarded() {
        let mut workload = Workload::new(16, 100).unwrap();
        let now = batch_time();
        for (frame, port) in workload.frames.iter_mut().zip(&workload.ports) {
            let verdict = workload.vtep.handle_frame(now, *port, Offload::NONE, frame);
            assert!(matches!(verdict, Verdict::Send { .. }), "{verdict:?}");
        }
        for datagram in &mut workload.datagrams {
            let verdict = workload
                .vtep
                .handle_datagram(now, REMOTE_NODE, Ecn::NotEct, datagram);
            assert!(matches!(verdict, Verdict::Deliver { .. }), "{verdict:?}");
        }
    }
}
