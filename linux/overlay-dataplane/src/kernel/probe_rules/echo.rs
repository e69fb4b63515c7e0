//! The rules that return the [echoes](crate::health::echo) of other hosts, and recognize our own.

use std::net::Ipv4Addr;

use overlay_linux::nft::{Field, Rule, Statement, Verdict};

use crate::{
    MacAddr,
    kernel::udp_port::to_udp_port,
    model::topology::{IngressNetwork, Topology},
};

/// The rule that returns the echoes of other hosts, for the ingress device with this index.
pub(crate) fn reflect(topology: &Topology, device: u32) -> Option<Rule> {
    Some(send_back(Rule::new(), kernel_ingress(topology)?, device))
}

/// Keeps the echoes of other hosts from being steered to the user-space data plane, which has their VNI.
pub(crate) fn leave_to_device(topology: &Topology) -> Option<Rule> {
    let ingress = topology.ingress_with_echo_device()?;
    let for_this_host =
        echoes(topology, ingress).when(Field::VxlanEtherSource, source_mac(ingress.address));
    Some(for_this_host.verdict(Verdict::Accept))
}

/// Matches the VXLAN packets with which this host's own echoes return.
pub(crate) fn returned_echoes(topology: &Topology) -> Option<Rule> {
    let ingress = topology.ingress.as_ref()?;
    let own_mac = MacAddr::from_ipv4(ingress.address);
    Some(echoes(topology, ingress).when(Field::VxlanEtherDestination, own_mac))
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

/// Returns the echoes among the selected frames through the device with this index.
pub(crate) fn send_back(frames: Rule, ingress: &IngressNetwork, device: u32) -> Rule {
    frames
        .when(Field::EtherType, ETHER_TYPE)
        .when(Field::EtherSource, source_mac(ingress.address))
        .then(Statement::Transmit(device.into()))
}

fn echoes(topology: &Topology, ingress: &IngressNetwork) -> Rule {
    let echoes = Rule::new().when(Field::VxlanEtherType, ETHER_TYPE);
    to_udp_port(echoes, topology.vxlan_port).when(Field::VxlanVni, ingress.network.vni)
}

/// IEEE 802 reserves it for local use.
pub(crate) const ETHER_TYPE: u16 = 0x88b5;
