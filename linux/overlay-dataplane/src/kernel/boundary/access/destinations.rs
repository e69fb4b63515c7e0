//! Enforces `allow_to`, which limits where a workload may connect through the gateway bridge.
//!
//! ```text
//!   destinations   address on the bridge → the chain of its namespace → the chain of its list
//! ```
//!
//! Namespaces with equal lists share a chain. Each still has one of its own in between, so that a new list
//! replaces a rule instead of an element. A lookup can miss an element while it is replaced, and would let the
//! packet pass.

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Rule, Set, Table, Value, Verdict,
};

use super::{
    audit,
    matches::{accept_subnets, all_replies, before_dnat, both, dispatch},
    refusal,
    tally::Path,
};
use crate::{
    kernel::boundary::{chain_names, classify, policy::Destination},
    model::{
        ip_fields::IpFields,
        link_names::GATEWAY_BRIDGE,
        topology::{LocalNamespace, Mode, Topology},
    },
};

/// Adds the chains that all namespaces share, if any has a list.
pub(super) fn add_chains(table: &mut Table, topology: &Topology, mode: Mode) {
    // This chain costs packets nothing, so it stays, and a lone job need not create it each time.
    let is_used = topology.census.has_allow_to(mode);
    if is_used || mode == Mode::Enforce {
        refusal::rule(table, Path::Outgoing, mode);
    }
    if !is_used {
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

    for &ip in topology.gateway.ip_versions() {
        let by_address = ip.name(DESTINATIONS);

        // The host's own processes are the only outside servers that can reach a workload without conntrack.
        let to_confined = Rule::new().when_in_set(ip.destination, confined(ip, mode));
        of_host.rules.push(refusal::reset_forgotten(&to_confined));

        // Dispatch on the packet's source rather than on its conntrack entry, so that untracked and
        // invalid packets are checked too.
        let from_bridge = Rule::new().when(Field::IifName, GATEWAY_BRIDGE);
        for rule in &discovery {
            let routed = both(&from_bridge, rule);
            forwarded
                .rules
                .push(dispatch(routed, ip.source, &by_address));
        }
        requests
            .rules
            .push(dispatch(from_bridge, ip.source, &by_address));

        // Both ends may be hostile here, so TCP replies are checked too.
        for to_workload in classify::destination(Destination::Workload, topology) {
            let reply = dispatch(both(&all_replies(), &to_workload), ip.client, &by_address);
            forwarded.rules.push(reply.clone());
            of_host.rules.push(reply);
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

    for &ip in topology.gateway.ip_versions() {
        let sender_and_server = Expression::concat([ip.source, ip.backend]);
        let own = Rule::new().when_in_set(sender_and_server, own_errors(ip, mode));
        let foreign = Rule::new().when_in_set(ip.source, confined(ip, mode));
        chain
            .rules
            .extend([own.verdict(Verdict::Accept), foreign.verdict(Verdict::Drop)]);
    }
    chain.rule(Rule::new().verdict(Verdict::Accept))
}

/// Adds a namespace's list, and its addresses to the sets of the shared chains.
pub(super) fn add_namespace(
    table: &mut Table,
    topology: &Topology,
    namespace: &LocalNamespace,
    mode: Mode,
) {
    let Some(list) = namespace.allowed_destinations(mode) else {
        return;
    };

    let mut rules = accept_subnets(&list, |ip: IpFields| ip.server);
    rules.push(Rule::new().verdict(refusal::verdict(Path::Outgoing)));
    let of_list = chain_names::by_content("list", &list);
    let of_namespace = format!("destinations-{}", namespace.bridge_addr);
    table
        .chain(
            &of_namespace,
            Chain::regular().rule(Rule::new().goto(&of_list)),
        )
        .chain(of_list, Chain { base: None, rules });

    for &ip in topology.gateway.ip_versions() {
        for addr in topology.addresses_on_bridge(namespace, ip.version) {
            let to_chain =
                Set::verdicts([ip.address_type]).verdict(addr, Verdict::Goto(of_namespace.clone()));
            let twice =
                Set::keys([ip.address_type; 2]).member(Value::concat([addr.into(), addr.into()]));
            table
                .extend_set(ip.name(DESTINATIONS), to_chain)
                .extend_set(confined(ip, mode), ip.set_of([addr]))
                .extend_set(own_errors(ip, mode), twice);
        }
    }
}

/// The set of the addresses that have a list.
fn confined(ip: IpFields, mode: Mode) -> String {
    audit::set_name(&ip.name("confined"), mode)
}

/// The set that pairs each of those addresses with itself, because a rule cannot compare two fields.
fn own_errors(ip: IpFields, mode: Mode) -> String {
    audit::set_name(&ip.name("own-errors"), mode)
}

const DESTINATIONS: &str = "destinations";
const ERRORS: &str = "allow-to-errors";
