//! Enforces `publish_from` and `allow_from` on published ports.
//!
//! A workload that connects to another host is masqueraded, so the receiving host cannot identify it.
//! Each host therefore checks its own workloads, whichever host they connect to.
//!
//! A host's own processes count as outside clients, unless the host runs a workload behind the port.

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Rule, Set, Table, Type, Verdict, WritableField,
};

use super::{
    audit,
    matches::{
        BETWEEN_CONNTRACK_AND_DNAT, accept_subnets, at_bridge_addresses, both, dispatch, replies,
        request_filter,
    },
    refusal,
    tally::Path,
};
use crate::{
    PortKey,
    kernel::{
        boundary::{chain_names, classify, policy::Destination},
        routing_mesh::{kept_ports, port_key},
    },
    model::{
        ip_fields::IpFields,
        link_names::GATEWAY_BRIDGE,
        topology::{LocalNamespace, Mode, PortAccess, Topology},
    },
};

/// Adds the chains that all ports share, if any has a policy.
pub(super) fn add_chains(table: &mut Table, topology: &Topology, mode: Mode) {
    if topology.restricted_ports(mode).is_empty() {
        return;
    }
    for ip in IpFields::BOTH {
        table.set(ip.name(HOSTS), ip.set_of(topology.host_addresses()));
        table.set(ip.name(KEPT), kept_ports(topology, ip));
    }

    for path in [Path::WorkloadToPort, Path::Published] {
        refusal::rule(table, path, mode);
    }
    let is_restricted = Rule::new().when_in_set(port(), audit::set_name(RESTRICTED, mode));

    let from_workload = [Rule::new().when(Field::IifName, GATEWAY_BRIDGE)];
    let to_this_host = Rule::new().when(Field::RouteOfDestination, Field::LOCAL);

    let mut requests = request_filter(Verdict::Accept);
    for &ip in topology.gateway.ip_versions() {
        table.set(servers(ip, mode), ip.set_of([]));
        let of_server = Rule::new().when_in_set(ip.source, servers(ip, mode));
        requests.rules.push(refusal::reset_forgotten(&of_server));
    }
    requests
        .rules
        .push(is_restricted.clone().goto("port-requests"));

    table
        .chain("published-ports", requests)
        .chain("port-requests", select(&from_workload, &to_this_host));

    // Replies are checked in the forward hook. Their destination is the client by then, so a connection to this host is
    // recognised by its DNAT instead.
    let to_workload = classify::destination(Destination::Workload, topology);
    let was_to_this_host = Rule::new().when_any_bit(Field::CtStatus, Field::DNAT);
    let reply = both(&replies(), &is_restricted).goto("port-replies");
    table
        .chain(
            "published-replies",
            Chain::base(BaseChain::filter(Hook::Forward, 0)).rule(reply),
        )
        .chain("port-replies", select(&to_workload, &was_to_this_host));

    add_process_chains(table, topology, mode);
}

/// Sends the connections of this host's processes, which never pass the prerouting and forward hooks
/// as requests, through the same checks as those of outside clients.
fn add_process_chains(table: &mut Table, topology: &Topology, mode: Mode) {
    let mut checked = Vec::new();
    let mut open_to_loopback = Vec::new();
    for (port, access) in topology.restricted_ports(mode) {
        if let Some(clients) = &access.outside
            && !access.has_local_server
        {
            checked.push(port_key(*port));

            // A loopback address stands for the host's own.
            if clients.allows_address(topology.vtep, port.protocol, port.port) {
                open_to_loopback.push(port_key(*port));
            }
        }
    }
    if checked.is_empty() {
        return;
    }

    // A diagnostic tool that stands in for an outside client uses a transparent socket. That takes the
    // privilege to forge packets, so it opens nothing new.
    let mut exempt = vec![Rule::new().when(Field::CtMark, STAND_IN_MARK)];
    if !open_to_loopback.is_empty() {
        for ip in IpFields::BOTH {
            let from_loopback = Rule::new().when_in_network(ip.client, ip.loopback());
            exempt.push(from_loopback.when_in(port(), open_to_loopback.clone()));
        }
    }
    let mut exemptions = Chain::regular();
    exemptions
        .rules
        .extend(exempt.into_iter().map(|rule| rule.verdict(Verdict::Accept)));
    table.chain(EXEMPT_PROCESSES, exemptions);

    let is_checked = Rule::new().when_in(port(), checked);
    let request = is_checked
        .clone()
        .when(Field::CtDirection, Field::ORIGINAL)
        .when(Field::RouteOfDestination, Field::LOCAL);
    let stand_in = request.clone().when(Field::SocketTransparent, 1_u8);
    let error = Rule::new().when_any_bit(Field::CtState, Field::RELATED);
    let output = Chain::base(BaseChain::filter(Hook::Output, BETWEEN_CONNTRACK_AND_DNAT))
        .rule(error.verdict(Verdict::Accept))
        .rule(stand_in.set(WritableField::CtMark, STAND_IN_MARK))
        .rule(request.clone().jump(EXEMPT_PROCESSES))
        .rule(request.goto("port-requests"));

    let reply = both(&replies(), &is_checked);
    let input = Chain::base(BaseChain::filter(Hook::Input, 0))
        .rule(reply.clone().jump(EXEMPT_PROCESSES))
        .rule(reply.goto("port-replies"));
    table
        .chain("process-requests", output)
        .chain("process-replies", input);
}

/// Adds the policy of one port. Ports with equal access share their chains.
pub(super) fn add_port(table: &mut Table, topology: &Topology, port: PortKey, mode: Mode) {
    let Some(access) = topology.restricted_ports(mode).get(&port) else {
        return;
    };
    let key = port_key(port);
    let restricted = Set::keys([Type::Protocol, Type::Port]).member(key.clone());
    table.set(audit::set_name(RESTRICTED, mode), restricted);

    for (map, chain) in [
        (FOR_WORKLOADS, workloads_chain(topology, access)),
        (FOR_OUTSIDE, outside_chain(access)),
    ] {
        let name = chain_names::by_content(map, &chain);
        let to_chain = Set::verdicts([Type::Protocol, Type::Port])
            .verdict(key.clone(), Verdict::Goto(name.clone()));
        table.set(map, to_chain).chain(name, chain);
    }
}

/// Adds the addresses of a namespace that serves a port with a policy.
pub(super) fn add_namespace(
    table: &mut Table,
    topology: &Topology,
    namespace: &LocalNamespace,
    mode: Mode,
) {
    let is_server = namespace.workloads.iter().any(|workload| {
        workload.has_published_ports() && workload.policy(mode).restricts_published_ports()
    });
    if is_server {
        for &ip in topology.gateway.ip_versions() {
            table.set(
                servers(ip, mode),
                ip.set_of(topology.addresses_on_bridge(namespace, ip.version)),
            );
        }
    }
}

fn servers(ip: IpFields, mode: Mode) -> String {
    audit::set_name(&ip.name("servers"), mode)
}

/// Builds the chain that checks whether a connection is really for the published port, and sends it
/// to the rules for its kind of client. The matches for a local workload and for an address of this
/// host are parameters, because they differ between requests and replies.
fn select(of_workload: &[Rule], for_this_host: &Rule) -> Chain {
    let mut for_any_host = vec![for_this_host.clone()];
    let mut chain = Chain::regular();

    for ip in IpFields::BOTH {
        let socket = Expression::concat([ip.server, Field::CtProtocol, Field::CtDestinationPort]);
        let for_other_program = Rule::new().when_in_set(socket, ip.name(KEPT));
        chain.rules.push(for_other_program.verdict(Verdict::Accept));

        for_any_host.push(Rule::new().when_in_set(ip.server, ip.name(HOSTS)));
    }

    // Workloads come first, because the last rule treats every remaining client as an outside one.
    let mut kinds = Vec::new();
    for client in of_workload {
        kinds.extend(
            for_any_host
                .iter()
                .map(|server| (both(client, server), FOR_WORKLOADS)),
        );
    }
    kinds.push((for_this_host.clone(), FOR_OUTSIDE));

    // Both maps have every port that gets here, but a lookup can miss an element while it is replaced.
    for (kind, map) in kinds {
        chain.rules.extend([
            dispatch(kind.clone(), port(), map),
            kind.verdict(Verdict::Drop),
        ]);
    }
    chain
}

fn workloads_chain(topology: &Topology, access: &PortAccess) -> Chain {
    let mut chain = Chain::regular();
    for allowed in at_bridge_addresses(topology, &access.workloads, |ip| ip.client) {
        chain.rules.push(allowed.verdict(Verdict::Accept));
    }
    chain.rule(Rule::new().verdict(refusal::verdict(Path::WorkloadToPort)))
}

fn outside_chain(access: &PortAccess) -> Chain {
    let refuse = Rule::new().verdict(refusal::verdict(Path::Published));

    let mut chain = Chain::regular();
    if access.refuses_hosts {
        for ip in IpFields::BOTH {
            let from_host = Rule::new().when_in_set(ip.client, ip.name(HOSTS));
            chain.rules.push(both(&from_host, &refuse));
        }
    }

    let Some(clients) = &access.outside else {
        return chain.rule(Rule::new().verdict(Verdict::Accept));
    };
    chain.rules.extend(accept_subnets(clients, |ip| ip.client));
    chain.rule(refuse)
}

pub(super) fn port() -> Expression {
    Expression::concat([Field::CtProtocol, Field::CtDestinationPort])
}

/// The conntrack mark of connections from transparent sockets.
const STAND_IN_MARK: u32 = 0x5c00_0000;
const EXEMPT_PROCESSES: &str = "exempt-processes";
/// The set of the ports that have a policy, and the maps to their chains for each kind of client.
const RESTRICTED: &str = "restricted";
const FOR_WORKLOADS: &str = "workloads";
const FOR_OUTSIDE: &str = "outside";
const HOSTS: &str = "hosts";
const KEPT: &str = "kept";
