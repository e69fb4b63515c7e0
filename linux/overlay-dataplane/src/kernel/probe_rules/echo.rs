//! The rules that return the [echoes](crate::health::echo) of other hosts, and recognize our own.

use std::net::Ipv4Addr;

use overlay_linux::nft::{Field, Rule, Statement};

use crate::{
    MacAddr,
    kernel::udp_port::to_udp_port,
    model::topology::{IngressNetwork, Topology},
};

/// The rule that returns the echoes of other hosts, for the ingress device with this index.
pub(crate) fn reflect(topology: &Topology, device: u32) -> Option<Rule> {
    let ingress = kernel_ingress(topology)?;
    let rule = Rule::new()
        .when(Field::EtherType, ETHER_TYPE)
        .when(Field::EtherSource, source_mac(ingress.address))
        .then(Statement::Transmit(device.into()));
    Some(rule)
}

/// Matches the VXLAN packets with which this host's own echoes return.
pub(crate) fn returned_echoes(topology: &Topology) -> Option<Rule> {
    let ingress = kernel_ingress(topology)?;
    let echoes = Rule::new().when(Field::VxlanEtherType, ETHER_TYPE);
    let rule = to_udp_port(echoes, topology.vxlan_port)
        .when(Field::VxlanVni, ingress.network.vni)
        .when(
            Field::VxlanEtherDestination,
            MacAddr::from_ipv4(ingress.address),
        );
    Some(rule)
}

pub(crate) fn kernel_ingress(topology: &Topology) -> Option<&IngressNetwork> {
    let ingress = topology.ingress.as_ref()?;
    (!ingress.network.is_in_user_space()).then_some(ingress)
}

/// Names the host that returns an echo. A VXLAN device drops frames with its own address as their
/// source, so this is another one.
pub(crate) const fn source_mac(host: Ipv4Addr) -> MacAddr {
    let [a, b, c, d] = host.octets();
    MacAddr::new([0x02, 0xec, a, b, c, d])
}

/// IEEE 802 reserves it for local use.
pub(crate) const ETHER_TYPE: u16 = 0x88b5;
