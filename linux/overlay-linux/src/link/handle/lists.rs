//! Dumps the kernel's links, addresses, routes, rules and neighbours.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::route::{RouteMessage, RouteProtocol};
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use nix::errno::Errno;

use super::Netlink;
use crate::link::decode::{self, RawFdb, RawLink, RawNeighbour, RawRoute};
use crate::link::encode::{self, address_family};
use crate::link::error::LinkError;
use crate::link::name::LinkName;
use crate::link::observed::ObservedLink;
use crate::link::ownership::Ownership;
use crate::link::route::{IpVersion, Route, Rule};
use crate::netlink::RequestError;

/// The links of a namespace by index, with their addresses.
#[derive(Debug, Default)]
pub(in crate::link) struct LinkTable {
    pub(in crate::link) links: BTreeMap<u32, RawLink>,
    pub(in crate::link) addresses: BTreeMap<u32, BTreeSet<IpNet>>,
    /// The addresses that have our protocol number, with the indexes of their links.
    pub(in crate::link) own_addresses: BTreeSet<(u32, IpNet)>,
    /// The IPv6 addresses that the kernel has not finished setting up.
    tentative: BTreeSet<(u32, IpNet)>,
}

/// The routes of both IP versions in all tables.
#[derive(Debug, Default)]
pub(in crate::link) struct RawRoutes {
    pub(in crate::link) unicast: Vec<RawRoute>,
    /// The links and destinations of the routes that the kernel adds along with an address.
    receiving: BTreeSet<(u32, IpAddr)>,
}

impl LinkTable {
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
            .filter(|raw| raw.protocol != RouteProtocol::Kernel)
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
        let mut table = LinkTable::default();
        let links = self.list(&Message::GetLink(encode::all_links()), |message| {
            if let Message::NewLink(message) = message {
                decode::link(&message)
            } else {
                None
            }
        });
        for link in links.map_err(|error| LinkError::new("list links", None, error))? {
            table.links.insert(link.index, link);
        }

        for message in self.list_of("addresses", &Message::GetAddress(AddressMessage::default()))? {
            if let Message::NewAddress(message) = message
                && let Some((index, address)) = decode::address(&message)
            {
                table.addresses.entry(index).or_default().insert(address);
                if message.header.flags.contains(AddressHeaderFlags::Tentative) {
                    table.tentative.insert((index, address));
                }

                let ours = AddressAttribute::Protocol(Ownership::PROTOCOL.into());
                if message.attributes.contains(&ours) {
                    table.own_addresses.insert((index, address));
                }
            }
        }

        Ok(table)
    }

    pub(in crate::link) fn raw_routes(&self) -> Result<RawRoutes, LinkError> {
        let mut routes = RawRoutes::default();
        for ip_version in [IpVersion::V4, IpVersion::V6] {
            let mut request = RouteMessage::default();
            request.header.address_family = address_family(ip_version);
            for message in self.list_of("routes", &Message::GetRoute(request))? {
                if let Message::NewRoute(message) = message {
                    routes.unicast.extend(decode::route(&message));
                    routes.receiving.extend(decode::receiving_route(&message));
                }
            }
        }
        Ok(routes)
    }

    /// The policy rules of both IP versions.
    pub(in crate::link) fn rules(&self) -> Result<PolicyRules, LinkError> {
        let mut rules = PolicyRules::default();
        for ip_version in [IpVersion::V4, IpVersion::V6] {
            let mut request = RuleMessage::default();
            request.header.family = address_family(ip_version);
            for message in self.list_of("policy rules", &Message::GetRule(request))? {
                let Message::NewRule(message) = message else {
                    continue;
                };

                for attribute in &message.attributes {
                    if let RuleAttribute::SourcePortRange(ports) = attribute {
                        rules.source_ports.push(ports.start..=ports.end);
                    }
                }

                let protocol = RuleAttribute::Protocol(Ownership::PROTOCOL.into());
                if message.attributes.contains(&protocol) {
                    rules.ours.extend(decode::rule(&message));
                } else {
                    rules.others.extend(decode::rule(&message));
                }
            }
        }
        Ok(rules)
    }

    /// The permanent neighbours.
    pub(in crate::link) fn neighbours(&self) -> Result<Vec<RawNeighbour>, LinkError> {
        let list = self.list_of(
            "neighbours",
            &Message::GetNeighbour(NeighbourMessage::default()),
        )?;
        let neighbours = list.into_iter().filter_map(|message| {
            if let Message::NewNeighbour(message) = message {
                decode::neighbour(&message)
            } else {
                None
            }
        });
        Ok(neighbours.collect())
    }

    /// The FDB entries of VXLAN devices.
    pub(in crate::link) fn forwarding_entries(&self) -> Result<Vec<RawFdb>, LinkError> {
        let mut request = NeighbourMessage::default();
        request.header.family = AddressFamily::Bridge;
        let list = self.list_of("FDB entries", &Message::GetNeighbour(request))?;
        let entries = list.into_iter().filter_map(|message| {
            if let Message::NewNeighbour(message) = message {
                decode::fdb(&message)
            } else {
                None
            }
        });
        Ok(entries.collect())
    }

    /// Runs a dump, treating a protocol family that the kernel lacks as empty.
    pub(in crate::link) fn list_of(
        &self,
        objects: &str,
        request: &Message,
    ) -> Result<Vec<Message>, LinkError> {
        match self.list(request, Some) {
            Err(RequestError::Rejected {
                errno: Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT,
                ..
            }) => Ok(Vec::new()),
            list => list.map_err(|error| LinkError::new(format!("list {objects}"), None, error)),
        }
    }
}
