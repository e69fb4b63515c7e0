//! The last hop of the routing mesh, inside the namespace of a workload with published ports.
//!
//! A connection arriving on the gateway interface is marked and DNATed to the workload's first
//! address. The mark selects a routing table whose only route leads back through the gateway.
//! Replies therefore return the way they came, even if the client's address falls within an overlay
//! subnet or the workload has replaced its default route.
//!
//! | connection entered at | workload identified by | mark and table | next hop for replies |
//! |---|---|---|---|
//! | this host | destination IP address | shared | the gateway bridge |
//! | another host | destination MAC address | one per workload | that MAC address |

use std::{collections::BTreeSet, net::IpAddr, ops::RangeInclusive};

use ipnet::IpNet;
use overlay_core::seal::Seal;
use overlay_linux::{
    conntrack::Conntrack,
    link::{self, Desired, IpVersion, NeighbourKey, Route},
    nft::{
        BaseChain, Chain, ChainKind, Expression, Field, Hook, NatTarget, Rule, Statement, Table,
        WritableField,
    },
};

use super::{addresses::host_part, forwarding::FOR_THIS_HOST, mesh_network, neighbour_addr};
use crate::{
    Protocol,
    kernel::reply_sources::ReplySources,
    model::{
        ip_fields::IpFields,
        topology::{IngressEndpoint, LocalInterface, LocalNamespace, Topology},
    },
};

/// A netdev chain that makes the stack accept frames sent to the workloads' ingress MAC addresses,
/// which no device has. `None` if no workload is in the routing mesh.
pub(crate) fn accept_frames(namespace: &LocalNamespace) -> Option<Chain> {
    let device = namespace.gateway_interface.to_string();
    let mut chain = Chain::base(BaseChain::filter(Hook::Ingress { device }, 0));
    for endpoint in namespace.mesh_endpoints() {
        let to_workload = Rule::new().when(Field::EtherDestination, endpoint.mac);
        let accept = to_workload.set(WritableField::PacketType, FOR_THIS_HOST);
        chain.rules.push(accept);
    }
    (!chain.rules.is_empty()).then_some(chain)
}

/// Adds the chains for one IP version.
pub(crate) fn add_chains(
    table: &mut Table,
    topology: &Topology,
    namespace: &LocalNamespace,
    ip: IpFields,
    reply_sources: &ReplySources,
) {
    let source_addr = topology.source_addr(namespace, ip.version);
    let default_source = reply_sources
        .of_default_route(ip.version)
        .unwrap_or(source_addr);

    // Bracket the workload's own NAT rules, such as a sidecar's REDIRECT, which run at priority
    // -100. Marking comes before them so that it covers every connection, and our DNAT after so
    // that theirs wins.
    let mut published = Chain::base(BaseChain::nat(Hook::Prerouting, -110));
    let mut dnat = Chain::base(BaseChain::nat(Hook::Prerouting, -90));
    dnat.rules = to_wildcard_sockets(topology, namespace, ip, reply_sources);
    if namespace.uses_gateway_addr() {
        let to_wildcard = when_marked(Rule::new())
            .when(Field::L4Protocol, Protocol::Tcp.number())
            .when(Field::SocketWildcard, 1_u8);
        dnat.rules.push(dnat_to(to_wildcard, source_addr));
    }

    let mut own_addresses = BTreeSet::from([source_addr, default_source]);
    own_addresses.extend(
        reply_sources
            .exceptions(ip.version)
            .map(|(_, source)| source),
    );
    for workload in &namespace.workloads {
        let first_addr = topology.first_addr(workload, ip.version);
        let gateway_addr = topology.gateway_addr(workload, ip.version);
        own_addresses.extend([first_addr, gateway_addr]);

        let local = Rule::new().when(ip.destination, gateway_addr);
        let mut kinds = vec![(local, LOCAL_MARK)];
        if let Some(endpoint) = workload.ingress {
            let from_mesh = Rule::new()
                .when_in_network(ip.destination, mesh_network(ip.version))
                .when(Field::EtherDestination, endpoint.mac);
            kinds.push((from_mesh, mark_of(endpoint)));
        }

        for (kind, mark) in kinds {
            let arrived = kind.when(Field::IifName, namespace.gateway_interface.as_str());
            published
                .rules
                .push(arrived.clone().set(WritableField::CtMark, mark));
            dnat.rules.push(dnat_to(arrived, first_addr));
        }
    }

    // A `route` chain makes the kernel redo the route lookup when the mark changes.
    let reroute = BaseChain {
        kind: ChainKind::Route,
        ..BaseChain::filter(Hook::Output, -150)
    };
    let mut replies = Chain::base(reroute).rule(mark_packet(Rule::new()));
    let mut incoming = mark_incoming(ip, own_addresses);

    // The replies of a virtual machine pass its router as incoming packets.
    for chain in [&mut replies, &mut incoming] {
        chain.rules.extend(clamp_mss(topology, namespace, ip));
    }
    table
        .chain("published", published)
        .chain("dnat", dnat)
        .chain("incoming", incoming)
        .chain("replies", replies);

    let hidden = masquerade_hidden_clients(topology, namespace, ip);
    if !hidden.rules.is_empty() {
        table.chain("hidden-clients", hidden);
    }
}

/// Adds the chain for a namespace without published ports, which only the host reaches through the gateway.
/// Its UDP servers need [the same help](ReplySources) as those of published ports.
pub(crate) fn add_chain_for_host(
    table: &mut Table,
    topology: &Topology,
    namespace: &LocalNamespace,
    ip: IpFields,
) {
    let source_addr = topology.source_addr(namespace, ip.version);
    let to_wildcard = Rule::new()
        .when(Field::IifName, namespace.gateway_interface.as_str())
        .when_in_network(ip.destination, topology.gateway.own(ip.version))
        .when(Field::L4Protocol, Protocol::Udp.number())
        .when(Field::SocketWildcard, 1_u8);

    let chain = Chain::base(BaseChain::nat(Hook::Prerouting, -90));
    table.chain("dnat", chain.rule(dnat_to(to_wildcard, source_addr)));
}

/// Deletes the UDP flows that are delivered to a source of replies which only `earlier` had. A client that keeps
/// sending would otherwise stay with that address, and never get a reply again. The new rules must be in place.
pub(crate) fn delete_outdated_flows(
    topology: &Topology,
    namespace: &LocalNamespace,
    earlier: &ReplySources,
    current: &ReplySources,
) {
    let mut outdated = Vec::new();
    for ip in namespace.ip_versions() {
        let own = topology.source_addr(namespace, ip.version);
        let before = earlier.of_default_route(ip.version).unwrap_or(own);
        if current.of_default_route(ip.version).unwrap_or(own) != before {
            outdated.push(before);
        }
    }
    if outdated.is_empty() {
        return;
    }

    let deleted = Conntrack::open_in(&namespace.netns).and_then(|table| {
        table.delete_matching(|entry| {
            entry.protocol == Protocol::Udp.number()
                && TABLES.contains(&entry.mark)
                && outdated.contains(&entry.reply.source)
        })
    });
    if let Err(error) = deleted {
        tracing::warn!(%error, "cannot delete the stale UDP flows of a workload");
    }
}

/// DNAT rules that deliver to UDP servers bound to the wildcard address at the source of their replies.
fn to_wildcard_sockets(
    topology: &Topology,
    namespace: &LocalNamespace,
    ip: IpFields,
    reply_sources: &ReplySources,
) -> Vec<Rule> {
    let source_addr = topology.source_addr(namespace, ip.version);
    let default_source = reply_sources
        .of_default_route(ip.version)
        .unwrap_or(source_addr);
    let to_wildcard = when_marked(Rule::new())
        .when(Field::L4Protocol, Protocol::Udp.number())
        .when(Field::SocketWildcard, 1_u8);

    // The routes of our own links come first, because they are normally the most specific.
    let mut exceptions: Vec<_> = reply_sources.exceptions(ip.version).collect();
    if default_source != source_addr || !exceptions.is_empty() {
        let gateway = IpNet::from(topology.gateway.own(ip.version).addr());
        let on_our_links = subnets(namespace, ip).chain([gateway]);
        exceptions.splice(..0, on_our_links.map(|clients| (clients, source_addr)));
    }

    let mut rules = Vec::new();
    for (clients, source) in exceptions {
        let from_clients = to_wildcard.clone().when_in_network(ip.source, clients);
        rules.push(dnat_to(from_clients, source));
    }

    let has_other_target = namespace.workloads.iter().any(|workload| {
        workload.has_published_ports()
            && topology.first_addr(workload, ip.version) != default_source
    });
    if has_other_target {
        rules.push(dnat_to(to_wildcard, default_source));
    }
    rules
}

/// Marks requests to the namespace's own addresses, for the benefit of its sockets and the
/// reverse-path filter, as well as replies that it forwards. Forwarded requests stay unmarked so
/// that they use the main table.
fn mark_incoming(ip: IpFields, own_addresses: BTreeSet<IpAddr>) -> Chain {
    let mut chain = Chain::base(BaseChain::filter(Hook::Prerouting, -80));
    for addr in own_addresses {
        chain
            .rules
            .push(mark_packet(Rule::new().when(ip.destination, addr)));
    }
    chain.rule(mark_packet(
        Rule::new().when(Field::CtDirection, Field::REPLY),
    ))
}

/// Tells the clients of the routing mesh to send TCP segments that fit into an encrypted tunnel, even while the
/// ingress network has no keys. If it got them later, an open connection could learn of the smaller MTU only through
/// ICMP, which many firewalls drop and which does not work for all clients on the entry host itself.
fn clamp_mss(topology: &Topology, namespace: &LocalNamespace, ip: IpFields) -> Option<Rule> {
    namespace.mesh_endpoints().next()?;
    let network = &topology.ingress.as_ref()?.network;

    let reserved = if network.is_encrypted() {
        0
    } else {
        Seal::OVERHEAD
    };
    let headers_len = match ip.version {
        IpVersion::V4 => 20 + 20,
        IpVersion::V6 => 40 + 20,
    };
    let mss = topology
        .mtu_of(network)
        .saturating_sub(reserved + headers_len);

    // The kernel only ever lowers the option.
    let mark = Expression::from(Field::CtMark).masked(MESH_MARK_MASK);
    let syn_ack = Rule::new()
        .when_any_bit(Field::TcpFlags, Field::SYN)
        .when(Field::CtDirection, Field::REPLY)
        .when(mark, FIRST_MESH_MARK);
    Some(syn_ack.set(WritableField::TcpSegmentSize, mss))
}

/// Copies the connection's mark to the selected packets.
fn mark_packet(selected: Rule) -> Rule {
    when_marked(selected).set(WritableField::Mark, Field::CtMark)
}

/// Selects the connections of published ports.
fn when_marked(selected: Rule) -> Rule {
    selected.when(
        Expression::from(Field::CtMark).masked(MARK_MASK),
        LOCAL_MARK,
    )
}

fn dnat_to(selected: Rule, addr: IpAddr) -> Rule {
    selected.then(Statement::DestinationNat(NatTarget::address(addr)))
}

/// SNATs UDP clients whose address falls within one of the namespace's secondary subnets.
///
/// A wildcard-bound server would reply to them from its address in that subnet rather than from the
/// first address, where the request arrived, and the reply would be lost.
fn masquerade_hidden_clients(
    topology: &Topology,
    namespace: &LocalNamespace,
    ip: IpFields,
) -> Chain {
    let gateway = NatTarget::address(topology.gateway.own(ip.version).addr());

    let mut chain = Chain::base(BaseChain::nat(Hook::Input, 100));
    for subnet in hidden_subnets(namespace, ip) {
        let rule = when_marked(Rule::new())
            .when(Field::L4Protocol, Protocol::Udp.number())
            .when_in_network(ip.source, subnet)
            .then(Statement::SourceNat(gateway.clone()));
        chain.rules.push(rule);
    }
    chain
}

fn subnets(namespace: &LocalNamespace, ip: IpFields) -> impl Iterator<Item = IpNet> {
    let subnets = namespace.interfaces().flat_map(LocalInterface::subnets);
    subnets.filter(move |subnet| ip.matches(subnet.addr()))
}

/// The subnets that are reached from a source address other than that of outbound connections.
fn hidden_subnets(namespace: &LocalNamespace, ip: IpFields) -> impl Iterator<Item = IpNet> {
    let first = namespace
        .interfaces()
        .find(|interface| interface.addresses.iter().any(|net| ip.matches(net.addr())))
        .filter(|_| !namespace.uses_gateway_addr());
    let of_first = first.map_or(&[][..], |interface| &interface.other_subnets);

    let others = subnets(namespace, ip).skip(usize::from(first.is_some()));
    others.filter(move |subnet| !of_first.contains(subnet))
}

/// A workload's connection mark. Deriving it from the address keeps it stable across restarts.
const fn mark_of(endpoint: IngressEndpoint) -> u32 {
    FIRST_MESH_MARK | host_part(endpoint.address)
}

/// The routing tables for the replies of a namespace.
pub(crate) fn tables(namespace: &LocalNamespace) -> impl Iterator<Item = u32> {
    namespace.mesh_endpoints().map(mark_of).chain([LOCAL_MARK])
}

/// Adds the routing tables for replies, and their policy rules. `own_rules` are the
/// policy rules that the workload has added.
pub(crate) fn add_routes(
    desired: &mut Desired,
    topology: &Topology,
    namespace: &LocalNamespace,
    own_rules: &[link::Rule],
) {
    let interface = &namespace.gateway_interface;

    for ip in namespace.ip_versions() {
        let mut next_hops = vec![(LOCAL_MARK, topology.gateway.own(ip.version).addr())];
        for endpoint in namespace.mesh_endpoints() {
            let key = NeighbourKey {
                dev: interface.clone(),
                ip: neighbour_addr(endpoint.address, ip.version),
            };
            next_hops.push((mark_of(endpoint), key.ip));
            desired.neighbours.insert(key, endpoint.mac);
        }

        for (mark, next_hop) in next_hops {
            let mut route = Route::default_via(next_hop)
                .onlink(interface.clone())
                .in_table(mark);

            // This also limits the TCP segments of the client, so that they fit into the tunnel.
            route.mtu = topology.ingress_mtu();
            desired.routes.insert(route);

            let rule = link::Rule::new(ip.version, rule_preference(own_rules), mark);
            desired.rules.insert(rule.with_mark(mark, u32::MAX));
        }
    }
}

/// Picks a preference that puts our rule ahead of the workload's. A fixed value would not do,
/// because the kernel places a rule added without a preference, as `wg-quick` does, before the
/// existing ones.
fn rule_preference(own_rules: &[link::Rule]) -> u32 {
    // Rules at or below the start of our range cannot be preceded, so they are ignored.
    let mut preference = *RULE_PREFERENCES.end();
    for rule in own_rules
        .iter()
        .filter(|rule| rule.pref > *RULE_PREFERENCES.start())
    {
        preference = preference.min(rule.pref - 1);
    }
    preference
}

/// The mark for connections that entered at this host. The VIP rules use smaller values.
pub(crate) const LOCAL_MARK: u32 = 0x5a00_0000;
/// The marks of connections from other hosts have these 8 upper bits.
const FIRST_MESH_MARK: u32 = 0x5b00_0000;
const MESH_MARK_MASK: u32 = 0xff00_0000;
/// The bits that all these marks have in common.
const MARK_MASK: u32 = 0xfe00_0000;
/// The routing tables for replies, each numbered after its mark.
pub(crate) const TABLES: RangeInclusive<u32> = LOCAL_MARK..=LOCAL_MARK | !MARK_MASK;
/// The preferences available to the reply rules. Virtual machine routers use 0 and 1.
pub(crate) const RULE_PREFERENCES: RangeInclusive<u32> = 2..=147;
