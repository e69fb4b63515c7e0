//! Rules that forward connections from a host's ports to servers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::expression::Expression;
use super::field::Field;
use super::port_balancer::PortBalancer;
use super::rule::{Rule, Statement, Verdict};
use super::ruleset::{BaseChain, Chain, Hook, Ruleset, Set, Table, TableKey};
use super::value::{Type, Value};
use crate::link::IpVersion;

/// The source address that the servers of a published port see.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SourceAddress {
    /// The client's own. The servers must send their replies through this host, for example with
    /// their default route.
    Client,
    /// That of this host (masquerading, as in Docker's routing mesh). The servers need no route to
    /// the clients.
    Host,
}

impl Ruleset {
    /// Rules for a host that publishes ports: new connections to them, at any of its addresses
    /// except loopback addresses, go to one of their servers.
    ///
    /// The keys of `servers` are protocol numbers (6 is TCP, 17 is UDP) and ports. A connection
    /// gets a server of its own IP version; if there is none, it is not translated. `name` is the
    /// name of the tables, one for each of `versions`. The host must forward packets
    /// (`net.ipv4.ip_forward`), and have routes to the servers.
    ///
    /// When servers come and go, only elements of sets change (see [`PortBalancer`]), and
    /// established connections stay where they are.
    ///
    /// ```no_run
    /// use std::collections::BTreeMap;
    /// use overlay_linux::link::IpVersion;
    /// use overlay_linux::nft::{Nft, Ruleset, SourceAddress};
    ///
    /// let servers = BTreeMap::from([((6, 8080), vec!["10.0.1.3:80".parse()?, "10.0.1.4:80".parse()?])]);
    /// Nft::open()?.reconcile(&Ruleset::published_ports("ports", &[IpVersion::V4], &servers, SourceAddress::Host))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn published_ports(
        name: &str,
        versions: &[IpVersion],
        servers: &BTreeMap<(u8, u16), Vec<SocketAddr>>,
        source: SourceAddress,
    ) -> Self {
        let mut ruleset = Self::default();
        for version in versions {
            // Also without servers: the kernel stops translating established connections when the
            // last `nat` chain is deleted.
            match version {
                IpVersion::V4 => {
                    add_rules(ruleset.table(TableKey::ip(name)), IPV4, servers, source)
                }
                IpVersion::V6 => {
                    add_rules(ruleset.table(TableKey::ip6(name)), IPV6, servers, source)
                }
            }
        }
        ruleset
    }
}

/// What differs between IPv4 and IPv6.
#[derive(Clone, Copy, Debug)]
struct IpFields {
    source: Field,
    destination: Field,
    /// The first and the last loopback address.
    loopback: [IpAddr; 2],
}

impl IpFields {
    fn matches(self, server: SocketAddr) -> bool {
        server.is_ipv4() == (self.source == Field::IpSource)
    }
}

fn add_rules(
    table: &mut Table,
    ip: IpFields,
    servers: &BTreeMap<(u8, u16), Vec<SocketAddr>>,
    source: SourceAddress,
) {
    let destination = vec![ip.source.ty(), Type::Port];
    let balancer = PortBalancer {
        ports: "ports",
        slots: "slots",
        chains: "pick",
        source: ip.source,
        seed: 1,
        destination,
    };
    balancer.add_chains(table);
    let mut all_servers = Set::keys([ip.source.ty(), Type::Protocol, Type::Port]);
    for (&(protocol, port), servers) in servers {
        let mut destinations = Vec::new();
        for server in servers.iter().filter(|server| ip.matches(**server)) {
            destinations.push(Value::from(*server));
            all_servers = all_servers.member(Value::concat([
                server.ip().into(),
                protocol.into(),
                Value::from(server.port()),
            ]));
        }
        balancer.add_port(table, protocol, port, &destinations);
    }
    // Packets to these addresses cannot leave the loopback device.
    let [first, last] = ip.loopback;
    let to_loopback = Rule::new()
        .when_between(ip.destination, first, last)
        .verdict(Verdict::Accept);
    let translate = Rule::new()
        .when(Field::RouteOfDestination, Field::LOCAL)
        .then(balancer.translate());
    for (name, hook) in [
        ("incoming", Hook::Prerouting),
        ("local-output", Hook::Output),
    ] {
        table.chain(
            name,
            Chain::base(BaseChain::nat(hook, -100))
                .rule(to_loopback.clone())
                .rule(translate.clone()),
        );
    }
    if source == SourceAddress::Host {
        let server = Expression::concat([
            ip.destination,
            Field::L4Protocol,
            Field::TransportDestination,
        ]);
        let translated = Rule::new()
            .when_any_bit(Field::CtStatus, Field::DNAT)
            .when_in_set(server, "servers");
        let chain = Chain::base(BaseChain::nat(Hook::Postrouting, 100))
            .rule(translated.then(Statement::Masquerade));
        table
            .set("servers", all_servers)
            .chain("replace-source", chain);
    }
}

const IPV4: IpFields = IpFields {
    source: Field::IpSource,
    destination: Field::IpDestination,
    loopback: [
        IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)),
        IpAddr::V4(Ipv4Addr::new(127, 255, 255, 255)),
    ],
};
const IPV6: IpFields = IpFields {
    source: Field::Ip6Source,
    destination: Field::Ip6Destination,
    loopback: [IpAddr::V6(Ipv6Addr::LOCALHOST); 2],
};
