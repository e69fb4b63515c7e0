//! The nf_tables rules that deliver or answer the probes that [`health`](crate::health) sends, and
//! the header fields by which the rules recognize them.

pub(crate) mod echo;
pub(crate) mod presence;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use overlay_linux::nft::{Field, Rule};

use crate::{
    MacAddr,
    kernel::{peer_tags::when_from_peer, udp_port::to_udp_port},
    model::topology::Topology,
};

/// Matches the probes, acks, samples and [echoes](echo) that go from the port of VXLAN to their socket.
pub(super) fn for_socket(topology: &Topology) -> Vec<Rule> {
    if topology.peers.is_empty() {
        return Vec::new();
    }

    let flagged = Rule::new().when(Field::VxlanFlags, PATH_MTU_FLAGS);
    let mut rules = vec![
        to_udp_port(flagged, topology.vxlan_port),
        when_from_peer(samples(topology)),
    ];
    rules.extend(echo::returned_echoes(topology));
    rules
}

/// Matches the VXLAN packets that carry a [sample](crate::health::samples).
pub(crate) fn samples(topology: &Topology) -> Rule {
    let from_sampler = Rule::new().when(Field::VxlanEtherSource, SAMPLE_MAC);
    to_udp_port(from_sampler, topology.vxlan_port)
}

/// The address of the socket. It has the port of the user-space data plane, so that the host loses
/// no further port, and therefore another address.
pub(crate) fn socket_addr(topology: &Topology) -> SocketAddr {
    let loopback = match topology.underlay.addr {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::new(127, 0, 0, 47)),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::LOCALHOST),
    };
    SocketAddr::new(loopback, topology.socket_port())
}

/// The first byte of a path MTU probe or ack: the OAM flag of VXLAN-GPE.
pub(crate) const PATH_MTU_FLAGS: u8 = 0x01;

/// The inner source address of [samples](crate::health::samples). Workloads cannot use it to reach the
/// probe socket, because the source guard only passes frames from their own MAC address.
pub(crate) const SAMPLE_MAC: MacAddr = MacAddr::new([0x02, 0xec, 0xff, 0x70, 0x72, 0x62]);
