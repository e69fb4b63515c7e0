//! The DNAT rules that send queries from port 53 to the DNS server's own port.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Rule, Ruleset, Statement, TableKey, Verdict,
};

use super::{DNS_PORT, FORWARDER_ADDR, SERVER_ADDR, SERVER_PORT};

/// Adds the redirect rules to a table in a workload's namespace. `servers` maps the address of each
/// of our servers to the other servers in the namespace that it forwards to. `may_change_networks` is
/// whether a container engine can connect the namespace to its own networks while it is in use.
pub(crate) fn add_port_rules(
    rules: &mut Ruleset,
    table: TableKey,
    servers: &BTreeMap<Ipv4Addr, &[IpAddr]>,
    may_change_networks: bool,
) {
    // Docker redirects 127.0.0.11:53 to its own server at priority -100, from the moment that it connects a
    // namespace, and even after it has disconnected it. Wherever that can happen, run just before Docker, so that it
    // sees only the queries that we forward. Elsewhere the standard priority lets a workload redirect its own queries.
    let has_other_servers = servers.values().any(|others| !others.is_empty());
    let mut chain = if has_other_servers || may_change_networks {
        let forwarded = Rule::new().when(Field::IpSource, IpAddr::from(FORWARDER_ADDR));
        Chain::base(BaseChain::nat(Hook::Output, -101)).rule(forwarded.verdict(Verdict::Accept))
    } else {
        Chain::base(BaseChain::nat(Hook::Output, -100))
    };

    let mut others = BTreeMap::new();
    for (&addr, forwarded_to) in servers {
        let to_server = Rule::new().when(Field::IpDestination, IpAddr::from(addr));
        chain.rules.extend(redirect_queries(&to_server, addr));

        for &other in forwarded_to.iter().filter(|server| is_redirected(**server)) {
            others.entry(other).or_insert(addr);
        }
    }

    // Proxies have Docker's address in their configuration, so it must outlast the network that it came with.
    if may_change_networks
        && !servers.contains_key(&SERVER_ADDR)
        && let Some(&addr) = servers.keys().next()
    {
        let to_default = Rule::new().when(Field::IpDestination, IpAddr::from(SERVER_ADDR));
        chain.rules.extend(redirect_queries(&to_default, addr));
    }

    // The C library stops at the first server in `resolv.conf` that returns NXDOMAIN, and Podman
    // lists the servers in random order, so we intercept queries to the other servers too.
    //
    // We reach those servers through another port. A packet mark would not do: conntrack would
    // confuse our flows with the workload's whenever a source port is used again.
    for (other, addr) in others {
        let to_other = Rule::new().when(Field::IpDestination, other);
        chain.rules.extend(redirect_queries(&to_other, addr));
        let real_port = SocketAddr::new(other, DNS_PORT);
        chain.rules.extend(dnat(&to_other, SERVER_PORT, real_port));
    }
    rules.table(table).chain("dns", chain);
}

/// Whether we intercept queries to port 53 of this server. If so, the real server is reachable at
/// [`SERVER_PORT`].
pub(super) const fn is_redirected(server: IpAddr) -> bool {
    server.is_ipv4() && !server.is_loopback()
}

/// The rules that send the selected queries to the server at this address.
pub(crate) fn redirect_queries(selected: &Rule, addr: Ipv4Addr) -> [Rule; 2] {
    dnat(selected, DNS_PORT, (addr, SERVER_PORT).into())
}

fn dnat(selected: &Rule, port: u16, target: SocketAddr) -> [Rule; 2] {
    [Field::UdpDestination, Field::TcpDestination].map(|field| {
        let query = selected.clone().when(field, port);
        query.then(Statement::DestinationNat(NatTarget::socket(target)))
    })
}
