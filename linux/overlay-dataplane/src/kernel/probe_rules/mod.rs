//! The nf_tables rules that deliver or answer the probes that [`health`](crate::health) sends, and
//! the header fields by which the rules recognize them.

pub(crate) mod echo;
pub(crate) mod presence;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Ruleset, Statement, Verdict};

use crate::{
    MacAddr,
    kernel::{peer_tags::when_from_peer, udp_port::to_udp_port},
    model::{ip_fields::IpFields, topology::Topology},
};

/// Adds the rules that pass probes, acks, samples and [echoes](echo) from the port of VXLAN to their socket,
/// and the one that shows this host's [`presence`].
pub(crate) fn add_table(ruleset: &mut Ruleset, topology: &Topology) {
    if topology.peers.is_empty() {
        return;
    }

    let ip = IpFields::of(topology.underlay.addr);
    let flagged = Rule::new().when(Field::VxlanFlags, PATH_MTU_FLAGS);
    let probes = to_udp_port(flagged, topology.vxlan_port);
    let samples = when_from_peer(samples(topology));

    // The user-space data plane claims all packets of its networks at priority -150, including samples.
    // The last `tproxy` statement wins, so this chain runs after that one.
    let mut chain = Chain::base(BaseChain::filter(Hook::Prerouting, -149));
    for rule in [probes, samples]
        .into_iter()
        .chain(echo::returned_echoes(topology))
    {
        let steer = rule
            .when(ip.destination, topology.underlay.addr)
            .then(Statement::TransparentProxy(socket_addr(topology)))
            .verdict(Verdict::Accept);
        chain.rules.push(steer);
    }
    chain.rules.push(presence::rule(topology));
    ruleset.table(ip.table(TABLE)).chain("probes", chain);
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
    SocketAddr::new(loopback, topology.vxlan_port.wrapping_add(1))
}

/// The first byte of a path MTU probe or ack: the OAM flag of VXLAN-GPE.
pub(crate) const PATH_MTU_FLAGS: u8 = 0x01;

/// The inner source address of [samples](crate::health::samples). Workloads cannot use it to reach the
/// probe socket, because the source guard only passes frames from their own MAC address.
pub(crate) const SAMPLE_MAC: MacAddr = MacAddr::new([0x02, 0xec, 0xff, 0x70, 0x72, 0x62]);

const TABLE: &str = "swarm-probes";
