//! Dumps the kernel's links, addresses, routes, rules and neighbours.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol};
use netlink_packet_route::rule::RuleMessage;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use nix::libc::{NUD_PERMANENT, RTPROT_KERNEL};

use super::Netlink;
use super::dump::Dump;
use crate::link::decode::{self, RawAddress, RawFdb, RawLink, RawNeighbour, RawRoute};
use crate::link::encode::{self, address_family};
use crate::link::error::LinkError;
use crate::link::name::LinkName;
use crate::link::observed::ObservedLink;
use crate::link::ownership::Ownership;
use crate::link::route::{IpVersion, Route, Rule};
use crate::netlink::Malformed;

/// The links of a namespace by index, with their addresses.
#[derive(Debug, Default)]
pub(in crate::link) struct LinkTable {
    pub(in crate::link) links: BTreeMap<u32, RawLink>,
    pub(in crate::link) addresses: BTreeMap<u32, BTreeSet<IpNet>>,
    /// The addresses that have our protocol number, with the indexes of their links.
    pub(in crate::link) own_addresses: BTreeSet<(u32, IpNet)>,
    /// The IPv6 addresses that the kernel has derived from router advertisements.
    pub(in crate::link) autoconfigured: BTreeSet<(u32, IpNet)>,
    /// The IPv6 addresses that the kernel has not finished setting up.
    tentative: BTreeSet<(u32, IpNet)>,
    /// Whether the addresses were too many to read them all.
    pub(in crate::link) lacks_addresses: bool,
}

/// Routes of both IP versions.
#[derive(Debug, Default)]
pub(in crate::link) struct RawRoutes {
    pub(in crate::link) unicast: Vec<RawRoute>,
    /// The links and destinations of the routes that the kernel adds along with an address.
    receiving: BTreeSet<(u32, IpAddr)>,
    /// The IP versions whose routes were too many to read them all.
    pub(in crate::link) incomplete: Vec<IpVersion>,
}

/// The routes that a dump asks for. The kernel applies this itself.
#[derive(Clone, Copy, Debug)]
pub(in crate::link) enum RouteFilter {
    All,
    Table(u32),
    /// Those with [`Ownership::PROTOCOL`], in any table.
    OwnProtocol,
}

impl RawRoutes {
    fn add(&mut self, routes: Vec<RawRoute>) {
        for raw in routes {
            self.receiving.extend(raw.receiving());
            if raw.is_unicast() {
                self.unicast.push(raw);
            }
        }
    }
}

impl LinkTable {
    pub(super) fn of(links: impl IntoIterator<Item = RawLink>) -> Self {
        Self {
            links: links.into_iter().map(|link| (link.index, link)).collect(),
            ..Self::default()
        }
    }

    fn add_addresses(&mut self, addresses: Vec<RawAddress>) {
        for raw in addresses {
            let RawAddress { index, address, .. } = raw;
            self.addresses.entry(index).or_default().insert(address);
            if raw.is_tentative {
                self.tentative.insert((index, address));
            }
            if raw.is_ours {
                self.own_addresses.insert((index, address));
            }
            if raw.is_autoconfigured {
                self.autoconfigured.insert((index, address));
            }
        }
    }

    pub(in crate::link) fn name(&self, index: u32) -> Option<&LinkName> {
        self.links.get(&index).map(|link| &link.name)
    }

    pub(in crate::link) fn observed(&self, raw: &RawLink) -> ObservedLink {
        ObservedLink {
            group: raw.group,
            kind: raw.kind.clone(),
            mac: raw.mac,
            mtu: raw.mtu,
            gso_max_size: raw.gso_max_size,
            master: raw.master.and_then(|index| self.name(index)).cloned(),
            isolated: raw.isolated,
            addresses: self.addresses.get(&raw.index).cloned().unwrap_or_default(),
            up: raw.up,
        }
    }

    pub(in crate::link) fn route(&self, raw: RawRoute) -> Route {
        Route {
            dev: raw.index.and_then(|index| self.name(index)).cloned(),
            ..raw.route
        }
    }

    /// The addresses that have lost one of the kernel's routes by which they receive packets.
    pub(in crate::link) fn unrouted_addresses(
        &self,
        routes: &RawRoutes,
    ) -> BTreeSet<(LinkName, IpNet)> {
        let mut unrouted = BTreeSet::new();
        if !routes.incomplete.is_empty() {
            return unrouted;
        }

        for link in self.links.values().filter(|link| link.up) {
            for &address in self.addresses.get(&link.index).into_iter().flatten() {
                let shared = match address {
                    IpNet::V4(_) => (address.prefix_len() < 31).then(|| address.broadcast()),
                    IpNet::V6(_) => Some(Ipv6Addr::from_bits(0xff << 120).into()),
                };
                let is_routed = shared
                    .into_iter()
                    .chain([address.addr()])
                    .all(|dest| routes.receiving.contains(&(link.index, dest)));

                if !is_routed && !self.tentative.contains(&(link.index, address)) {
                    unrouted.insert((link.name.clone(), address));
                }
            }
        }
        unrouted
    }

    /// The routes for which `is_owned` returns true, without those that the kernel has added.
    pub(in crate::link) fn owned_routes(
        &self,
        routes: Vec<RawRoute>,
        is_owned: impl Fn(&RawRoute, Option<&RawLink>) -> bool,
    ) -> BTreeSet<Route> {
        routes
            .into_iter()
            .filter(|raw| !matches!(raw.protocol, RTPROT_KERNEL | RTPROT_RA))
            .filter(|raw| is_owned(raw, raw.index.and_then(|index| self.links.get(&index))))
            .map(|raw| self.route(raw))
            .collect()
    }
}

#[derive(Default)]
pub(in crate::link) struct PolicyRules {
    /// The rules tagged with [`Ownership::PROTOCOL`].
    pub(in crate::link) ours: Vec<Rule>,
    pub(in crate::link) others: Vec<Rule>,
    /// The `sport` selectors of all rules, whatever their action.
    pub(in crate::link) source_ports: Vec<RangeInclusive<u16>>,
}

impl Netlink {
    pub(in crate::link) fn link_table(&self) -> Result<LinkTable, LinkError> {
        let mut table = self.links_without_addresses()?;

        let dump = Dump::new("addresses", &Message::GetAddress(AddressMessage::default()));
        table.add_addresses(self.list_all(&dump, decode::address)?);
        Ok(table)
    }

    pub(in crate::link) fn links_without_addresses(&self) -> Result<LinkTable, LinkError> {
        let dump = Dump::new("links", &Message::GetLink(encode::all_links()));
        Ok(LinkTable::of(self.list_all(&dump, link)?))
    }

    /// A table with just one link and its first addresses, which works however full the namespace is. IPv4
    /// addresses come first, in the order in which they were added.
    pub(in crate::link) fn table_of_link(&self, link: RawLink) -> Result<LinkTable, LinkError> {
        let mut request = AddressMessage::default();
        request.header.index = link.index;
        let dump = Dump::new("addresses", &Message::GetAddress(request)).filtered();
        let addresses = self.list(&dump, decode::address)?;

        let mut table = LinkTable::of([link]);
        table.add_addresses(addresses.entries);
        table.lacks_addresses = !addresses.is_complete;
        Ok(table)
    }

    /// The routes of both IP versions. If they are too many, these are the first ones and those of `tables`.
    pub(in crate::link) fn raw_routes(
        &self,
        tables: &BTreeSet<u32>,
    ) -> Result<RawRoutes, LinkError> {
        self.routes_and_tables(RouteFilter::All, tables)
    }

    /// At least the routes that an owner of `tables` may have added, and those that the kernel adds along with
    /// an address. A host's other routes are not read, because a BGP router has a million of them.
    pub(in crate::link) fn routes_of_owner(
        &self,
        mut tables: BTreeSet<u32>,
    ) -> Result<RawRoutes, LinkError> {
        if self.is_limited {
            return self.raw_routes(&tables);
        }
        tables.insert(Route::LOCAL);
        self.routes_and_tables(RouteFilter::OwnProtocol, &tables)
    }

    fn routes_and_tables(
        &self,
        filter: RouteFilter,
        tables: &BTreeSet<u32>,
    ) -> Result<RawRoutes, LinkError> {
        let mut routes = RawRoutes::default();
        for ip_version in [IpVersion::V4, IpVersion::V6] {
            let list = |filter| self.list(&route_dump(ip_version, filter), decode::route);

            let mut listed = list(filter)?;
            if !listed.is_complete {
                routes.incomplete.push(ip_version);
            }
            if !listed.is_complete || !matches!(filter, RouteFilter::All) {
                listed
                    .entries
                    .retain(|raw| !tables.contains(&raw.route.table));
                for &table in tables {
                    listed
                        .entries
                        .extend(list(RouteFilter::Table(table))?.entries);
                }
            }
            routes.add(listed.entries);
        }
        Ok(routes)
    }

    /// The policy rules of both IP versions.
    pub(in crate::link) fn rules(&self) -> Result<PolicyRules, LinkError> {
        let mut rules = PolicyRules::default();
        for ip_version in [IpVersion::V4, IpVersion::V6] {
            let mut request = RuleMessage::default();
            request.header.family = address_family(ip_version);
            let dump = Dump::new("policy rules", &Message::GetRule(request));

            for raw in self.list(&dump, decode::rule)?.entries {
                rules.source_ports.extend(raw.source_ports);
                if raw.is_ours {
                    rules.ours.extend(raw.rule);
                } else {
                    rules.others.extend(raw.rule);
                }
            }
        }
        Ok(rules)
    }

    /// The permanent neighbours.
    pub(in crate::link) fn neighbours(&self) -> Result<Vec<RawNeighbour>, LinkError> {
        self.list_neighbours(NeighbourMessage::default(), |body| {
            Ok(decode::neighbour(body)?.filter(|entry| entry.state == NUD_PERMANENT))
        })
    }

    /// The FDB entries of VXLAN devices and bridges, without those that they have learned.
    pub(in crate::link) fn forwarding_entries(&self) -> Result<Vec<RawFdb>, LinkError> {
        let mut request = NeighbourMessage::default();
        request.header.family = AddressFamily::Bridge;
        self.list_neighbours(request, decode::fdb)
    }

    /// Lists the table that `request` selects, as far as the handle reads it.
    pub(in crate::link) fn list_neighbours<T>(
        &self,
        request: NeighbourMessage,
        decode: impl FnMut(&[u8]) -> Result<Option<T>, Malformed>,
    ) -> Result<Vec<T>, LinkError> {
        let dump = Dump::new("neighbours", &Message::GetNeighbour(request));
        Ok(self.list(&dump, decode)?.entries)
    }
}

pub(in crate::link) fn route_dump(ip_version: IpVersion, filter: RouteFilter) -> Dump {
    let mut request = RouteMessage::default();
    request.header.address_family = address_family(ip_version);
    match filter {
        RouteFilter::All => {}
        RouteFilter::Table(table) => request.attributes.push(RouteAttribute::Table(table)),
        RouteFilter::OwnProtocol => {
            request.header.protocol = RouteProtocol::from(Ownership::PROTOCOL);
        }
    }

    // An unfiltered dump also has the kernel's cache: an entry for each client with a smaller path MTU, and
    // for each redirect. They look like routes of the same table, and any number of them can be provoked.
    Dump::new("routes", &Message::GetRoute(request))
        .with_max_len(MAX_ROUTES_LEN)
        .filtered()
}

pub(super) fn link(body: &[u8]) -> Result<Option<RawLink>, Malformed> {
    decode::link(body).map(Some)
}

/// The protocol of the routes from router advertisements.
const RTPROT_RA: u8 = 9;
/// Less than for other lists, because routes are read often and we can do without most of them.
const MAX_ROUTES_LEN: usize = 256 << 10;
