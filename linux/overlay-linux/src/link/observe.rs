use std::collections::{BTreeMap, BTreeSet};

use overlay_core::MacAddr;

use super::decode::{RawFdb, RawLink, RawRoute};
use super::desired::{Desired, FdbEntry, NeighbourKey};
use super::device::{Link, LinkKind, Macvlan};
use super::error::LinkError;
use super::group::LinkGroup;
use super::handle::Netlink;
use super::handle::lists::{LinkTable, PolicyRules, RawRoutes};
use super::handle::other_namespaces::OtherNamespaces;
use super::name::LinkName;
use super::observed::{Observed, ObservedKind, ObservedLink};
use super::op::{Change, Op};
use super::ownership::Ownership;
use super::plan::are_as_desired;
use super::route::Route;
use super::sysctl;

impl Netlink {
    /// Reads the owned objects, and the other objects that `desired` contains. Links of other
    /// owners are read only if they are desired as [`LinkKind::Existing`].
    ///
    /// # Errors
    ///
    /// Fails if this namespace, or another one that contains a desired link, cannot be read.
    pub fn observe(&self, ownership: &Ownership, desired: &Desired) -> Result<Observed, LinkError> {
        Ok(self.observe_with_unrouted(ownership, desired)?.0)
    }

    /// Whether the desired links exist with their settings, their addresses and their other ends. This reads
    /// only those links and their namespaces, and ignores the rest of `desired`.
    ///
    /// A [watched](Self::watching_other_namespaces) namespace is read as of the last
    /// [refresh](Self::refresh_versions).
    ///
    /// # Errors
    ///
    /// See [`observe`](Self::observe).
    pub fn has_links(&self, ownership: &Ownership, desired: &Desired) -> Result<bool, LinkError> {
        let mut names = BTreeSet::new();
        for (name, link) in &desired.links {
            if let LinkKind::Macvlan(macvlan) = &link.kind {
                names.insert(&macvlan.lower);
            } else {
                names.insert(name);
            }
            names.extend(&link.master);
        }

        let mut table = LinkTable::default();
        for name in names {
            let mut one = match self.existing_link(name) {
                Err(LinkError::NoLink { .. }) => return Ok(false),
                link => self.table_of_link(link?)?,
            };
            table.links.append(&mut one.links);
            table.addresses.append(&mut one.addresses);
        }

        let mut others = OtherNamespaces::new(self);
        let links = Self::observe_links(&table, &mut others, ownership.group(), desired)?;
        let mut other_ends = desired.links.values().filter_map(Link::in_other_namespace);
        let are_routed = other_ends.all(|end| others.unrouted_addresses(end).next().is_none());
        Ok(are_routed && are_as_desired(ownership, &links, desired))
    }

    /// Also returns the steps that delete the desired addresses whose kernel routes are missing.
    pub(super) fn observe_with_unrouted(
        &self,
        ownership: &Ownership,
        desired: &Desired,
    ) -> Result<(Observed, Vec<Op>), LinkError> {
        self.close_others(desired);

        let table = self.link_table()?;
        let group = ownership.group();
        let mut others = OtherNamespaces::new(self);
        let links = Self::observe_links(&table, &mut others, group, desired)?;
        let orphan_macvlans = others.orphan_macvlans(&table, group, desired)?;
        let neighbours = self.observe_neighbours(&table, group, desired)?;

        let entries = self.forwarding_entries()?;
        let fdb = Self::observe_fdb(&table, &entries, group, desired);
        let sticky_macs = entries
            .iter()
            .filter(|entry| entry.is_sticky)
            .filter_map(|entry| Some((table.name(entry.index)?.clone(), entry.mac)))
            .filter(|(port, _)| links.contains_key(port))
            .collect();

        let tables = desired.routes.iter().map(|route| route.table);
        let own_tables = tables.filter(|table| ownership.owns_table(*table));
        let routes = self.routes_of_owner(own_tables.collect())?;
        let unrouted = Self::delete_unrouted(&table, &routes, &others, &links, desired);
        let routes = Self::observe_routes(&table, routes.unicast, ownership, desired);

        // The kernel's rule for the local table can be moved, see `Ownership::with_rules`.
        let PolicyRules {
            ours: mut rules,
            others,
            ..
        } = self.rules()?;
        rules.extend(others.into_iter().filter(|rule| rule.table == Route::LOCAL));
        rules.retain(|rule| ownership.owns_rule(rule.pref));
        rules.sort();

        let sysctls = sysctl::read(self.netns(), desired.sysctls.keys())
            .map_err(|error| LinkError::new("read /proc/sys", None, error))?;

        let observed = Observed {
            links,
            orphan_macvlans,
            neighbours,
            fdb,
            sticky_macs,
            routes,
            rules,
            sysctls,
        };
        Ok((observed, unrouted))
    }

    fn delete_unrouted(
        table: &LinkTable,
        routes: &RawRoutes,
        others: &OtherNamespaces<'_>,
        links: &BTreeMap<LinkName, ObservedLink>,
        desired: &Desired,
    ) -> Vec<Op> {
        let mut deletions = Vec::new();
        for (dev, address) in table.unrouted_addresses(routes) {
            if links.contains_key(&dev)
                && let Some(link) = desired.links.get(&dev)
                && link.kind != LinkKind::Existing
                && link.addresses.contains(&address)
            {
                deletions.push(Op::new(Change::DeleteAddress { dev, address }));
            }
        }

        for link in links.keys().filter_map(|name| desired.links.get(name)) {
            let (LinkKind::Veth(link) | LinkKind::Macvlan(Macvlan { link, .. })) = &link.kind
            else {
                continue;
            };
            deletions.extend(others.unrouted_addresses(link).map(|address| Op {
                netns: Some(link.netns.clone()),
                change: Change::DeleteAddress {
                    dev: link.name.clone(),
                    address,
                },
            }));
        }
        deletions
    }

    fn observe_links(
        table: &LinkTable,
        other_namespaces: &mut OtherNamespaces<'_>,
        group: LinkGroup,
        desired: &Desired,
    ) -> Result<BTreeMap<LinkName, ObservedLink>, LinkError> {
        let mut links = BTreeMap::new();

        for raw in table.links.values() {
            // A foreign link with a desired name is left out, too. The plan then tries to create
            // the desired link, which fails, and all steps that need it are skipped.
            let desired_kind = desired.links.get(&raw.name).map(|link| &link.kind);
            if raw.group != group && desired_kind != Some(&LinkKind::Existing) {
                continue;
            }

            let mut link = table.observed(raw);
            link.addresses
                .retain(|address| !table.autoconfigured.contains(&(raw.index, *address)));
            if let ObservedKind::Veth { other_end } = &mut link.kind
                && let Some(LinkKind::Veth(desired_end)) = desired_kind
            {
                *other_end = other_namespaces.veth_end(raw, desired_end)?;
            }
            links.insert(raw.name.clone(), link);
        }

        for (name, link) in &desired.links {
            if let LinkKind::Macvlan(macvlan) = &link.kind
                && !links.contains_key(name)
                && let Some(found) = other_namespaces.macvlan(table, group, &macvlan.link)?
            {
                links.insert(name.clone(), found);
            }
        }

        Ok(links)
    }

    fn observe_neighbours(
        &self,
        table: &LinkTable,
        group: LinkGroup,
        desired: &Desired,
    ) -> Result<BTreeMap<NeighbourKey, MacAddr>, LinkError> {
        let mut neighbours = BTreeMap::new();
        for neighbour in self.neighbours()? {
            let Some(link) = table.links.get(&neighbour.index) else {
                continue;
            };

            let key = NeighbourKey {
                dev: link.name.clone(),
                ip: neighbour.ip,
            };

            // On another owner's link, see only the entries that we want, so that the plan never
            // deletes the others.
            if link.group == group || desired.neighbours.contains_key(&key) {
                neighbours.insert(key, neighbour.mac);
            }
        }
        Ok(neighbours)
    }

    fn observe_fdb(
        table: &LinkTable,
        entries: &[RawFdb],
        group: LinkGroup,
        desired: &Desired,
    ) -> BTreeSet<FdbEntry> {
        let mut fdb = BTreeSet::new();
        for raw in entries {
            let Some(link) = table.links.get(&raw.index) else {
                continue;
            };
            let (ObservedKind::Vxlan(_), Some(dst)) = (&link.kind, raw.dst) else {
                continue;
            };

            let entry = FdbEntry {
                dev: link.name.clone(),
                mac: raw.mac,
                dst,
                vni: raw.vni,
            };
            if link.group == group || desired.fdb.contains(&entry) {
                fdb.insert(entry);
            }
        }
        fdb
    }

    fn observe_routes(
        table: &LinkTable,
        routes: Vec<RawRoute>,
        ownership: &Ownership,
        desired: &Desired,
    ) -> BTreeSet<Route> {
        let desired_dests: BTreeSet<_> = desired
            .routes
            .iter()
            .map(|route| (route.table, route.dest.trunc()))
            .collect();

        // In our own tables every route is ours. Elsewhere, the protocol number alone is not proof,
        // because all owners share it.
        table.owned_routes(routes, |raw, link| {
            let has_our_protocol = raw.protocol == Ownership::PROTOCOL;
            let is_desired = desired_dests.contains(&(raw.route.table, raw.route.dest));
            let is_over_owned_link =
                link.is_some_and(|link: &RawLink| link.group == ownership.group());

            ownership.owns_table(raw.route.table)
                || (has_our_protocol && (is_desired || is_over_owned_link))
        })
    }
}
