//! Published ports that are open on some interfaces or addresses only.
//!
//! The check needs the address that the client asked for, so it comes just before the DNAT of the
//! routing mesh. As a NAT chain, it sees only the first packet of a connection. The host's own
//! processes do not pass this hook.

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Rule, Set, Statement, Table, Type, Verdict,
    VerdictMapRef,
};

use super::{
    chain_names,
    checkpoints::deny,
    classify,
    policy::{self, Access, Destination, Source},
};
use crate::{
    PortKey, PublishOn,
    kernel::routing_mesh,
    model::{ip_fields::IpFields, topology::Topology},
};

pub(super) fn add_chains(table: &mut Table, topology: &Topology) {
    table.set(LIMITED, Set::verdicts([Type::Protocol, Type::Port]));
    for ip in IpFields::BOTH {
        table.set(ip.name(KEPT), routing_mesh::kept_ports(topology, ip));
    }

    if !topology.publish_on.is_empty() {
        table.chain("limited-ports", base_chain());
    }
}

/// Ports with the same limit share one chain.
pub(super) fn add_port(table: &mut Table, topology: &Topology, port: PortKey) {
    let Some(publish_on) = topology.publish_on.get(&port) else {
        return;
    };

    let name = chain_names::by_content("limit", publish_on);
    let limited = Set::verdicts([Type::Protocol, Type::Port])
        .verdict(routing_mesh::port_key(port), Verdict::Goto(name.clone()));
    table
        .set(LIMITED, limited)
        .chain(name, limit_chain(publish_on, topology));
}

fn base_chain() -> Chain {
    let for_other_machine = Rule::new().unless(Field::RouteOfDestination, Field::LOCAL);
    let mut chain = Chain::base(BaseChain::nat(Hook::Prerouting, BEFORE_DNAT))
        .rule(for_other_machine.verdict(Verdict::Accept));

    for ip in IpFields::BOTH {
        let socket = [
            ip.destination,
            Field::L4Protocol,
            Field::TransportDestination,
        ];
        let for_other_program = Rule::new().when_in_set(Expression::concat(socket), ip.name(KEPT));
        chain.rules.push(for_other_program.verdict(Verdict::Accept));
    }

    chain.rule(Rule::new().then(Statement::VerdictMap {
        key: Expression::concat([Field::L4Protocol, Field::TransportDestination]),
        map: VerdictMapRef::Named(LIMITED.to_owned()),
    }))
}

fn limit_chain(publish_on: &PublishOn, topology: &Topology) -> Chain {
    let mut allowed = Vec::new();

    // Where the port is open, it is an ordinary published port. An address counts only on its own
    // interface, or any neighbour could reach it by routing that address to this host.
    for interface in &publish_on.interfaces {
        allowed.push(Rule::new().when(Field::IifName, interface.as_str()));
    }
    for (addr, interface) in &topology.underlay.addresses {
        if publish_on
            .networks
            .iter()
            .any(|network| network.contains(addr))
        {
            let on_interface = Rule::new().when(Field::IifName, interface.as_str());
            allowed.push(on_interface.when(IpFields::of(*addr).destination, *addr));
        }
    }

    let destination = if is_only_on_loopback(publish_on) {
        Destination::LoopbackPort
    } else {
        Destination::LimitedPort
    };
    if policy::access(Source::Workload, destination) == Access::Allow {
        allowed.extend(classify::own_device(Source::Workload));
    }

    let mut chain = Chain::regular();
    for rule in allowed {
        chain.rules.push(rule.verdict(Verdict::Accept));
    }
    chain.rule(deny(Rule::new()))
}

/// Also true for a port that is open nowhere.
fn is_only_on_loopback(publish_on: &PublishOn) -> bool {
    publish_on.interfaces.iter().all(|name| name == "lo")
        && publish_on
            .networks
            .iter()
            .all(|net| IpFields::of(net.addr()).loopback().contains(net))
}

const LIMITED: &str = "limited";
const KEPT: &str = "kept";
/// A connection that the administrator's own DNAT rules have taken does not get this far.
const BEFORE_DNAT: i32 = routing_mesh::DNAT_PRIORITY - 1;
