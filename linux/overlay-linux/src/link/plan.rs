use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::MacAddr;

use super::compare::{
    as_listed, can_become, deletion_may_hit, has_one_endpoint, is_link_local, is_only_local_rule,
    is_same_route, without_links,
};
use super::desired::{Desired, FdbEntry};
use super::device::{Link, LinkKind, Macvlan, NetnsLink};
use super::group::LinkGroup;
use super::ipv6;
use super::name::LinkName;
use super::observed::{Observed, ObservedKind, ObservedLink, ObservedNetnsLink};
use super::op::{Change, Op};
use super::ownership::Ownership;
use super::route::Route;
use super::settings::Settings;
use crate::netns::NetNs;

/// Computes the steps that turn the observed state into the desired one.
///
/// New objects are normally created before old ones are deleted. These are deleted first because
/// they would be in the way:
///
/// - links that cannot be modified in place, such as a VXLAN device whose VNI changes
/// - owned VXLAN devices whose VNI a new device needs
/// - orphan macvlans, which keep their lower device from joining a bridge and tie up a MAC address
///
/// A plan that deletes an address or a rule, or changes a MAC address, may need to be followed by a second one,
/// because the kernel can delete other objects too. [`reconcile`](super::Netlink::reconcile) takes care of that.
#[must_use]
pub fn plan(ownership: &Ownership, observed: &Observed, desired: &Desired) -> Vec<Op> {
    let mut plan = Plan::new(ownership);
    let deleted = plan.delete_conflicting_links(observed, desired);

    // Plan the rest against what those deletions leave behind, so that the entries and routes that
    // vanish with a link are added again.
    let observed = without_links(observed, &deleted);

    for (name, link) in &desired.links {
        plan.link(observed.links.get(name), name, link);
    }

    for name in observed.links.keys() {
        if !desired.links.contains_key(name) {
            plan.delete_link(Stage::DeleteLink, name);
        }
    }

    plan.finish(&observed, desired)
}

/// Computes the steps from one desired state to another. Returns `None` if a link present in both
/// differs in more than its veth peer's addresses.
pub(super) fn plan_update(ownership: &Ownership, from: &Desired, to: &Desired) -> Option<Vec<Op>> {
    let mut plan = Plan::new(ownership);

    for (name, link) in &to.links {
        match from.links.get(name) {
            None => plan.link(None, name, link),
            Some(present) if present == link => {}
            Some(present) => plan.addresses_of_other_end(present, link)?,
        }
    }

    for (name, link) in &from.links {
        if to.links.contains_key(name) {
            continue;
        }
        match &link.kind {
            LinkKind::Existing => return None,
            LinkKind::Macvlan(Macvlan { link, .. }) => plan.delete_macvlan(&link.netns, &link.name),
            LinkKind::Bridge | LinkKind::Vxlan(_) | LinkKind::Veth(_) => {
                plan.delete_link(Stage::DeleteLink, name);
            }
        }
    }

    // What the kernel would list after `from` was applied, without the routes that go with their links.
    let is_deleted = |dev: &LinkName| from.links.contains_key(dev) && !to.links.contains_key(dev);
    let present = Observed {
        neighbours: from.neighbours.clone(),
        fdb: from
            .fdb
            .iter()
            .map(|entry| as_listed(from, entry))
            .collect(),
        routes: from
            .routes
            .iter()
            .filter(|route| !route.dev.as_ref().is_some_and(is_deleted))
            .map(|route| Route {
                dest: route.dest.trunc(),
                ..route.clone()
            })
            .collect(),
        sticky_macs: from
            .links
            .iter()
            .filter_map(|(name, link)| Some((name.clone(), link.sticky_mac?)))
            .collect(),
        rules: from.rules.iter().cloned().collect(),
        sysctls: from.sysctls.clone(),
        ..Observed::default()
    };

    Some(plan.finish(&present, to))
}

/// Whether the desired links need no steps of their own. Routes and entries are not considered.
pub(super) fn are_as_desired(
    ownership: &Ownership,
    observed: &BTreeMap<LinkName, ObservedLink>,
    desired: &Desired,
) -> bool {
    let mut plan = Plan::new(ownership);
    for (name, link) in &desired.links {
        let present = observed
            .get(name)
            .filter(|present| can_become(present, link));
        plan.link(present, name, link);
    }
    plan.steps.is_empty()
}

/// The order of the steps.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Stage {
    DeleteConflicting,
    /// Bridges and VXLAN devices, which other links need.
    CreateBase,
    CreateWithIndex,
    CreateLink,
    Settings,
    /// After `Settings`: a device has IPv6 sysctls only while its MTU is large enough for IPv6.
    Sysctl,
    CreateMacvlan,
    /// After `Settings`: the MTU of a macvlan must not exceed that of its lower device.
    NetnsSettings,
    AddAddress,
    Up,
    DeleteAddress,
    Neighbour,
    Fdb,
    RouteOnLink,
    RouteVia,
    AddRule,
    DeleteRule,
    DeleteRoute,
    DeleteEntry,
    DeleteLink,
}

#[derive(Debug)]
struct Plan {
    /// The group of the owned links.
    group: LinkGroup,
    steps: Vec<(Stage, Op)>,
}

impl Plan {
    const fn new(ownership: &Ownership) -> Self {
        Self {
            group: ownership.group(),
            steps: Vec::new(),
        }
    }

    fn push(&mut self, stage: Stage, netns: Option<&Arc<NetNs>>, change: Change) {
        let op = Op {
            netns: netns.cloned(),
            change,
        };
        self.steps.push((stage, op));
    }

    /// Adds the steps for everything but links, and returns all steps in order.
    fn finish(mut self, observed: &Observed, desired: &Desired) -> Vec<Op> {
        self.bridges(observed, desired);
        self.neighbours(observed, desired);
        self.fdb(observed, desired);
        self.routes(None, &observed.routes, &desired.routes);
        self.rules(observed, desired);
        self.sysctls(observed, desired);

        // The sort is stable, so the steps of one stage keep their order.
        self.steps.sort_by_key(|(stage, _)| *stage);
        self.steps.into_iter().map(|(_, op)| op).collect()
    }

    fn delete_link(&mut self, stage: Stage, name: &LinkName) {
        let change = Change::DeleteLink {
            name: name.clone(),
            group: self.group,
        };
        self.push(stage, None, change);
    }

    fn delete_macvlan(&mut self, netns: &Arc<NetNs>, name: &LinkName) {
        let change = Change::DeleteLink {
            name: name.clone(),
            group: self.group.in_other_namespaces(),
        };
        self.push(Stage::DeleteConflicting, Some(netns), change);
    }

    /// Deletes the links that are in the way of other steps, and returns their names.
    fn delete_conflicting_links(
        &mut self,
        observed: &Observed,
        desired: &Desired,
    ) -> BTreeSet<LinkName> {
        let conflicting = conflicting_links(observed, desired);

        for macvlan in &observed.orphan_macvlans {
            let change = Change::DeleteOrphanMacvlan {
                macvlan: macvlan.clone(),
            };
            self.push(Stage::DeleteConflicting, None, change);
        }

        // Delete macvlans first, because deleting a lower device would take them with it.
        let mut others = Vec::new();
        for name in &conflicting {
            let kind = observed.links.get(name).map(|link| &link.kind);
            if let Some(ObservedKind::Macvlan { link, .. }) = kind {
                self.delete_macvlan(&link.netns, &link.name);
            } else {
                others.push(name);
            }
        }
        for name in others {
            self.delete_link(Stage::DeleteConflicting, name);
        }

        conflicting
    }

    fn link(&mut self, observed: Option<&ObservedLink>, name: &LinkName, desired: &Link) {
        let existing = desired.kind == LinkKind::Existing;
        if observed.is_none() && !existing {
            let stage = match desired.kind {
                LinkKind::Bridge | LinkKind::Vxlan(_) => Stage::CreateBase,
                LinkKind::Macvlan(_) => Stage::CreateMacvlan,
                LinkKind::Veth(NetnsLink { index: Some(_), .. }) => Stage::CreateWithIndex,
                LinkKind::Veth(_) | LinkKind::Existing => Stage::CreateLink,
            };
            let change = Change::CreateLink {
                name: name.clone(),
                link: desired.clone(),
                group: self.group,
            };
            self.push(stage, None, change);
        }

        // A macvlan has nothing to configure in this namespace.
        if let LinkKind::Macvlan(Macvlan { link, .. }) = &desired.kind {
            self.netns_link(netns_link(observed), link);
            return;
        }

        // A new link is created with its MAC address and MTU, so it needs no steps for those. If
        // the link belongs to another owner, its other addresses are not ours to delete.
        let after = Settings::desired(desired);
        let before = match observed {
            Some(observed) => Settings::observed(observed),
            None if existing => Settings::NONE,
            None => after.created(),
        };
        self.settings(None, name, &before, &after);
        if !existing {
            self.delete_addresses(None, name, before.addresses, after.addresses);
        }

        self.bridge_port(observed, name, desired);
        let options_differ =
            observed.is_some_and(|link| matches!(link.kind, ObservedKind::Bridge { plain: false }));
        if options_differ && desired.kind == LinkKind::Bridge {
            let change = Change::SetBridgeOptions { name: name.clone() };
            self.push(Stage::Settings, None, change);
        }

        if let LinkKind::Veth(other_end) = &desired.kind {
            // If our end already has its MTU, a smaller one at the other end was set from inside.
            let present = netns_link(observed);
            let own_mtu = present.map(|link| link.mtu).filter(|mtu| {
                other_end.may_lower_mtu && before.mtu == after.mtu && Some(*mtu) < other_end.mtu
            });
            let other_end = NetnsLink {
                mtu: own_mtu.or(other_end.mtu),
                ..other_end.clone()
            };
            self.netns_link(present, &other_end);
        }
    }

    /// Changes the addresses of the other end of a veth pair. `None` if more than those differs, or
    /// if routes or the link's use of IPv6 may depend on them.
    fn addresses_of_other_end(&mut self, from: &Link, to: &Link) -> Option<()> {
        let (LinkKind::Veth(before), LinkKind::Veth(after)) = (&from.kind, &to.kind) else {
            return None;
        };

        let mut changed = from.clone();
        changed.kind = LinkKind::Veth(NetnsLink {
            addresses: after.addresses.clone(),
            ..before.clone()
        });
        let switches_ipv6 = after.has_ipv6_on_demand
            && ipv6::has_address(&before.addresses) != ipv6::has_address(&after.addresses);
        if changed != *to || !after.routes.is_empty() || switches_ipv6 {
            return None;
        }

        let netns = Some(&after.netns);
        let present = Settings::desired_in_netns(before);
        self.settings(
            netns,
            &after.name,
            &present,
            &Settings::desired_in_netns(after),
        );
        self.delete_addresses(netns, &after.name, &before.addresses, &after.addresses);
        Some(())
    }

    fn bridge_port(&mut self, observed: Option<&ObservedLink>, name: &LinkName, desired: &Link) {
        let changes_master =
            observed.and_then(|link| link.master.as_ref()) != desired.master.as_ref();

        // A link of another owner is never taken out of its bridge.
        let keeps_master = desired.kind == LinkKind::Existing && desired.master.is_none();
        if changes_master && !keeps_master {
            let change = Change::SetMaster {
                name: name.clone(),
                master: desired.master.clone(),
            };
            self.push(Stage::Settings, None, change);
        }

        // Joining a bridge resets the port to not isolated.
        let isolated = !changes_master && observed.is_some_and(|link| link.isolated);
        if isolated != desired.isolated && desired.master.is_some() {
            let change = Change::SetIsolated {
                name: name.clone(),
                isolated: desired.isolated,
            };
            self.push(Stage::Settings, None, change);
        }
    }

    fn netns_link(&mut self, observed: Option<&ObservedNetnsLink>, desired: &NetnsLink) {
        let netns = Some(&desired.netns);
        let name = &desired.name;

        let after = Settings {
            addresses: &ipv6::usable_addresses(observed, desired),
            ..Settings::desired_in_netns(desired)
        };
        let before = observed.map_or_else(|| after.created(), Settings::observed_in_netns);
        self.settings(netns, name, &before, &after);
        if let Some(is_on) = ipv6::switch(observed, desired) {
            let name = name.clone();
            self.push(Stage::NetnsSettings, netns, Change::SetIpv6 { name, is_on });
        }
        self.delete_addresses(netns, name, before.addresses, after.addresses);

        let routes = desired.routes.iter().map(|route| Route {
            dev: Some(name.clone()),
            ..route.clone()
        });
        let no_routes = BTreeSet::new();
        self.routes(
            netns,
            observed.map_or(&no_routes, |link| &link.routes),
            &routes.collect(),
        );
    }

    fn settings(
        &mut self,
        netns: Option<&Arc<NetNs>>,
        name: &LinkName,
        before: &Settings<'_>,
        after: &Settings<'_>,
    ) {
        let stage = if netns.is_none() {
            Stage::Settings
        } else {
            Stage::NetnsSettings
        };

        if let Some(mac) = after.mac
            && before.mac != after.mac
        {
            let name = name.clone();
            self.push(stage, netns, Change::SetMac { name, mac });
        }
        if let Some(mtu) = after.mtu
            && before.mtu != after.mtu
        {
            let name = name.clone();
            self.push(stage, netns, Change::SetMtu { name, mtu });
        }
        if let Some(size) = after.gso_max_size
            && before.gso_max_size != after.gso_max_size
        {
            let name = name.clone();
            self.push(stage, netns, Change::SetGsoMaxSize { name, size });
        }

        if before.up != after.up {
            let change = Change::SetUp {
                name: name.clone(),
                up: after.up,
            };
            self.push(Stage::Up, netns, change);
        }

        for address in after.addresses.difference(before.addresses) {
            let change = Change::AddAddress {
                dev: name.clone(),
                address: *address,
            };
            self.push(Stage::AddAddress, netns, change);
        }
    }

    fn delete_addresses(
        &mut self,
        netns: Option<&Arc<NetNs>>,
        name: &LinkName,
        before: &BTreeSet<IpNet>,
        after: &BTreeSet<IpNet>,
    ) {
        // The kernel assigns IPv6 link-local addresses itself, so they are never surplus.
        let deleted: Vec<IpNet> = before
            .difference(after)
            .filter(|address| !is_link_local(address))
            .copied()
            .collect();

        for address in &deleted {
            let change = Change::DeleteAddress {
                dev: name.clone(),
                address: *address,
            };
            self.push(Stage::DeleteAddress, netns, change);
        }

        // Deleting a subnet's primary address also deletes its secondaries, so add those back.
        for address in after {
            let network = address.trunc();
            if deleted.iter().any(|deleted| deleted.trunc() == network) {
                let change = Change::AddAddress {
                    dev: name.clone(),
                    address: *address,
                };
                self.push(Stage::DeleteAddress, netns, change);
            }
        }
    }

    /// Adds the steps that concern a bridge once its ports have joined it.
    fn bridges(&mut self, observed: &Observed, desired: &Desired) {
        let mut joining = BTreeSet::new();
        for (_, op) in &self.steps {
            if let Change::SetMaster { name, .. } = &op.change {
                joining.insert(name.clone());
            }
        }

        for (name, port) in &desired.links {
            let Some(bridge) = &port.master else {
                continue;
            };
            let is_joining = joining.contains(name);

            // A bridge adopts the smallest MTU of its ports until its own has been changed explicitly.
            if is_joining
                && let Some(mtu) = desired.links.get(bridge).and_then(|bridge| bridge.mtu)
                && port.mtu.is_some_and(|port_mtu| port_mtu != mtu)
            {
                let name = bridge.clone();
                self.push(Stage::Settings, None, Change::SetMtu { name, mtu });
            }

            if let Some(mac) = port.sticky_mac
                && (is_joining || !observed.sticky_macs.contains(&(name.clone(), mac)))
            {
                let name = name.clone();
                self.push(Stage::Fdb, None, Change::SetStickyMac { name, mac });
            }
        }
    }

    fn neighbours(&mut self, observed: &Observed, desired: &Desired) {
        for (key, mac) in &desired.neighbours {
            if observed.neighbours.get(key) != Some(mac) {
                let change = Change::SetNeighbour {
                    key: key.clone(),
                    mac: *mac,
                };
                self.push(Stage::Neighbour, None, change);
            }
        }

        for key in observed.neighbours.keys() {
            // The entries of a deleted link are deleted with it.
            if !desired.neighbours.contains_key(key) && desired.links.contains_key(&key.dev) {
                let change = Change::DeleteNeighbour { key: key.clone() };
                self.push(Stage::DeleteEntry, None, change);
            }
        }
    }

    fn fdb(&mut self, observed: &Observed, desired: &Desired) {
        let after: BTreeSet<FdbEntry> = desired
            .fdb
            .iter()
            .map(|entry| as_listed(desired, entry))
            .collect();
        let new: Vec<&FdbEntry> = after.difference(&observed.fdb).collect();

        // A new unicast entry replaces the old one for its MAC address, which then needs no deletion.
        let replaced: BTreeSet<(&LinkName, MacAddr)> = new
            .iter()
            .filter(|entry| has_one_endpoint(entry.mac))
            .map(|entry| (&entry.dev, entry.mac))
            .collect();

        for entry in observed.fdb.difference(&after) {
            let is_replaced = replaced.contains(&(&entry.dev, entry.mac));
            let link_stays = desired.links.contains_key(&entry.dev);
            if link_stays && !is_replaced {
                let entry = entry.clone();
                self.push(Stage::DeleteEntry, None, Change::DeleteFdb { entry });
            }
        }

        for entry in new {
            let entry = entry.clone();
            self.push(Stage::Fdb, None, Change::SetFdb { entry });
        }
    }

    fn routes(
        &mut self,
        netns: Option<&Arc<NetNs>>,
        before: &BTreeSet<Route>,
        after: &BTreeSet<Route>,
    ) {
        let mut observed: BTreeMap<(u32, IpNet), Vec<&Route>> = BTreeMap::new();
        for route in before {
            observed
                .entry((route.table, route.dest))
                .or_default()
                .push(route);
        }

        // Each desired route takes its destination out of `observed`. Whatever is left at the end
        // leads to a destination that is no longer wanted.
        let mut surplus = Vec::new();
        for route in after {
            let same_dest = observed
                .remove(&(route.table, route.dest.trunc()))
                .unwrap_or_default();

            let (equal, different): (Vec<&Route>, Vec<&Route>) = same_dest
                .into_iter()
                .partition(|observed| is_same_route(observed, route));
            if let Some(&present) = equal.first() {
                if different
                    .iter()
                    .any(|other| deletion_may_hit(other, present))
                {
                    self.replace_routes(netns, equal.into_iter().chain(different), route);
                } else {
                    surplus.extend(different);
                }
                continue;
            }

            // This replaces a route to the same destination. Routes on a link come first, because
            // the next hops of other routes must be reachable.
            let stage = if route.via.is_none() {
                Stage::RouteOnLink
            } else {
                Stage::RouteVia
            };
            let route = route.clone();
            self.push(stage, netns, Change::SetRoute { route });
        }

        for route in surplus.into_iter().chain(observed.into_values().flatten()) {
            let route = route.clone();
            self.push(Stage::DeleteRoute, netns, Change::DeleteRoute { route });
        }
    }

    /// Deletes all routes to a destination and adds the desired one again, for routes that the kernel cannot
    /// tell apart in a deletion.
    fn replace_routes<'a>(
        &mut self,
        netns: Option<&Arc<NetNs>>,
        present: impl Iterator<Item = &'a Route>,
        desired: &Route,
    ) {
        for route in present.cloned() {
            self.push(Stage::DeleteRoute, netns, Change::DeleteRoute { route });
        }
        let route = desired.clone();
        self.push(Stage::DeleteRoute, netns, Change::SetRoute { route });
    }

    fn rules(&mut self, observed: &Observed, desired: &Desired) {
        let mut found = BTreeSet::new();
        for rule in &observed.rules {
            let is_duplicate = !found.insert(rule);
            let is_needed = desired.rules.contains(rule) || is_only_local_rule(rule, desired);
            if is_duplicate || !is_needed {
                let rule = rule.clone();
                self.push(Stage::DeleteRule, None, Change::DeleteRule { rule });
            }
        }

        for rule in desired.rules.iter().filter(|rule| !found.contains(rule)) {
            self.push(Stage::AddRule, None, Change::AddRule { rule: rule.clone() });
        }
    }

    fn sysctls(&mut self, observed: &Observed, desired: &Desired) {
        // Writing an `all` setting can affect individual interfaces, so configure those first.
        let (all, single): (Vec<_>, Vec<_>) = desired
            .sysctls
            .iter()
            .partition(|(name, _)| name.split(['/', '.']).any(|part| part == "all"));

        for (name, value) in single.into_iter().chain(all) {
            if observed.sysctls.get(name) != Some(value) {
                let change = Change::SetSysctl {
                    name: name.clone(),
                    value: value.clone(),
                };
                self.push(Stage::Sysctl, None, change);
            }
        }
    }
}

/// The links that must be deleted before the desired ones can be created.
fn conflicting_links(observed: &Observed, desired: &Desired) -> BTreeSet<LinkName> {
    let mut conflicting = BTreeSet::new();
    let mut new_tunnels = BTreeSet::new();

    for (name, link) in &desired.links {
        match observed.links.get(name) {
            Some(present) if can_become(present, link) => continue,
            Some(_) => {
                conflicting.insert(name.clone());
            }
            None => {}
        }
        if let LinkKind::Vxlan(vxlan) = &link.kind {
            new_tunnels.insert((vxlan.vni, vxlan.port));
        }
    }

    // The kernel allows only one VXLAN device for each VNI and port.
    for (name, link) in &observed.links {
        if let ObservedKind::Vxlan(vxlan) = &link.kind
            && let Some(vni) = vxlan.vni
            && new_tunnels.contains(&(vni, vxlan.port))
            && !desired.links.contains_key(name)
        {
            conflicting.insert(name.clone());
        }
    }

    conflicting
}

/// The other end of a veth pair, or the macvlan itself.
fn netns_link(link: Option<&ObservedLink>) -> Option<&ObservedNetnsLink> {
    match &link?.kind {
        ObservedKind::Veth { other_end } => other_end.as_ref(),
        ObservedKind::Macvlan { link, .. } => Some(link),
        ObservedKind::Bridge { .. } | ObservedKind::Vxlan(_) | ObservedKind::Other(_) => None,
    }
}
