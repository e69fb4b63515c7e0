//! The chains of the host that a client contacts. They see only the first packet of a connection.
//! Conntrack applies the same DNAT to the others.

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Rule, Set, Statement, Table, Type, Value, Verdict,
    VerdictMapRef,
};

use super::{port_maps, uplinks};
use crate::{
    PublishOn,
    ip_fields::IpFields,
    link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
    topology::Topology,
};

pub(super) fn add_chains(table: &mut Table, topology: &Topology, ip: IpFields) {
    add_kept_ports(table, topology, ip);
    add_limits(table, topology, ip);

    let is_for_others = Rule::new()
        .unless(Field::RouteOfDestination, Field::LOCAL)
        .verdict(Verdict::Accept);
    let address_and_port = [
        ip.destination,
        Field::L4Protocol,
        Field::TransportDestination,
    ];
    let is_kept = Rule::new()
        .when_in_set(Expression::concat(address_and_port), "kept")
        .verdict(Verdict::Accept);
    let dnat = Rule::new().then(port_maps::dnat(ip));

    // Only replies arrive from the ingress network.
    let is_from_mesh = Rule::new().when(Field::IifName, INGRESS_DEVICE);

    // The host's own workloads may use a port at all addresses, like its programs.
    let limits = Rule::new()
        .unless(Field::IifName, GATEWAY_BRIDGE)
        .then(Statement::VerdictMap {
            key: protocol_and_port(),
            map: VerdictMapRef::Named("limited".into()),
        });

    // The port has no workload that is ready. Its client repeats a dropped packet, but would give
    // up after a reset.
    let is_unserved = Rule::new().when_in_set(protocol_and_port(), port_maps::PORTS);

    let mut incoming = Chain::base(BaseChain::nat(Hook::Prerouting, -100))
        .rule(is_from_mesh.verdict(Verdict::Drop))
        .rule(is_for_others.clone())
        .rule(is_kept.clone())
        .rule(limits);
    incoming.rules.extend(uplinks::mark_connections(topology));
    incoming
        .rules
        .extend([dnat.clone(), is_unserved.verdict(Verdict::Drop)]);

    let local_output = Chain::base(BaseChain::nat(Hook::Output, -100))
        .rule(is_for_others)
        .rule(is_kept)
        .rule(dnat);

    table
        .chain("incoming", incoming)
        .chain("local-output", local_output);
}

/// Adds the set of the addresses and ports that stay with other programs.
fn add_kept_ports(table: &mut Table, topology: &Topology, ip: IpFields) {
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
    table.set("kept", kept);
}

/// Adds the map from ports that are open at some addresses only to the chains that check that.
fn add_limits(table: &mut Table, topology: &Topology, ip: IpFields) {
    let mut limited = Set::verdicts([Type::Protocol, Type::Port]);

    // The ports of a range share one chain, which is named after the first one.
    let mut chains: Vec<(&PublishOn, String)> = Vec::new();
    for (port, publish_on) in &topology.publish_on {
        let name = match chains.iter().find(|(other, _)| *other == publish_on) {
            Some((_, name)) => name.clone(),
            None => {
                let name = format!("limit-{}-{}", port.protocol, port.port);
                table.chain(name.clone(), limit_chain(publish_on, ip));
                chains.push((publish_on, name.clone()));
                name
            }
        };
        limited = limited.verdict(port_maps::key(*port), Verdict::Jump(name));
    }

    table.set("limited", limited);
}

fn limit_chain(publish_on: &PublishOn, ip: IpFields) -> Chain {
    let mut chain = Chain::regular();

    for interface in &publish_on.interfaces {
        let from_interface = Rule::new().when(Field::IifName, interface.as_str());
        chain.rules.push(from_interface.verdict(Verdict::Return));
    }
    for network in publish_on
        .networks
        .iter()
        .filter(|it| ip.matches(it.addr()))
    {
        let to_network = Rule::new().when_in_network(ip.destination, *network);
        chain.rules.push(to_network.verdict(Verdict::Return));
    }

    chain.rule(Rule::new().verdict(Verdict::Drop))
}

pub(super) fn protocol_and_port() -> Expression {
    Expression::concat([Field::L4Protocol, Field::TransportDestination])
}
