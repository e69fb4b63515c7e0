//! `allow_to`: where the namespace of a workload may connect through the gateway bridge.

use std::{collections::BTreeMap, net::Ipv4Addr};

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Table, Value, Verdict};

use super::{
    matches::{accept_subnets, all_replies, both, dispatch, request_filter},
    refusal,
    tally::Path,
};
use crate::{
    kernel::boundary::{classify, policy::Destination},
    model::{ip_fields::IpFields, link_names::GATEWAY_BRIDGE, topology::Topology},
};

pub(super) fn add_chains(table: &mut Table, topology: &Topology) {
    let chains = add_namespace_chains(table, topology);
    if chains.is_empty() {
        return;
    }

    // Neighbour discovery may reach the host, but is checked like any packet if the host would route it.
    let discovery = classify::destination(Destination::NeighbourDiscovery, topology);
    let mut requests = request_filter();
    let mut forwarded = Chain::base(BaseChain::filter(Hook::Forward, 0));
    let mut of_host = Chain::base(BaseChain::filter(Hook::Output, 0));
    for rule in &discovery {
        requests.rules.push(rule.clone().verdict(Verdict::Accept));
    }

    for ip in topology.gateway.ip_versions() {
        let by_address = chains.iter().map(|(addr, chain)| {
            let addr = topology.gateway.interface(*addr, ip.version).addr();
            (Value::from(addr), Verdict::Goto(chain.clone()))
        });
        let by_address: BTreeMap<_, _> = by_address.collect();

        // The packet's own source counts here, so that one without a connection is refused too.
        let from_bridge = Rule::new().when(Field::IifName, GATEWAY_BRIDGE);
        for rule in &discovery {
            forwarded.rules.extend(dispatch(
                both(&from_bridge, rule),
                ip.source,
                by_address.clone(),
            ));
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
        .chain("allow-to", requests)
        .chain("allow-to-forwarded", forwarded)
        .chain("allow-to-of-host", of_host);
}

/// Adds a chain for each list, and returns the one for each address on the bridge that has any.
fn add_namespace_chains(table: &mut Table, topology: &Topology) -> BTreeMap<Ipv4Addr, String> {
    let mut names = BTreeMap::new();
    let mut by_address = BTreeMap::new();

    for namespace in topology.namespaces.values() {
        let Some(limit) = namespace.allowed_destinations() else {
            continue;
        };

        let name = names.entry(limit).or_insert_with_key(|(list, is_audit)| {
            let mut rules = accept_subnets(list, |ip: IpFields| ip.server);
            rules.push(refusal::rule(table, Path::Outgoing, *is_audit));

            let name = format!("destinations-{}", namespace.bridge_addr);
            table.chain(name.clone(), Chain { base: None, rules });
            name
        });
        by_address.extend(
            namespace
                .bridge_addresses()
                .into_iter()
                .map(|addr| (addr, name.clone())),
        );
    }
    by_address
}
