use std::collections::BTreeSet;

use netlink_packet_route::route::RouteProtocol;

use super::desired::{Desired, FdbEntry, NeighbourKey};
use super::device::LinkKind;
use super::error::LinkError;
use super::handle::Netlink;
use super::name::LinkName;
use super::observed::{Observed, ObservedKind};
use super::other_namespaces::OtherNamespaces;
use super::ownership::Ownership;
use super::sysctl;

impl Netlink {
    /// Reads the owned objects, and the other objects that `desired` contains.
    ///
    /// # Errors
    ///
    /// [`LinkError`] if a list cannot be read, also one of another namespace with a desired link.
    pub fn observe(&self, ownership: &Ownership, desired: &Desired) -> Result<Observed, LinkError> {
        self.close_others(desired);
        let table = self.link_table()?;
        let mut other_namespaces = OtherNamespaces::new(self);
        let mut observed = Observed::default();
        for raw in table.links.values() {
            let desired = desired.links.get(&raw.name);
            if !ownership.owns_link(raw.name.as_str()) && desired.is_none() {
                continue;
            }
            let mut link = table.observed(raw);
            if let (ObservedKind::Veth { other_end }, Some(LinkKind::Veth(desired))) =
                (&mut link.kind, desired.map(|link| &link.kind))
            {
                *other_end = other_namespaces.veth_end(raw, desired)?;
            }
            observed.links.insert(raw.name.clone(), link);
        }
        for (name, link) in &desired.links {
            if let LinkKind::Macvlan(desired) = &link.kind
                && !observed.links.contains_key(name)
                && let Some(found) = other_namespaces.macvlan(&table, &desired.link)?
            {
                observed.links.insert(name.clone(), found);
            }
        }
        // Other programs can have macvlans on links that are not ours.
        observed.orphan_macvlans =
            self.orphan_macvlans(&table, |name| is_managed(name, ownership, desired), desired)?;
        for neighbour in self.neighbours()? {
            let Some(dev) = table.name(neighbour.index).cloned() else {
                continue;
            };
            let owned = ownership.owns_link(dev.as_str());
            let key = NeighbourKey {
                dev,
                ip: neighbour.ip,
            };
            if owned || desired.neighbours.contains_key(&key) {
                observed.neighbours.insert(key, neighbour.mac);
            }
        }
        for entry in self.forwarding_entries()? {
            let Some(dev) = table.name(entry.index) else {
                continue;
            };
            let link = observed.links.get(dev);
            if link.is_some_and(|link| matches!(link.kind, ObservedKind::Vxlan(_))) {
                let entry = FdbEntry {
                    dev: dev.clone(),
                    mac: entry.mac,
                    dst: entry.dst,
                    vni: entry.vni,
                };
                observed.fdb.insert(entry);
            }
        }
        let desired_dests: BTreeSet<_> = desired
            .routes
            .iter()
            .map(|route| (route.table, route.dest.trunc()))
            .collect();
        observed.routes = table.owned_routes(self.raw_routes()?, |raw, dev| {
            let our_protocol = raw.protocol == RouteProtocol::from(Ownership::PROTOCOL);
            let is_desired = desired_dests.contains(&(raw.route.table, raw.route.dest));
            let over_owned = dev.is_some_and(|dev: &LinkName| ownership.owns_link(dev.as_str()));
            ownership.owns_table(raw.route.table) || our_protocol && (is_desired || over_owned)
        });
        observed.rules = self
            .rules()?
            .into_iter()
            .filter(|rule| ownership.owns_rule(rule.pref))
            .collect();
        observed.rules.sort();
        observed.sysctls = sysctl::read(self.netns(), desired.sysctls.keys())
            .map_err(|error| LinkError::new("read /proc/sys", None, error))?;
        Ok(observed)
    }
}

/// Whether a link is ours, or will be created by us.
fn is_managed(name: &LinkName, ownership: &Ownership, desired: &Desired) -> bool {
    ownership.owns_link(name.as_str())
        || desired
            .links
            .get(name)
            .is_some_and(|link| link.kind != LinkKind::Existing)
}
