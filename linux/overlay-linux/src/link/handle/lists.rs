//! Dumps the kernel's links, addresses, routes, rules and neighbours.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol};
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};

use super::Netlink;
use super::dump::{Dump, Listed};
use crate::link::decode::{self, RawFdb, RawLink, RawNeighbour, RawRoute};
use crate::link::encode::{self, address_family};
use crate::link::error::LinkError;
use crate::link::name::LinkName;
use crate::link::observed::ObservedLink;
use crate::link::ownership::Ownership;
use crate::link::route::{IpVersion, Route, Rule};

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

/// The routes of both IP versions in all tables.
#[derive(Debug, Default)]
pub(in crate::link) struct RawRoutes {
    pub(in crate::link) unicast: Vec<RawRoute>,
    /// The links and destinations of the routes that the kernel adds along with an address.
    receiving: BTreeSet<(u32, IpAddr)>,
    /// The IP versions whose routes were too many to read them all.
    pub(in crate::link) incomplete: Vec<IpVersion>,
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
            .filter(|raw| !matches!(raw.protocol, RouteProtocol::Kernel | RouteProtocol::Ra))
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

        let dump = Dump::new("addresses", Message::GetAddress(AddressMessage::default()));
        table.add_addresses(self.list_all(&dump, RawAddress::decode)?);
        Ok(table)
    }

    pub(in crate::link) fn links_without_addresses(&self) -> Result<LinkTable, LinkError> {
        let dump = Dump::new("links", Message::GetLink(encode::all_links()));
        Ok(LinkTable::of(self.list_all(&dump, link)?))
    }

    /// A table with just one link and its first addresses, which works however full the namespace is. IPv4
    /// addresses come first, in the order in which they were added.
    pub(in crate::link) fn table_of_link(&self, link: RawLink) -> Result<LinkTable, LinkError> {
        let mut request = AddressMessage::default();
        request.header.index = link.index;
        let dump = Dump::new("addresses", Message::GetAddress(request)).filtered();
        let addresses = self.list(&dump, RawAddress::decode)?;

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
        let mut routes = RawRoutes::default();
        for ip_version in [IpVersion::V4, IpVersion::V6] {
            let mut listed = self.list_routes(ip_version, None)?;

            if !listed.is_complete {
                routes.incomplete.push(ip_version);
                listed.entries.retain(|entry| {
                    entry
                        .unicast
                        .as_ref()
                        .is_none_or(|raw| !tables.contains(&raw.route.table))
                });
                for &table in tables {
                    listed
                        .entries
                        .extend(self.list_routes(ip_version, Some(table))?.entries);
                }
            }

            for entry in listed.entries {
                routes.unicast.extend(entry.unicast);
                routes.receiving.extend(entry.receiving);
            }
        }
        Ok(routes)
    }

    fn list_routes(
        &self,
        ip_version: IpVersion,
        table: Option<u32>,
    ) -> Result<Listed<RouteEntry>, LinkError> {
        let mut request = RouteMessage::default();
        request.header.address_family = address_family(ip_version);
        request.attributes.extend(table.map(RouteAttribute::Table));

        // An unfiltered dump also has the kernel's cache: an entry for each client with a smaller path MTU, and
        // for each redirect. They look like routes of the same table, and any number of them can be provoked.
        let dump = Dump::new("routes", Message::GetRoute(request))
            .with_max_len(MAX_ROUTES_LEN)
            .filtered();
        self.list(&dump, |message| {
            let Message::NewRoute(message) = message else {
                return None;
            };
            Some(RouteEntry {
                unicast: decode::route(&message),
                receiving: decode::receiving_route(&message),
            })
        })
    }

    /// The policy rules of both IP versions.
    pub(in crate::link) fn rules(&self) -> Result<PolicyRules, LinkError> {
        let mut rules = PolicyRules::default();
        for ip_version in [IpVersion::V4, IpVersion::V6] {
            let mut request = RuleMessage::default();
            request.header.family = address_family(ip_version);
            let dump = Dump::new("policy rules", Message::GetRule(request));

            for raw in self.list(&dump, RawRule::decode)?.entries {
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
        self.list_neighbours(NeighbourMessage::default(), decode::neighbour)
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
        decode: impl Fn(&NeighbourMessage) -> Option<T>,
    ) -> Result<Vec<T>, LinkError> {
        let dump = Dump::new("neighbours", Message::GetNeighbour(request));
        let listed = self.list(&dump, |message| {
            let Message::NewNeighbour(message) = message else {
                return None;
            };
            decode(&message)
        })?;
        Ok(listed.entries)
    }
}

pub(super) fn link(message: Message) -> Option<RawLink> {
    let Message::NewLink(message) = message else {
        return None;
    };
    decode::link(&message)
}

struct RawAddress {
    index: u32,
    address: IpNet,
    is_tentative: bool,
    is_autoconfigured: bool,
    is_ours: bool,
}

impl RawAddress {
    fn decode(message: Message) -> Option<Self> {
        let Message::NewAddress(message) = message else {
            return None;
        };
        let (index, address) = decode::address(&message)?;

        let ours = AddressAttribute::Protocol(Ownership::PROTOCOL.into());
        let flags = message.header.flags;
        Some(Self {
            index,
            address,
            is_tentative: flags.contains(AddressHeaderFlags::Tentative),
            is_autoconfigured: address.addr().is_ipv6()
                && !flags.contains(AddressHeaderFlags::Permanent),
            is_ours: message.attributes.contains(&ours),
        })
    }
}

struct RouteEntry {
    unicast: Option<RawRoute>,
    receiving: Option<(u32, IpAddr)>,
}

struct RawRule {
    /// `None` unless it selects a table.
    rule: Option<Rule>,
    source_ports: Option<RangeInclusive<u16>>,
    is_ours: bool,
}

impl RawRule {
    fn decode(message: Message) -> Option<Self> {
        let Message::NewRule(message) = message else {
            return None;
        };

        let mut source_ports = None;
        for attribute in &message.attributes {
            if let RuleAttribute::SourcePortRange(ports) = attribute {
                source_ports = Some(ports.start..=ports.end);
            }
        }

        let ours = RuleAttribute::Protocol(Ownership::PROTOCOL.into());
        Some(Self {
            rule: decode::rule(&message),
            source_ports,
            is_ours: message.attributes.contains(&ours),
        })
    }
}

/// Less than for other lists, because routes are read often and we can do without most of them.
const MAX_ROUTES_LEN: usize = 256 << 10;
