//! Enforces `allow_to`, which limits where a workload may connect through the gateway bridge.

use std::{collections::BTreeMap, net::Ipv4Addr};

use overlay_linux::nft::{BaseChain, Chain, Expression, Field, Hook, Rule, Table, Value, Verdict};

use super::{
    matches::{accept_subnets, all_replies, at_bridge_addresses, before_dnat, both, dispatch},
    refusal,
    tally::Path,
};
use crate::{
    kernel::boundary::{classify, policy::Destination},
    model::{
        ip_fields::IpFields,
        link_names::GATEWAY_BRIDGE,
        topology::{Mode, Topology},
    },
};

pub(super) fn add_chains(table: &mut Table, topology: &Topology, mode: Mode) {
    let chains = add_namespace_chains(table, topology, mode);
    if chains.is_empty() {
        return;
    }

    // Neighbour discovery may reach the host, but is checked like any packet if the host would route it.
    let discovery = classify::destination(Destination::NeighbourDiscovery, topology);
    let related = Rule::new().when_any_bit(Field::CtState, Field::RELATED);
    let mut requests = before_dnat()
        .rule(all_replies().verdict(Verdict::Accept))
        .rule(related.when(Field::IifName, GATEWAY_BRIDGE).jump(ERRORS));
    let mut forwarded = Chain::base(BaseChain::filter(Hook::Forward, 0));
    let mut of_host = Chain::base(BaseChain::filter(Hook::Output, 0));
    for rule in &discovery {
        requests.rules.push(rule.clone().verdict(Verdict::Accept));
    }

    // The host's own processes are the only outside servers that can reach a workload without conntrack.
    let confined =
        topology.bridge_addresses_of(|workload| workload.policy(mode).allow_to.is_some());
    for to_workload in at_bridge_addresses(topology, &confined, |ip| ip.destination) {
        of_host.rules.push(refusal::reset_forgotten(&to_workload));
    }

    for ip in topology.gateway.ip_versions() {
        let by_address = chains.iter().map(|(addr, chain)| {
            let addr = topology.gateway.interface(*addr, ip.version).addr();
            (Value::from(addr), Verdict::Goto(chain.clone()))
        });
        let by_address: BTreeMap<_, _> = by_address.collect();

        // Dispatch on the packet's source rather than on its conntrack entry, so that untracked and
        // invalid packets are checked too.
        let from_bridge = Rule::new().when(Field::IifName, GATEWAY_BRIDGE);
        for rule in &discovery {
            let routed = both(&from_bridge, rule);
            forwarded
                .rules
                .extend(dispatch(routed, ip.source, by_address.clone()));
        }
        requests
            .rules
            .extend(dispatch(from_bridge, ip.source, by_address.clone()));

        // Both ends may be hostile here, so TCP replies are checked too.
        for to_workload in classify::destination(Destination::Workload, topology) {
            let reply = dispatch(
                both(&all_replies(), &to_workload),
                ip.client,
                by_address.clone(),
            );
            forwarded.rules.extend(reply.clone());
            of_host.rules.extend(reply);
        }
    }

    table
        .chain(ERRORS, icmp_errors(topology, mode))
        .chain("allow-to", requests)
        .chain("allow-to-forwarded", forwarded)
        .chain("allow-to-of-host", of_host);
}

/// Checks the ICMP errors that a workload sends in the role of a server.
///
/// Conntrack relates an error to whichever connection it quotes, no matter who sent it. So a workload
/// could smuggle data to any client of this host, unless we require that it serves that connection.
/// Errors that it sends as a client return to the caller, where they are checked like its requests.
fn icmp_errors(topology: &Topology, mode: Mode) -> Chain {
    let as_client = Rule::new().when(Field::CtDirection, Field::ORIGINAL);
    let mut chain = Chain::regular().rule(as_client.verdict(Verdict::Return));

    let confined =
        topology.bridge_addresses_of(|workload| workload.policy(mode).allow_to.is_some());
    if !confined.is_empty() {
        for ip in topology.gateway.ip_versions() {
            let addresses = confined
                .iter()
                .map(|addr| topology.gateway.interface(*addr, ip.version).addr());
            let pairs = addresses
                .clone()
                .map(|addr| Value::concat([addr.into(), addr.into()]));

            let own = Rule::new().when_in(Expression::concat([ip.source, ip.backend]), pairs);
            let foreign = Rule::new().when_in(ip.source, addresses);
            chain
                .rules
                .extend([own.verdict(Verdict::Accept), foreign.verdict(Verdict::Drop)]);
        }
    }
    chain.rule(Rule::new().verdict(Verdict::Accept))
}

/// Adds one chain per distinct list, and returns the chain's name for each restricted bridge address.
fn add_namespace_chains(
    table: &mut Table,
    topology: &Topology,
    mode: Mode,
) -> BTreeMap<Ipv4Addr, String> {
    let mut names = BTreeMap::new();
    let mut by_address = BTreeMap::new();

    for namespace in topology.namespaces.values() {
        let Some(limit) = namespace.allowed_destinations(mode) else {
            continue;
        };

        let name = names.entry(limit).or_insert_with_key(|list| {
            let mut rules = accept_subnets(list, |ip: IpFields| ip.server);
            rules.push(refusal::rule(table, Path::Outgoing, mode));

            let name = format!("destinations-{}", namespace.bridge_addr);
            table.chain(name.clone(), Chain { base: None, rules });
            name
        });

        for addr in namespace.bridge_addresses() {
            by_address.insert(addr, name.clone());
        }
    }
    by_address
}

const ERRORS: &str = "allow-to-errors";
