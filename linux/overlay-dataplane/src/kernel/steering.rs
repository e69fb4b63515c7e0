//! Steers datagrams to the sockets of the probes and of the user-space data plane.
//!
//! They arrive at ports that are taken by the kernel's VXLAN devices and by gossip. `tproxy` assigns them to
//! another socket without changing them, so the host's firewall sees the usual ports. Unlike rewriting the
//! port, it is also allowed in a user namespace.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, Rule, Ruleset, Set, Statement, Table, Type, Verdict,
};

use crate::{
    kernel::{
        gro_port_rules,
        probe_rules::{self, presence},
    },
    model::{ip_fields::IpFields, topology::Topology},
};

pub(crate) fn add_table(ruleset: &mut Ruleset, topology: &Topology) {
    let underlay = &topology.underlay;
    let ip = IpFields::of(underlay.addr);
    let table = ruleset.table(ip.table(TABLE));
    gro_port_rules::add_admission(table, topology);

    let mut chain = Chain::base(BaseChain::filter(Hook::Prerouting, BEFORE_DNAT));
    chain.rules = steering_rules(table, topology);

    // On a bridge, `br_netfilter` runs the prerouting hook early. The IP layer then discards the assigned
    // socket, and skips all chains except those ahead of the module's own, so we assign it again there.
    // At equal priority the newer chain runs first, which is why each load of the module gets a new one.
    if let Some(load) = underlay.bridge_netfilter {
        let mut again = Chain::base(BaseChain::filter(Hook::Prerouting, i32::MIN));
        again.rules.clone_from(&chain.rules);
        table.chain(format!("steer-after-bridge.{load}"), again);
    }

    // Even if the data plane's socket is gone, data must not fill the buffer of the port's other user.
    if let Some(datagrams) = gro_port_rules::encrypted_datagrams(topology) {
        let rest = datagrams.when(ip.destination, underlay.addr);
        chain
            .rules
            .push(rest.then(Statement::Counter).verdict(Verdict::Drop));
    }
    if !topology.peers.is_empty() {
        chain.rules.push(presence::rule(topology));
    }
    table.chain("steer", chain);
}

/// Returns `None` unless `br_netfilter` is present. The number changes when the module is loaded anew.
pub(super) fn bridge_netfilter() -> Option<u64> {
    let is_present = Path::new("/proc/sys/net/bridge").exists();

    // A module that is built in has no directory, and cannot be unloaded.
    is_present.then(|| fs::metadata("/sys/module/br_netfilter").map_or(0, |dir| dir.ino()))
}

fn steering_rules(table: &mut Table, topology: &Topology) -> Vec<Rule> {
    let addr = topology.underlay.addr;
    let steer = |rule: Rule, socket| {
        rule.when(IpFields::of(addr).destination, addr)
            .then(Statement::TransparentProxy(socket))
            .verdict(Verdict::Accept)
    };

    // Probes come first, because a sample has the VNI of the network that it imitates.
    let mut rules = Vec::new();
    for probes in probe_rules::for_socket(topology) {
        rules.push(steer(probes, probe_rules::socket_addr(topology)));
    }

    let at_vxlan_port = user_space_networks(table, topology);
    let at_gro_port = gro_port_rules::encrypted_datagrams(topology);
    for datagrams in at_vxlan_port.into_iter().chain(at_gro_port) {
        rules.push(steer(datagrams, topology.user_plane_addr()));
    }
    rules
}

/// Matches the tunnel packets for the user-space data plane, if it shares the port with the kernel's devices.
fn user_space_networks(table: &mut Table, topology: &Topology) -> Option<Rule> {
    let underlay = &topology.underlay;
    if topology.user_space_networks().next().is_none() || !underlay.kernel_vxlan {
        return None;
    }

    let mut vnis = Set::keys([Type::Vni]);
    for (_, network) in topology.user_space_networks() {
        vnis = vnis.member(network.vni);
    }
    table.set(VNIS, vnis);

    let rule = Rule::new()
        .when(Field::UdpDestination, topology.vxlan_port)
        .when_in_set(Field::VxlanVni, VNIS)
        .when_in(Field::IifName, underlay.devices.iter().map(String::as_str));
    Some(rule)
}

const TABLE: &str = "swarm-sockets";
const VNIS: &str = "vnis";
/// After defragmentation, the boundary and conntrack.
const BEFORE_DNAT: i32 = -150;
