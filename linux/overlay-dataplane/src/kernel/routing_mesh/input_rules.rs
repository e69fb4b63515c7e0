//! Applies the host's input rules to published ports, wherever Docker's clients would meet them.
//!
//! Where Docker serves a port with a proxy on the host, as it does over IPv6, the input chains protect it.
//! Ours always use DNAT, so that workloads see their clients' addresses, and would bypass those chains.
//!
//! A translation of the input rules therefore runs just before our DNAT. A connection that it refuses gets
//! no DNAT and goes on to the real input chains, which drop, reject and log it as the administrator wrote.

use overlay_linux::{
    firewall::Firewall,
    nft::{BaseChain, Chain, Field, Hook, NatTarget, Rule, Ruleset, Statement, Table, Verdict},
};

use super::{DNAT_PRIORITY, TABLE, entry, port_maps};
use crate::model::{gateway::GatewayBridge, ip_fields::IpFields, link_names::GATEWAY_BRIDGE};

/// What to do with the clients that have to pass input rules.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Admission {
    #[default]
    ByTranslation,
    /// Refuses them all, because the kernel has rejected the translation.
    Nobody,
}

/// Adds the chains to the mesh's tables. While the firewall is unknown, they refuse all outside clients.
pub(crate) fn add_chains(
    ruleset: &mut Ruleset,
    firewall: Option<&Firewall>,
    gateway: GatewayBridge,
    admission: Admission,
) {
    for &ip in gateway.ip_versions() {
        let table = ruleset.table(ip.table(TABLE));

        // The first NAT chain that translates a connection decides, even if the address stays the same.
        let skip_dnat = Statement::DestinationNat(NatTarget {
            to: ip.destination.into(),
            types: vec![ip.address_type],
        });
        let entries = match firewall.map(|firewall| firewall.filter_of_published_ports(ip.version))
        {
            Some(None) => continue,
            Some(Some(filter)) if admission == Admission::ByTranslation => {
                filter.add_chains(table, &skip_dnat)
            }
            Some(Some(_)) | None => vec![vec![Rule::new().then(skip_dnat)]],
        };
        add_base_chains(table, ip, entries);
    }
}

fn add_base_chains(table: &mut Table, ip: IpFields, entries: Vec<Vec<Rule>>) {
    for (number, rules) in entries.into_iter().enumerate() {
        let mut chain = outside_clients(ip, Hook::Prerouting, DNAT_PRIORITY - 1);
        chain.rules.extend(rules);
        table.chain(format!("input-{number}"), chain);
    }

    // The real chains may accept what the translation has refused, and must not hand it to another program's
    // socket. As a NAT chain, this one sees only first packets.
    let is_redirected = Rule::new().when_any_bit(Field::CtStatus, Field::DNAT);
    let refused = outside_clients(ip, Hook::Input, 0)
        .rule(is_redirected.verdict(Verdict::Accept))
        .rule(Rule::new().then(Statement::Counter).verdict(Verdict::Drop));
    table.chain("input-refused", refused);
}

/// A NAT chain that has accepted everything but the connections of outside clients to published ports.
fn outside_clients(ip: IpFields, hook: Hook, priority: i32) -> Chain {
    let others = [
        Rule::new().unless_in_set(port_maps::protocol_and_port(), port_maps::PORTS),
        Rule::new().when(Field::IifName, GATEWAY_BRIDGE),
        Rule::new().when(Field::IifName, "lo"),
        entry::for_other_machine(),
        entry::for_other_program(ip),
    ];

    Chain {
        base: Some(BaseChain::nat(hook, priority)),
        rules: others.map(|rule| rule.verdict(Verdict::Accept)).to_vec(),
    }
}
