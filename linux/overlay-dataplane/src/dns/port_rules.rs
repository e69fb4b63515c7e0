//! The DNAT rules that send queries from port 53 to the DNS server's own port.

use std::net::IpAddr;

use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Rule, Ruleset, Statement, TableKey,
};

use super::{SERVER_ADDR, server};

/// Adds the rules to a table of a workload's namespace.
pub(crate) fn add_port_rules(rules: &mut Ruleset, table: TableKey) {
    let has_other_rules = rules.tables.contains_key(&table);
    let table = rules.table(table);

    let mut chain = Chain::base(BaseChain::nat(Hook::Output, -100));
    for port in [Field::UdpDestination, Field::TcpDestination] {
        let query = Rule::new()
            .when(Field::IpDestination, IpAddr::from(SERVER_ADDR))
            .when(port, 53_u16);
        let server = NatTarget::socket((SERVER_ADDR, server::PORT).into());
        chain
            .rules
            .push(query.then(Statement::DestinationNat(server)));
    }
    table.chain("dns", chain);

    // NAT turns conntrack on for the whole namespace, but these rules need it only on `lo`.
    if !has_other_rules {
        table.chain("untracked-in", untracked(Hook::Prerouting, Field::IifName));
        table.chain("untracked-out", untracked(Hook::Output, Field::OifName));
    }
}

fn untracked(hook: Hook, device: Field) -> Chain {
    let other_devices = Rule::new().unless(device, "lo").then(Statement::NoTrack);
    Chain::base(BaseChain::filter(hook, -300)).rule(other_devices)
}
