//! The DNAT rules that send queries from port 53 to the DNS server's own port.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Rule, Ruleset, Statement, TableKey,
};

use super::server;

/// Adds the rules for the servers at these addresses to a table of a workload's namespace.
pub(crate) fn add_port_rules(rules: &mut Ruleset, table: TableKey, servers: &BTreeSet<Ipv4Addr>) {
    let mut chain = Chain::base(BaseChain::nat(Hook::Output, -100));
    for &addr in servers {
        for port in [Field::UdpDestination, Field::TcpDestination] {
            let query = Rule::new()
                .when(Field::IpDestination, IpAddr::from(addr))
                .when(port, 53_u16);
            let server = NatTarget::socket((addr, server::PORT).into());
            chain
                .rules
                .push(query.then(Statement::DestinationNat(server)));
        }
    }
    rules.table(table).chain("dns", chain);
}
