use std::collections::BTreeSet;

use super::decode::{self, RawLink, RawRoute};
use super::error::LinkError;
use super::handle::Netlink;
use super::handle::lists::{LinkTable, RouteFilter, route_dump};
use super::interface::Interface;
use super::name::LinkName;
use super::ownership::Ownership;
use super::route::{IpVersion, Route, RouteEntry, Rule};

/// The result of [`Netlink::routes_including`].
#[derive(Clone, Debug)]
pub struct RouteList {
    /// Ordered by destination and metric. A multipath route appears once for each of its interfaces.
    pub routes: Vec<Route>,
    /// Whether these are all of the namespace's routes.
    pub is_complete: bool,
}

impl Netlink {
    /// All interfaces, ordered by index.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn interfaces(&self) -> Result<Vec<Interface>, LinkError> {
        let table = self.link_table()?;
        let interfaces = table.links.values().map(|raw| interface(&table, raw));
        Ok(interfaces.collect())
    }

    /// Looks up an interface by name, however many others there are.
    ///
    /// # Errors
    ///
    /// Fails if a netlink request does.
    pub fn interface(&self, name: &str) -> Result<Option<Interface>, LinkError> {
        let Ok(name) = LinkName::new(name) else {
            return Ok(None);
        };
        let raw = match self.existing_link(&name) {
            Err(LinkError::NoLink { .. }) => return Ok(None),
            raw => raw?,
        };

        let mut table = self.table_of_link(raw.clone())?;
        for index in raw.master.into_iter().chain(lower_index(&raw)) {
            table
                .links
                .extend(self.link_by_index(index)?.map(|link| (index, link)));
        }
        Ok(Some(interface(&table, &raw)))
    }

    /// Shows each unicast and local route of all tables to `each`, which must not use this handle. Use this in
    /// a host's namespace, where a list of them could take hundreds of megabytes.
    ///
    /// # Errors
    ///
    /// Fails if a netlink dump does.
    pub fn for_each_route(&self, mut each: impl FnMut(RouteEntry<'_>)) -> Result<(), LinkError> {
        let objects = self.next_hop_objects()?;
        for ip_version in [IpVersion::V4, IpVersion::V6] {
            self.list_all(&route_dump(ip_version, RouteFilter::All), |body| {
                if let Some(mut raw) = decode::route(body)?.filter(RawRoute::is_unicast) {
                    objects.resolve(&mut raw);
                    each(raw.entry());
                }
                Ok(None::<()>)
            })?;
        }
        Ok(())
    }

    /// The unicast routes of the main table, ordered by destination and metric.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn routes(&self) -> Result<Vec<Route>, LinkError> {
        let mut routes = self.routes_of_all_tables()?;
        routes.retain(|route| route.table == Route::MAIN);
        Ok(routes)
    }

    /// The policy rules that select a table, without those of an [`Ownership`].
    /// Selectors that [`Rule`] does not have are left out.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn rules_of_others(&self) -> Result<Vec<Rule>, LinkError> {
        Ok(self.rules()?.others)
    }

    /// Whether there is a policy rule that belongs to this owner.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn has_rules(&self, ownership: &Ownership) -> Result<bool, LinkError> {
        let rules = self.rules()?.ours;
        Ok(rules.iter().any(|rule| ownership.owns_rule(rule.pref)))
    }

    /// The unicast and local routes of all tables, ordered by destination and metric.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn routes_of_all_tables(&self) -> Result<Vec<Route>, LinkError> {
        Ok(self.routes_including(&BTreeSet::new())?.routes)
    }

    /// Like [`routes_of_all_tables`](Self::routes_of_all_tables). If [another namespace](Self::open_in) has too
    /// many, as a BGP router does, both return the first ones and the route to [anywhere](super::RouteQuery::to_anywhere). This also
    /// returns those of `tables`.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn routes_including(&self, tables: &BTreeSet<u32>) -> Result<RouteList, LinkError> {
        let table = self.links_without_addresses()?;
        let listed = self.raw_routes(tables)?;

        let is_complete = listed.incomplete.is_empty();
        let mut routes = listed.unicast;
        for version in listed.incomplete {
            if let Some(default) = self.default_route(version)?
                && routes.iter().all(|raw| raw.route != default.route)
            {
                routes.push(default);
            }
        }

        if routes.iter().any(|raw| raw.next_hops.is_empty()) {
            let objects = self.next_hop_objects()?;
            for raw in &mut routes {
                objects.resolve(raw);
            }
        }

        routes.sort_by_key(|raw| (raw.route.dest, raw.metric));
        Ok(RouteList {
            routes: routes
                .into_iter()
                .flat_map(|raw| by_interface(&table, raw))
                .collect(),
            is_complete,
        })
    }
}

/// A route for each of the interfaces that this one leads through.
fn by_interface(table: &LinkTable, mut raw: RawRoute) -> Vec<Route> {
    if raw.next_hops.is_empty() {
        return vec![raw.route];
    }

    let mut links = BTreeSet::new();
    raw.next_hops.retain(|next_hop| links.insert(next_hop.link));
    let routes = raw.next_hops.iter().map(|next_hop| Route {
        via: next_hop.via,
        onlink: next_hop.onlink,
        dev: table.name(next_hop.link).cloned(),
        ..raw.route.clone()
    });
    routes.collect()
}

fn interface(table: &LinkTable, raw: &RawLink) -> Interface {
    Interface {
        index: raw.index,
        name: raw.name.clone(),
        group: raw.group,
        kind: raw.kind_name.clone(),
        mac: raw.mac,
        mtu: raw.mtu,
        up: raw.up,
        addresses: table.addresses.get(&raw.index).cloned().unwrap_or_default(),
        master: raw.master.and_then(|index| table.name(index)).cloned(),
        lower: lower_index(raw)
            .and_then(|index| table.name(index))
            .cloned(),
    }
}

/// The lower device of a macvlan, if it is in the same namespace.
fn lower_index(raw: &RawLink) -> Option<u32> {
    raw.other_end
        .filter(|_| raw.kind_name == "macvlan" && raw.other_nsid.is_none())
}
