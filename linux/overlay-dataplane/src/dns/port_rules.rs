//! The rules that lead queries to the name server.

use std::net::IpAddr;

use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Rule, Ruleset, Statement, TableKey,
};

use super::server;

/// Adds rules for a task's namespace that lead queries from port 53 to the name server's own port.
/// If `rules` do not have the table yet, only packets of the loopback device need connection
/// tracking.
pub(crate) fn translate_port(rules: &mut Ruleset, table: TableKey) {
    let only_queries = !rules.tables.contains_key(&table);
    let mut chain = Chain::base(BaseChain::nat(Hook::Output, -100));
    for port in [Field::UdpDestination, Field::TcpDestination] {
        let query = Rule::new()
            .when(Field::IpDestination, IpAddr::from(server::ADDR))
            .when(port, 53_u16);
        let server = NatTarget::socket((server::ADDR, server::PORT).into());
        chain = chain.rule(query.then(Statement::DestinationNat(server)));
    }
    let table = rules.table(table).chain("name-server", chain);
    if only_queries {
        for (name, hook, device) in [
            ("in", Hook::Prerouting, Field::IifName),
            ("out", Hook::Output, Field::OifName),
        ] {
            let other = Rule::new().unless(device, "lo").then(Statement::NoTrack);
            table.chain(
                format!("untracked-{name}"),
                Chain::base(BaseChain::filter(hook, -300)).rule(other),
            );
        }
    }
}
