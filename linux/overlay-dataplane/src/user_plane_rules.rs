//! The nf_tables rules of the host's namespace that pass VXLAN datagrams to the user-space data
//! plane.
//!
//! The kernel's VXLAN devices occupy the UDP port. A `tproxy` rule passes the datagrams of the
//! other networks, selected by VNI, to the socket of the user-space data plane. The host's own
//! firewall rules see them with the port of VXLAN.

use nix::net::if_::if_nametoindex;
use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, Rule, Ruleset, Set, Statement, TableKey, Type, Verdict,
};

use crate::{
    ip_fields::IpFields,
    link_names::{INGRESS_PORT, overlay_link_name},
    topology::Topology,
    user_plane::local_addr,
};

/// Adds the tables if the user-space data plane forwards any network.
pub(crate) fn add_tables(ruleset: &mut Ruleset, topology: &Topology) {
    if topology.user_space_networks().next().is_none() {
        return;
    }

    if topology.underlay.kernel_vxlan {
        add_steering(ruleset, topology);
    }
    add_silent_ports(ruleset, topology);
}

fn add_steering(ruleset: &mut Ruleset, topology: &Topology) {
    let mut vnis = Set::keys([Type::Vni]);
    for (_, network) in topology.user_space_networks() {
        vnis = vnis.member(network.vni);
    }

    let underlay = &topology.underlay;
    let ip = IpFields::of(underlay.addr);
    let steer = Rule::new()
        .when_in(Field::IifName, underlay.devices.iter().map(String::as_str))
        .when(ip.destination, underlay.addr)
        .when(Field::UdpDestination, topology.vxlan_port)
        .when_in_set(Field::VxlanVni, "vnis")
        .then(Statement::TransparentProxy(local_addr(topology)))
        .verdict(Verdict::Accept);

    let chain = Chain::base(BaseChain::filter(Hook::Prerouting, -150)).rule(steer);
    ruleset
        .table(ip.table(TABLE))
        .set("vnis", vnis)
        .chain("steer", chain);
}

/// Only the user-space data plane reads the packets of these links. The host's own stack must not
/// see them.
fn add_silent_ports(ruleset: &mut Ruleset, topology: &Topology) {
    let mut devices = Vec::new();
    for workload in topology.workloads.values() {
        for link in topology.interfaces(workload) {
            // A chain for a missing link would fail the rules of the whole host.
            let name = overlay_link_name(&workload.netns, link.interface);
            if link.network.is_in_user_space() && if_nametoindex(name.as_str()).is_ok() {
                devices.push(name.to_string());
            }
        }
    }
    if topology
        .ingress
        .as_ref()
        .is_some_and(|it| it.network.is_in_user_space())
    {
        devices.push(INGRESS_PORT.to_owned());
    }

    let table = ruleset.table(TableKey::netdev(TABLE));
    for device in devices {
        let name = format!("silent-{device}");
        let chain = Chain::base(BaseChain::filter(Hook::Ingress { device }, 0));
        table.chain(name, chain.rule(Rule::new().verdict(Verdict::Drop)));
    }
}

const TABLE: &str = "swarm-user";
