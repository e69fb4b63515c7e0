//! Steers datagrams to the sockets of the probes and of the user-space data plane.
//!
//! They arrive at ports that are taken by the kernel's VXLAN devices and by gossip. `tproxy` assigns them to
//! another socket without changing them, so the host's firewall sees the usual ports. Unlike rewriting the
//! port, it is also allowed in a user namespace.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::MetadataExt,
    path::Path,
};

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Rule, Ruleset, Set, Statement, Type, Verdict,
};

use crate::{
    Vni,
    kernel::{
        gro_port_rules,
        probe_rules::{self, presence},
    },
    model::{
        ip_fields::IpFields,
        topology::{OverlayNetwork, Topology},
    },
};

pub(crate) fn add_table(ruleset: &mut Ruleset, topology: &Topology) {
    let underlay = &topology.underlay;
    let ip = IpFields::of(underlay.addr);
    let table = ruleset.table(ip.table(TABLE));
    gro_port_rules::add_admission(table, topology);

    let mut chain = Chain::base(BaseChain::filter(Hook::Prerouting, BEFORE_DNAT));
    chain.rules = steering_rules(topology);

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
pub(crate) fn bridge_netfilter() -> Option<u64> {
    let is_present = Path::new("/proc/sys/net/bridge").exists();

    // A module that is built in has no directory, and cannot be unloaded.
    is_present.then(|| fs::metadata("/sys/module/br_netfilter").map_or(0, |dir| dir.ino()))
}

fn steering_rules(topology: &Topology) -> Vec<Rule> {
    let addr = topology.underlay.addr;
    let steer = |rule: Rule, socket: Expression| {
        rule.when(IpFields::of(addr).destination, addr)
            .then(Statement::TransparentProxy {
                addr: socket,
                port: topology.socket_port(),
            })
            .verdict(Verdict::Accept)
    };

    // Probes come first, because a sample has the VNI of the network that it imitates.
    let mut rules = Vec::new();
    for probes in probe_rules::for_socket(topology) {
        rules.push(steer(
            probes,
            probe_rules::socket_addr(topology).ip().into(),
        ));
    }
    rules.extend(probe_rules::echo::leave_to_device(topology));

    let at_vxlan_port = user_space_networks(topology);
    let at_gro_port = gro_port_rules::encrypted_datagrams(topology);
    for datagrams in at_vxlan_port.into_iter().chain(at_gro_port) {
        let socket = Expression::from(Field::VxlanVni).lookup(SOCKETS);
        rules.push(steer(datagrams, socket));
    }
    rules
}

/// Where the socket of a user-space network is bound. Each network has an address of its own, so that
/// all of them share one port. The host has none of these addresses, which leaves the rules as the only way
/// to reach the sockets.
pub(crate) fn socket_of(topology: &Topology, vni: Vni) -> SocketAddr {
    let addr = match topology.underlay.addr {
        IpAddr::V4(_) => IpAddr::V4(RESERVED_PREFIX | Ipv4Addr::from_bits(vni.get())),
        IpAddr::V6(_) => IpAddr::V6(DISCARD_PREFIX | Ipv6Addr::from_bits(vni.get().into())),
    };
    SocketAddr::new(addr, topology.socket_port())
}

/// Steers the datagrams of a network to its socket, if it has one.
pub(crate) fn add_network(ruleset: &mut Ruleset, topology: &Topology, network: &OverlayNetwork) {
    if network.has_user_space_tunnel() {
        let ip = IpFields::of(topology.underlay.addr);
        let socket = socket_of(topology, network.vni).ip();
        let sockets = Set::map([Type::Vni], [ip.address_type]).entry(network.vni, socket);
        ruleset.table(ip.table(TABLE)).extend_set(SOCKETS, sockets);
    }
}

/// Matches the tunnel packets that may be for the user-space data plane.
fn user_space_networks(topology: &Topology) -> Option<Rule> {
    let underlay = &topology.underlay;
    topology.user_space_networks().next()?;

    let rule = Rule::new()
        .when(Field::UdpDestination, topology.vxlan_port)
        .when_in(Field::IifName, underlay.devices.iter().map(String::as_str));
    Some(rule)
}

const TABLE: &str = "swarm-sockets";
const SOCKETS: &str = "sockets";
/// The last usable /8 of 240.0.0.0/4 (RFC 1112 §4).
const RESERVED_PREFIX: Ipv4Addr = Ipv4Addr::new(254, 0, 0, 0);
/// RFC 6666.
const DISCARD_PREFIX: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0);
/// After defragmentation, the boundary and conntrack.
const BEFORE_DNAT: i32 = -150;
