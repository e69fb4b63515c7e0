//! The DNAT rules that send queries from port 53 to the DNS server's own port.

use std::net::IpAddr;

use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Rule, Ruleset, Statement, TableKey,
};

use super::{SERVER_ADDR, server};

/// Adds the rules to a table of a workload's namespace.
pub(crate) fn add_port_rules(rules: &mut Ruleset, table: TableKey) {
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
    rules.table(table).chain("dns", chain);
}
