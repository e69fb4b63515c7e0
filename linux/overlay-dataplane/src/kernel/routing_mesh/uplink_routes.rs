//! Finds the [uplinks](super::uplinks), and the routes that their replies need.
//!
//! The kernel cannot limit a lookup to the routes through one interface, so an uplink gets a table with copies of
//! its own. That also works if two uplinks share a subnet, or another interface has a route to the client.
//!
//! Not everything can be copied, though. A BGP router has a million routes, and a copy would lose the further next
//! hops and the encapsulation of a route. For such routes, replies consult the table that has them.

use std::collections::{BTreeMap, BTreeSet};

use overlay_linux::link::{Interface, IpVersion, NextHop, Route, RouteEntry, Rule};

use super::uplinks::{LOOKUP_PREFERENCE, uplink_mark};
use crate::model::underlay::Uplink;

/// The host's routes by the index of their interface, as far as they are worth copying.
#[derive(Debug, Default)]
pub(crate) struct RoutesByLink(BTreeMap<u32, LinkRoutes>);

#[derive(Debug, Default)]
struct LinkRoutes {
    defaults: Vec<Candidate>,
    /// `None` if the routes of a group are not copied.
    specific: BTreeMap<Group, Option<Vec<Candidate>>>,
}

/// Routes that are either all copied or all left in their table, because a copy would hide a more specific
/// route that has none. The subnets of an interface are a group of their own, so that they are nearly always copied.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Group {
    version: IpVersion,
    table: u32,
    has_router: bool,
}

/// A route, reduced to its first next hop on one interface.
#[derive(Debug)]
struct Candidate {
    route: Route,
    metric: u32,
    /// Whether that is all the route does on this interface.
    is_exact: bool,
    /// Whether the route uses no other interface.
    is_exclusive: bool,
}

impl RoutesByLink {
    pub(crate) fn add(&mut self, entry: RouteEntry<'_>) {
        // A route for one TOS value would stand in for the ordinary one to its destination.
        if entry.route.tos != 0 {
            return;
        }

        for next_hop in entry.next_hops {
            let routes = self.0.entry(next_hop.link).or_default();
            if entry.route.dest.prefix_len() == 0 {
                routes.defaults.push(Candidate::new(entry, next_hop));
                continue;
            }

            let group = Group::of(entry.route, next_hop);
            let copies = routes.specific.entry(group).or_insert(Some(Vec::new()));
            if let Some(candidates) = copies {
                let candidate = Candidate::new(entry, next_hop);
                if candidate.is_exact && candidates.len() < MAX_COPIES {
                    candidates.push(candidate);
                } else {
                    *copies = None;
                }
            }
        }
    }

    /// Whether replies use this route without a copy, so that nothing has to follow when it comes or goes.
    pub(crate) fn leaves_in_place(&self, entry: RouteEntry<'_>) -> bool {
        if entry.route.dest.prefix_len() == 0 {
            return false;
        }

        // A notification may only name a next-hop object. The rest of a large table is then our best guide.
        if entry.next_hops.is_empty() {
            let mut groups = self.0.values().flat_map(|routes| &routes.specific);
            return groups
                .any(|(group, copies)| group.table == entry.route.table && copies.is_none());
        }

        entry.next_hops.iter().all(|next_hop| {
            let group = Group::of(entry.route, next_hop);
            let routes = self.0.get(&next_hop.link);
            routes.is_some_and(|routes| matches!(routes.specific.get(&group), Some(None)))
        })
    }

    /// Whether a default route of the main table leads through this interface.
    pub(crate) fn has_main_default(&self, link: u32) -> bool {
        let defaults = self.0.get(&link).map(|routes| &routes.defaults);
        defaults
            .into_iter()
            .flatten()
            .any(|default| default.route.table == Route::MAIN)
    }

    /// The uplinks among the external `devices`, by name. Empty unless there are several.
    pub(crate) fn uplinks(
        &self,
        interfaces: &[Interface],
        devices: &BTreeSet<String>,
    ) -> BTreeMap<String, Uplink> {
        let mut uplinks = BTreeMap::new();
        for interface in interfaces {
            // Only an interface with a default route counts as an uplink.
            if devices.contains(interface.name.as_str())
                && let Some(routes) = self.0.get(&interface.index)
                && !routes.defaults.is_empty()
            {
                uplinks.insert(interface.name.to_string(), self.uplink(interface, routes));
            }
        }

        if uplinks.len() < 2 {
            uplinks.clear();
        }
        uplinks
    }

    fn uplink(&self, interface: &Interface, routes: &LinkRoutes) -> Uplink {
        // Derive the mark from the interface index, which is stable for as long as the device
        // exists, so that connections keep their uplink when the data plane restarts. The mark has
        // room for 24 bits of the index.
        let mark = uplink_mark(interface.index);
        let lookup =
            |version, table| Rule::new(version, LOOKUP_PREFERENCE, table).with_mark(mark, u32::MAX);

        let mut candidates: Vec<&Candidate> = routes.defaults.iter().collect();
        let mut lookups = BTreeSet::new();
        for (group, copies) in &routes.specific {
            match copies {
                Some(copies) => candidates.extend(copies),
                None => {
                    lookups.insert(lookup(group.version, group.table).without_default_route());
                }
            }
        }

        // Keep the best route to each destination.
        candidates.sort_by_key(|candidate| (candidate.route.dest, candidate.metric));
        candidates.dedup_by_key(|candidate| candidate.route.dest);

        // With a pair of routers, only the original default route still works when one of them fails.
        for candidate in candidates.iter().filter(|candidate| !candidate.is_exact) {
            if candidate.is_exclusive && self.is_best_default(interface.index, candidate) {
                let rule = lookup(version_of(&candidate.route), candidate.route.table);
                lookups.remove(&rule.clone().without_default_route());
                lookups.insert(rule);
            }
        }

        let copies = candidates.into_iter().map(|candidate| Route {
            table: mark,
            dev: Some(interface.name.clone()),
            ..candidate.route.clone()
        });
        Uplink {
            mark,
            routes: copies.collect(),
            lookups,
        }
    }

    /// Whether the default routes of other interfaces in the same table all have a worse metric.
    fn is_best_default(&self, link: u32, default: &Candidate) -> bool {
        self.0
            .iter()
            .filter(|(other, _)| **other != link)
            .flat_map(|(_, routes)| &routes.defaults)
            .filter(|other| other.route.table == default.route.table)
            .filter(|other| other.route.dest == default.route.dest)
            .all(|other| other.metric > default.metric)
    }
}

impl Group {
    fn of(route: &Route, next_hop: &NextHop) -> Self {
        Self {
            version: version_of(route),
            table: route.table,
            has_router: next_hop.via.is_some(),
        }
    }
}

impl Candidate {
    fn new(entry: RouteEntry<'_>, next_hop: &NextHop) -> Self {
        let on_same_link = entry
            .next_hops
            .iter()
            .filter(|other| other.link == next_hop.link)
            .count();

        Self {
            route: Route {
                via: next_hop.via,
                onlink: next_hop.onlink || next_hop.via.is_some_and(|via| via.is_ipv4()),
                src: None,
                ..entry.route.clone()
            },
            metric: entry.metric,
            is_exact: on_same_link == 1 && !next_hop.is_encapsulated,
            is_exclusive: on_same_link == entry.next_hops.len(),
        }
    }
}

fn version_of(route: &Route) -> IpVersion {
    IpVersion::of(route.dest.addr())
}

/// More routes of one group than anybody writes by hand.
const MAX_COPIES: usize = 64;

#[cfg(test)]
mod tests {
    use overlay_linux::link::LinkGroup;

    use super::*;
    use crate::model::link_names::name;

    /// With equal metrics, a lookup in the main table could send the reply through the other uplink.
    #[test]
    fn replies_use_the_original_default_route_only_if_no_other_uplink_is_as_good() {
        for (other_metric, is_used) in [(99, false), (100, false), (101, true)] {
            let mut routes = RoutesByLink::default();
            add_default(&mut routes, 2, &["192.0.2.1", "192.0.2.2"], 100);
            add_default(&mut routes, 3, &["198.51.100.1"], other_metric);

            let uplink = routes.uplink(&interface(2), &routes.0[&2]);
            assert_eq!(!uplink.lookups.is_empty(), is_used, "{other_metric}");
        }
    }

    fn add_default(routes: &mut RoutesByLink, link: u32, routers: &[&str], metric: u32) {
        let next_hops = routers.iter().map(|router| NextHop {
            link,
            via: router.parse().ok(),
            onlink: false,
            is_encapsulated: false,
        });
        routes.add(RouteEntry {
            route: &Route::on_link("0.0.0.0/0".parse().unwrap(), name("eth0")),
            metric,
            next_hops: &next_hops.collect::<Vec<_>>(),
        });
    }

    fn interface(index: u32) -> Interface {
        Interface {
            index,
            name: name("eth0"),
            group: LinkGroup::default(),
            kind: "device".to_owned(),
            mac: None,
            mtu: 1500,
            up: true,
            addresses: BTreeSet::new(),
            master: None,
            lower: None,
        }
    }
}
