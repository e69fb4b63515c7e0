//! The first hop of the routing mesh, on the host that the client contacts. These chains see only
//! the first packet of a connection; conntrack applies the same DNAT to the rest.

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Reject, Rule, Set, Statement, Table, Type, Value,
    Verdict,
};

use super::{port_maps, uplinks};
use crate::model::{ip_fields::IpFields, topology::Topology};

pub(super) fn add_chains(table: &mut Table, topology: &Topology, ip: IpFields) {
    table.set(KEPT, kept_ports(topology, ip));

    let is_for_others = for_other_machine().verdict(Verdict::Accept);
    let is_kept = for_other_program(ip).verdict(Verdict::Accept);
    let dnat = Rule::new().then(port_maps::dnat(ip));

    // DNAT runs before the kernel's martian check, so it would let another machine reach a port by
    // routing packets to 127.0.0.1. Leave those untranslated for the kernel to drop.
    let is_for_loopback = Rule::new()
        .when_in_network(ip.destination, ip.loopback())
        .verdict(Verdict::Accept);

    // If a port has no ready workload, drop rather than reject: the client retransmits after a
    // drop, but would give up after a reset.
    let to_port = Rule::new().when_in_set(port_maps::protocol_and_port(), port_maps::PORTS);
    let is_unserved = to_port.clone().verdict(Verdict::Drop);

    // A segment from the middle of a connection was meant for a workload that has ended.
    let is_left_over = to_port
        .when(Expression::from(Field::TcpFlags).masked(Field::SYN), 0_u32)
        .then(Statement::Reject(Reject::TcpReset));

    let mut incoming = Chain::base(BaseChain::nat(Hook::Prerouting, DNAT_PRIORITY))
        .rule(is_for_others.clone())
        .rule(is_for_loopback)
        .rule(is_kept.clone());
    incoming.rules.extend(uplinks::mark_connections(topology));
    incoming
        .rules
        .extend([dnat.clone(), is_left_over.clone(), is_unserved.clone()]);

    let mut local_output = Chain::base(BaseChain::nat(Hook::Output, DNAT_PRIORITY))
        .rule(is_for_others)
        .rule(is_kept)
        .rule(dnat)
        .rule(is_left_over);

    // For local clients we normally leave the drop to the placeholder socket, because one on output
    // makes a UDP `send` fail. A contested port has another program's socket in its place.
    if !topology.contested_ports.is_empty() {
        local_output.rules.push(is_unserved);
    }

    table
        .chain("incoming", incoming)
        .chain("local-output", local_output);
}

/// Matches the packets that the host merely routes.
pub(super) fn for_other_machine() -> Rule {
    Rule::new().unless(Field::RouteOfDestination, Field::LOCAL)
}

/// Matches the packets for one of the [`kept_ports`].
pub(super) fn for_other_program(ip: IpFields) -> Rule {
    let address_and_port = [
        ip.destination,
        Field::L4Protocol,
        Field::TransportDestination,
    ];
    Rule::new().when_in_set(Expression::concat(address_and_port), KEPT)
}

/// The addresses and ports that other processes have bound, which are exempt from DNAT.
pub(crate) fn kept_ports(topology: &Topology, ip: IpFields) -> Set {
    let mut kept = Set::keys([ip.address_type, Type::Protocol, Type::Port]);
    for (port, addr) in &topology.kept_ports {
        if ip.matches(*addr) {
            let protocol = port.protocol.number();
            kept = kept.member(Value::concat([
                (*addr).into(),
                protocol.into(),
                port.port.into(),
            ]));
        }
    }
    kept
}

/// The name of the set of [`kept_ports`].
pub(super) const KEPT: &str = "kept";
/// After the priority of iptables, -100, so that the administrator's own DNAT rules win.
pub(crate) const DNAT_PRIORITY: i32 = -90;
