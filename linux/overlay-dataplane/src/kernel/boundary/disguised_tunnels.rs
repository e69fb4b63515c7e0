//! Drops forwarded datagrams that only lack the right port to be tunnel packets of a host.
//!
//! The engine's containers and other programs' VMs can misplace a checksum just as workloads can, and so
//! change their destination port after our checks. Their links are not ours, so they do not pass the
//! [finisher](super::finisher). But one checksum cannot change both the port and the VXLAN header.

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Table, Verdict};

use super::{
    checkpoints::deny,
    classify::{self, HOSTS, VNIS},
};
use crate::{
    kernel::ip_forwarding,
    model::{ip_fields::IpFields, topology::Topology},
};

/// Adds the chain if the host routes for others at all.
pub(super) fn add_chain(table: &mut Table, topology: &Topology) {
    let underlay = &topology.underlay;
    let ip = IpFields::of(underlay.addr);
    if ip_forwarding::is_only_for_data_plane(topology, ip.version)
        && underlay.forwarding.interfaces.is_empty()
    {
        return;
    }

    // The hosts may run other VXLAN networks among themselves, and workloads' frames are final.
    let mut exempt = vec![
        Rule::new().when(Field::IifKind, "vxlan"),
        Rule::new().when(Field::Iif, 0_u32),
        classify::from_own_device(),
    ];
    for device in &underlay.tunnel_devices {
        exempt.push(Rule::new().when(Field::IifName, device.as_str()));
    }

    let mut chain = Chain::base(BaseChain::filter(Hook::Postrouting, AFTER_SNAT));
    for rule in exempt {
        chain.rules.push(rule.verdict(Verdict::Accept));
    }

    let to_host = Rule::new().when_in_set(ip.destination, ip.name(HOSTS));
    let masqueraded = to_host.clone().when(ip.source, underlay.addr);
    let spoofed = to_host.when_in_set(ip.source, ip.name(HOSTS));

    for packet in [masqueraded, spoofed] {
        // A checksum in an extension header could reveal a UDP header that we have not seen.
        if underlay.addr.is_ipv6() {
            let extended = packet
                .clone()
                .when_in(Field::Ip6NextHeader, EXTENSION_HEADERS);
            chain.rules.push(deny(extended));
        }

        // The peer may have networks that we do not know. Its kernel insists on this exact header, whereas
        // the user-space data plane ignores the reserved bits.
        let datagram = packet.unless(Field::UdpDestination, topology.vxlan_port);
        let to_any_network = datagram
            .clone()
            .when(Field::VxlanFlags, HAS_VNI)
            .when(Field::VxlanReserved, 0_u32);
        let to_known_network = datagram
            .when_any_bit(Field::VxlanFlags, HAS_VNI)
            .when_in_set(Field::VxlanVni, VNIS);
        chain
            .rules
            .extend([to_any_network, to_known_network].map(deny));
    }

    table.chain("disguised-tunnels", chain);
}

/// Only then do we know whether the datagram leaves with a host's address. SNAT runs at 100.
const AFTER_SNAT: i32 = 200;
/// The I flag of a VXLAN header.
const HAS_VNI: u32 = 0x08;
/// Hop-by-hop options, routing, fragment and destination options. Conntrack has reassembled real fragments.
const EXTENSION_HEADERS: [u8; 4] = [0, 43, 44, 60];
