//! Keeps the clients of a service from a program of the host where no DNAT takes them to a workload.
//!
//! A placeholder socket is not enough, because a program can bind the port while no data plane runs. These rules
//! come after the host's firewall, so that its ports look the same as without them.

use overlay_linux::{
    link::IpVersion,
    nft::{
        BaseChain, Chain, Field, Hook, Reject, Rule, Ruleset, Set, Statement, Table, Type, Verdict,
    },
};

use super::{
    TABLE,
    entry::{KEPT, for_other_program, kept_ports},
    port_maps::{self, PORTS, protocol_and_port},
};
use crate::{
    PortKey, Protocol,
    model::{ip_fields::IpFields, topology::DesiredState},
};

pub(crate) fn add_chains(ruleset: &mut Ruleset, state: &DesiredState) {
    let topology = &state.topology;
    for &ip in topology.gateway.ip_versions() {
        let ports = topology
            .service_ports
            .iter()
            .filter(|port| !state.tables.is_served(**port));

        // A port whose workloads are still starting drops its clients, who then retransmit.
        let is_starting = Rule::new().when_in_set(protocol_and_port(), PORTS);
        let table = ruleset.table(ip.table(TABLE));
        add_chain(table, ip, ports, is_starting.verdict(Verdict::Drop));
    }

    // Clients of `localhost` try `::1` first, even on a host that serves its ports only over IPv4.
    if !topology.gateway.ipv6 && topology.underlay.ipv6.is_enabled() {
        let ip = IpFields::of_version(IpVersion::V6);
        let is_elsewhere = Rule::new().unless_in_network(ip.destination, ip.loopback());
        let table = ruleset.table(ip.table(TABLE));
        table.set(KEPT, kept_ports(topology, ip));
        add_chain(
            table,
            ip,
            &topology.service_ports,
            is_elsewhere.verdict(Verdict::Accept),
        );
    }
}

/// Refuses the clients of `ports` as a closed port would, unless `exception` has another verdict.
fn add_chain<'a>(
    table: &mut Table,
    ip: IpFields,
    ports: impl IntoIterator<Item = &'a PortKey>,
    exception: Rule,
) {
    let mut set = Set::keys([Type::Protocol, Type::Port]);
    for port in ports {
        set = set.member(port_maps::key(*port));
    }

    // A base chain slows down every packet, so it exists only while it is needed.
    let is_needed = !set.elements.is_empty();
    table.set(UNSERVED, set);
    if !is_needed {
        return;
    }

    let request = Rule::new()
        .when(Field::CtDirection, Field::ORIGINAL)
        .when_in_set(protocol_and_port(), UNSERVED)
        .when(Field::RouteOfDestination, Field::LOCAL);
    let input = Chain::base(BaseChain::filter(Hook::Input, AFTER_FIREWALLS));
    table.chain("unserved", input.rule(request.goto(REFUSAL)));

    // A program that has closed its listener keeps its connections, as sshd keeps its sessions.
    let is_open = Rule::new()
        .when(Field::L4Protocol, Protocol::Tcp.number())
        .when_any_bit(Field::CtState, Field::ESTABLISHED);

    // The reset only matches TCP, so other protocols fall through to the ICMP error.
    let refusal = Chain::regular()
        .rule(is_open.verdict(Verdict::Accept))
        .rule(for_other_program(ip).verdict(Verdict::Accept))
        .rule(exception)
        .rule(Rule::new().then(Statement::Reject(Reject::TcpReset)))
        .rule(Rule::new().then(Statement::Reject(Reject::PortUnreachable)));
    table.chain(REFUSAL, refusal);
}

/// The name of the set of ports that no workload serves.
pub(super) const UNSERVED: &str = "unserved";
const REFUSAL: &str = "refuse-unserved";
/// iptables filters at priority 0, and firewalld at 10.
const AFTER_FIREWALLS: i32 = 200;
