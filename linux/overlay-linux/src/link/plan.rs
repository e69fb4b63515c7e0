use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::MacAddr;

use super::compare::{
    as_listed, can_become, has_one_endpoint, is_link_local, is_only_local_rule, is_same_route,
    without_links,
};
use super::desired::{Desired, FdbEntry};
use super::device::{Link, LinkKind, Macvlan, NetnsLink};
use super::name::LinkName;
use super::observed::{Observed, ObservedKind, ObservedLink, ObservedNetnsLink};
use super::op::{Change, Op};
use super::ownership::{LinkGroup, Ownership};
use super::route::Route;
use crate::netns::NetNs;

/// The steps from the observed to the desired state; none if they are equal.
///
/// New objects are created before old ones are deleted, with two exceptions. Links that cannot be
/// changed as desired (such as a VXLAN device with another VNI), and owned devices with a VNI that
/// a new device needs, are deleted first. So are orphan macvlans: their lower device cannot become
/// a bridge port, and has each MAC address only once.
///
/// After an address was deleted a second plan may be necessary, because the kernel may delete other
/// addresses with it.
#[must_use]
pub fn plan(ownership: &Ownership, observed: &Observed, desired: &Desired) -> Vec<Op> {
    let mut plan = Plan::new(ownership);
    let deleted = plan.delete_conflicting_links(observed, desired);
    let observed = without_links(observed, &deleted);
    for (name, link) in &desired.links {
        plan.link(observed.links.get(name), name, link);
    }
    for name in observed
        .links
        .keys()
        .filter(|name| !desired.links.contains_key(*name))
    {
        plan.delete_link(Stage::DeleteLink, name);
    }
    plan.finish(&observed, desired)
}

/// The steps from a state that was applied to another one; `None` if a link that both contain
/// differs.
pub(super) fn plan_update(ownership: &Ownership, from: &Desired, to: &Desired) -> Option<Vec<Op>> {
    let mut plan = Plan::new(ownership);
    for (name, link) in &to.links {
        match from.links.get(name) {
            None => plan.link(None, name, link),
            Some(present) if present == link => {}
            Some(_) => return None,
        }
    }
    for (name, link) in from
        .links
        .iter()
        .filter(|(name, _)| !to.links.contains_key(*name))
    {
        match &link.kind {
            LinkKind::Existing => return None,
            LinkKind::Macvlan(Macvlan { link, .. }) => plan.delete_macvlan(&link.netns, &link.name),
            LinkKind::Bridge | LinkKind::Vxlan(_) | LinkKind::Veth(_) => {
                plan.delete_link(Stage::DeleteLink, name);
            }
        }
    }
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
            .map(|route| Route {
                dest: route.dest.trunc(),
                ..route.clone()
            })
            .collect(),
        rules: from.rules.iter().cloned().collect(),
        sysctls: from.sysctls.clone(),
        ..Observed::default()
    };
    Some(plan.finish(&present, to))
}

/// The order of the steps.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Stage {
    DeleteConflicting,
    CreateBridge,
    CreateLink,
    Sysctl,
    Settings,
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

/// The settings that links of this and of other namespaces have in common.
struct Settings<'a> {
    mac: Option<MacAddr>,
    mtu: Option<u32>,
    gso_max_size: Option<u32>,
    addresses: &'a BTreeSet<IpNet>,
    up: bool,
}

impl<'a> Settings<'a> {
    fn desired(link: &'a Link) -> Self {
        let Link {
            mac,
            mtu,
            gso_max_size,
            ref addresses,
            up,
            ..
        } = *link;
        Self {
            mac,
            mtu,
            gso_max_size,
            addresses,
            up,
        }
    }

    fn desired_in_netns(link: &'a NetnsLink) -> Self {
        let NetnsLink {
            mac,
            mtu,
            gso_max_size,
            ref addresses,
            ..
        } = *link;
        Self {
            mac,
            mtu,
            gso_max_size,
            addresses,
            up: true,
        }
    }

    fn observed(link: &'a ObservedLink) -> Self {
        let ObservedLink {
            mac,
            mtu,
            gso_max_size,
            ref addresses,
            up,
            ..
        } = *link;
        Self {
            mac,
            mtu: Some(mtu),
            gso_max_size: Some(gso_max_size),
            addresses,
            up,
        }
    }

    fn observed_in_netns(link: &'a ObservedNetnsLink) -> Self {
        let ObservedNetnsLink {
            mac,
            mtu,
            gso_max_size,
            ref addresses,
            up,
            ..
        } = *link;
        Self {
            mac,
            mtu: Some(mtu),
            gso_max_size: Some(gso_max_size),
            addresses,
            up,
        }
    }

    /// The settings of a link that was just created for these desired ones.
    const fn created(&self) -> Settings<'static> {
        Settings {
            mac: self.mac,
            mtu: self.mtu,
            gso_max_size: self.gso_max_size,
            ..Self::NONE
        }
    }

    const NONE: Settings<'static> = Settings {
        mac: None,
        mtu: None,
        gso_max_size: None,
        addresses: &BTreeSet::new(),
        up: false,
    };
}

impl Plan {
    const fn new(ownership: &Ownership) -> Self {
        Self {
            group: ownership.group(),
            steps: Vec::new(),
        }
    }

    fn push(&mut self, stage: Stage, netns: Option<&Arc<NetNs>>, change: Change) {
        self.steps.push((
            stage,
            Op {
                netns: netns.cloned(),
                change,
            },
        ));
    }

    /// Adds the steps for everything but links, and returns all steps in order.
    fn finish(mut self, observed: &Observed, desired: &Desired) -> Vec<Op> {
        self.neighbours(observed, desired);
        self.fdb(observed, desired);
        self.routes(None, &observed.routes, &desired.routes);
        self.rules(observed, desired);
        self.sysctls(observed, desired);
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

    /// Deletes what prevents other steps. Returns the names of the deleted links.
    fn delete_conflicting_links(
        &mut self,
        observed: &Observed,
        desired: &Desired,
    ) -> BTreeSet<LinkName> {
        let mut deleted: BTreeSet<LinkName> = observed
            .links
            .iter()
            .filter(|(name, link)| {
                desired
                    .links
                    .get(*name)
                    .is_some_and(|desired| !can_become(link, desired))
            })
            .map(|(name, _)| name.clone())
            .collect();
        let new_tunnels: BTreeSet<_> = desired
            .links
            .iter()
            .filter(|(name, _)| !observed.links.contains_key(*name) || deleted.contains(*name))
            .filter_map(|(_, link)| {
                if let LinkKind::Vxlan(vxlan) = &link.kind {
                    Some((vxlan.vni, vxlan.port))
                } else {
                    None
                }
            })
            .collect();
        for (name, link) in &observed.links {
            if let ObservedKind::Vxlan(vxlan) = &link.kind
                && vxlan
                    .vni
                    .is_some_and(|vni| new_tunnels.contains(&(vni, vxlan.port)))
                && !desired.links.contains_key(name)
            {
                deleted.insert(name.clone());
            }
        }
        for macvlan in &observed.orphan_macvlans {
            let change = Change::DeleteOrphanMacvlan {
                macvlan: macvlan.clone(),
            };
            self.push(Stage::DeleteConflicting, None, change);
        }
        // Macvlans before their lower devices: those would delete them, too.
        let (macvlans, others): (Vec<_>, Vec<_>) = deleted.iter().partition(|name| {
            observed
                .links
                .get(*name)
                .is_some_and(|link| matches!(link.kind, ObservedKind::Macvlan { .. }))
        });
        for macvlan in macvlans
            .into_iter()
            .filter_map(|name| netns_link(observed.links.get(name)))
        {
            self.delete_macvlan(&macvlan.netns, &macvlan.name);
        }
        for name in others {
            self.delete_link(Stage::DeleteConflicting, name);
        }
        deleted
    }

    fn link(&mut self, observed: Option<&ObservedLink>, name: &LinkName, desired: &Link) {
        let existing = desired.kind == LinkKind::Existing;
        if observed.is_none() && !existing {
            let stage = match desired.kind {
                LinkKind::Bridge => Stage::CreateBridge,
                LinkKind::Macvlan(_) => Stage::CreateMacvlan,
                LinkKind::Vxlan(_) | LinkKind::Veth(_) | LinkKind::Existing => Stage::CreateLink,
            };
            self.push(
                stage,
                None,
                Change::CreateLink {
                    name: name.clone(),
                    link: desired.clone(),
                    group: self.group,
                },
            );
        }
        if let LinkKind::Macvlan(Macvlan { link, .. }) = &desired.kind {
            self.netns_link(netns_link(observed), link);
            return;
        }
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
            self.push(
                Stage::Settings,
                None,
                Change::SetBridgeOptions { name: name.clone() },
            );
        }
        if let LinkKind::Veth(other_end) = &desired.kind {
            self.netns_link(netns_link(observed), other_end);
        }
    }

    fn bridge_port(&mut self, observed: Option<&ObservedLink>, name: &LinkName, desired: &Link) {
        let changes_master =
            observed.and_then(|link| link.master.as_ref()) != desired.master.as_ref();
        if changes_master && !(desired.kind == LinkKind::Existing && desired.master.is_none()) {
            let change = Change::SetMaster {
                name: name.clone(),
                master: desired.master.clone(),
            };
            self.push(Stage::Settings, None, change);
        }
        // A new port is not isolated.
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
        let (netns, name) = (Some(&desired.netns), &desired.name);
        let after = Settings::desired_in_netns(desired);
        let before = observed.map_or_else(|| after.created(), Settings::observed_in_netns);
        self.settings(netns, name, &before, &after);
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
        if let Some(mac) = after.mac.filter(|_| before.mac != after.mac) {
            self.push(
                stage,
                netns,
                Change::SetMac {
                    name: name.clone(),
                    mac,
                },
            );
        }
        if let Some(mtu) = after.mtu.filter(|_| before.mtu != after.mtu) {
            self.push(
                stage,
                netns,
                Change::SetMtu {
                    name: name.clone(),
                    mtu,
                },
            );
        }
        if let Some(size) = after
            .gso_max_size
            .filter(|_| before.gso_max_size != after.gso_max_size)
        {
            self.push(
                stage,
                netns,
                Change::SetGsoMaxSize {
                    name: name.clone(),
                    size,
                },
            );
        }
        if before.up != after.up {
            self.push(
                Stage::Up,
                netns,
                Change::SetUp {
                    name: name.clone(),
                    up: after.up,
                },
            );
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
        // With the first address of a network the kernel deletes the others: add them again.
        for address in after {
            if deleted
                .iter()
                .any(|deleted| deleted.trunc() == address.trunc())
            {
                let change = Change::AddAddress {
                    dev: name.clone(),
                    address: *address,
                };
                self.push(Stage::DeleteAddress, netns, change);
            }
        }
    }

    fn neighbours(&mut self, observed: &Observed, desired: &Desired) {
        for (key, mac) in &desired.neighbours {
            if observed.neighbours.get(key) != Some(mac) {
                self.push(
                    Stage::Neighbour,
                    None,
                    Change::SetNeighbour {
                        key: key.clone(),
                        mac: *mac,
                    },
                );
            }
        }
        for key in observed.neighbours.keys() {
            // The entries of a deleted link are deleted with it.
            if !desired.neighbours.contains_key(key) && desired.links.contains_key(&key.dev) {
                self.push(
                    Stage::DeleteEntry,
                    None,
                    Change::DeleteNeighbour { key: key.clone() },
                );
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
        let replaced: BTreeSet<(&LinkName, MacAddr)> = new
            .iter()
            .filter(|entry| has_one_endpoint(entry.mac))
            .map(|entry| (&entry.dev, entry.mac))
            .collect();
        for entry in observed.fdb.difference(&after) {
            if !replaced.contains(&(&entry.dev, entry.mac))
                && desired.links.contains_key(&entry.dev)
            {
                self.push(
                    Stage::DeleteEntry,
                    None,
                    Change::DeleteFdb {
                        entry: entry.clone(),
                    },
                );
            }
        }
        for entry in new {
            self.push(
                Stage::Fdb,
                None,
                Change::SetFdb {
                    entry: entry.clone(),
                },
            );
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
        let mut surplus = Vec::new();
        for route in after {
            let same_dest = observed
                .remove(&(route.table, route.dest.trunc()))
                .unwrap_or_default();
            if same_dest
                .iter()
                .any(|observed| is_same_route(observed, route))
            {
                surplus.extend(
                    same_dest
                        .into_iter()
                        .filter(|observed| !is_same_route(observed, route)),
                );
            } else {
                let stage = if route.via.is_none() {
                    Stage::RouteOnLink
                } else {
                    Stage::RouteVia
                };
                self.push(
                    stage,
                    netns,
                    Change::SetRoute {
                        route: route.clone(),
                    },
                );
            }
        }
        for route in surplus.into_iter().chain(observed.into_values().flatten()) {
            self.push(
                Stage::DeleteRoute,
                netns,
                Change::DeleteRoute {
                    route: route.clone(),
                },
            );
        }
    }

    fn rules(&mut self, observed: &Observed, desired: &Desired) {
        let mut found = BTreeSet::new();
        for rule in &observed.rules {
            let duplicate = !found.insert(rule);
            if duplicate || !desired.rules.contains(rule) && !is_only_local_rule(rule, desired) {
                self.push(
                    Stage::DeleteRule,
                    None,
                    Change::DeleteRule { rule: rule.clone() },
                );
            }
        }
        for rule in desired.rules.iter().filter(|rule| !found.contains(rule)) {
            self.push(Stage::AddRule, None, Change::AddRule { rule: rule.clone() });
        }
    }

    fn sysctls(&mut self, observed: &Observed, desired: &Desired) {
        // A value for all interfaces can change those of single ones, which therefore are written
        // first.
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

/// The other end of a veth pair, or the macvlan itself.
fn netns_link(link: Option<&ObservedLink>) -> Option<&ObservedNetnsLink> {
    match &link?.kind {
        ObservedKind::Veth { other_end } => other_end.as_ref(),
        ObservedKind::Macvlan { link, .. } => Some(link),
        ObservedKind::Bridge { .. } | ObservedKind::Vxlan(_) | ObservedKind::Other(_) => None,
    }
}
