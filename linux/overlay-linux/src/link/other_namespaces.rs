//! Links in other namespaces: other ends of veth pairs, and macvlans on top of our links.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::nsid::NsidMessage;
use netlink_packet_route::route::RouteProtocol;

use super::decode::{self, RawLink};
use super::desired::Desired;
use super::device::{LinkKind, NetnsLink};
use super::encode;
use super::error::LinkError;
use super::handle::Netlink;
use super::lists::LinkTable;
use super::name::LinkName;
use super::observed::{ObservedKind, ObservedLink, ObservedNetnsLink, OrphanMacvlan};
use super::ownership::Ownership;
use super::route::Route;
use crate::netns::NetNs;

/// The links of the namespaces that the desired state names. Each namespace is read once.
pub(super) struct OtherNamespaces<'n> {
    netlink: &'n Netlink,
    /// By inode.
    namespaces: BTreeMap<u64, OtherNamespace>,
}

struct OtherNamespace {
    table: LinkTable,
    routes: BTreeSet<Route>,
    /// The number that it has for our namespace.
    our_nsid: Option<i32>,
}

impl<'n> OtherNamespaces<'n> {
    pub(super) const fn new(netlink: &'n Netlink) -> Self {
        Self {
            netlink,
            namespaces: BTreeMap::new(),
        }
    }

    /// The other end of a veth pair, if its namespace and name are the desired ones.
    pub(super) fn veth_end(
        &mut self,
        veth: &RawLink,
        desired: &NetnsLink,
    ) -> Result<Option<ObservedNetnsLink>, LinkError> {
        let namespace = self.namespace(&desired.netns)?;
        let raw = veth
            .other_end
            .and_then(|index| namespace.table.links.get(&index));
        let raw = raw.filter(|raw| raw.name == desired.name && raw.other_end == Some(veth.index));
        Ok(raw.map(|raw| namespace.observed(raw, &desired.netns)))
    }

    /// The macvlan with the desired namespace and name, if it is on top of one of `links`.
    pub(super) fn macvlan(
        &mut self,
        links: &LinkTable,
        desired: &NetnsLink,
    ) -> Result<Option<ObservedLink>, LinkError> {
        let namespace = self.namespace(&desired.netns)?;
        let raw = namespace
            .table
            .links
            .values()
            .find(|raw| raw.name == desired.name && is_macvlan(raw));
        let raw =
            raw.filter(|raw| raw.other_nsid.is_some() && raw.other_nsid == namespace.our_nsid);
        Ok(raw.and_then(|raw| {
            let kind = ObservedKind::Macvlan {
                lower: raw.other_end.and_then(|index| links.name(index))?.clone(),
                bridge_mode: raw.bridge_mode,
                link: namespace.observed(raw, &desired.netns),
            };
            Some(ObservedLink {
                kind,
                ..namespace.table.observed(raw)
            })
        }))
    }

    fn namespace(&mut self, netns: &NetNs) -> Result<&OtherNamespace, LinkError> {
        Ok(match self.namespaces.entry(netns.inode()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(OtherNamespace::read(netns, self.netlink)?),
        })
    }
}

impl OtherNamespace {
    fn read(netns: &NetNs, ours: &Netlink) -> Result<Self, LinkError> {
        let netlink = ours
            .other(netns)
            .map_err(|error| LinkError::new(format!("open {netns:?}"), None, error))?;
        let table = netlink.link_table()?;
        let protocol = RouteProtocol::from(Ownership::PROTOCOL);
        // Routes in other tables are not those of a `NetnsLink`.
        let routes = table.owned_routes(netlink.raw_routes()?, |raw, _| {
            raw.protocol == protocol && raw.route.table == Route::MAIN
        });
        Ok(Self {
            table,
            routes,
            our_nsid: netlink.nsid(ours.netns())?,
        })
    }

    fn observed(&self, raw: &RawLink, netns: &Arc<NetNs>) -> ObservedNetnsLink {
        let ObservedLink {
            mac,
            mtu,
            gso_max_size,
            addresses,
            up,
            ..
        } = self.table.observed(raw);
        let routes = self
            .routes
            .iter()
            .filter(|route| route.dev.as_ref() == Some(&raw.name));
        ObservedNetnsLink {
            netns: netns.clone(),
            name: raw.name.clone(),
            mac,
            mtu,
            gso_max_size,
            addresses,
            up,
            routes: routes.cloned().collect(),
        }
    }
}

impl Netlink {
    /// Macvlans in other namespaces on top of links for which `is_lower` returns true, without the
    /// desired ones.
    ///
    /// Namespaces that cannot be read, for lack of privilege or because they were deleted, are
    /// skipped.
    pub(super) fn orphan_macvlans(
        &self,
        links: &LinkTable,
        is_lower: impl Fn(&LinkName) -> bool,
        desired: &Desired,
    ) -> Result<BTreeSet<OrphanMacvlan>, LinkError> {
        if !links.links.values().any(|link| is_lower(&link.name)) {
            return Ok(BTreeSet::new());
        }
        let mut desired_links = BTreeSet::new();
        for link in desired.links.values() {
            if let LinkKind::Macvlan(macvlan) = &link.kind
                && let Some(nsid) = self.nsid(&macvlan.link.netns)?
            {
                desired_links.insert((nsid, &macvlan.link.name));
            }
        }
        let mut orphans = BTreeSet::new();
        for nsid in self.nsids()? {
            let list = self
                .list(&Message::GetLink(encode::macvlans_in(nsid)))
                .unwrap_or_default();
            // Listing macvlans can give this namespace a number for itself.
            let our_nsid = if list.is_empty() {
                None
            } else {
                self.nsid(self.netns())?
            };
            for message in list {
                let Message::NewLink(message) = message else {
                    continue;
                };
                let Some(raw) = decode::link(&message).filter(is_macvlan) else {
                    continue;
                };
                let here = our_nsid.is_some() && raw.other_nsid == our_nsid;
                let lower = raw
                    .other_end
                    .filter(|_| here)
                    .and_then(|index| links.name(index));
                let Some(lower) = lower.filter(|lower| is_lower(lower)) else {
                    continue;
                };
                if !desired_links.contains(&(nsid, &raw.name)) {
                    orphans.insert(OrphanMacvlan {
                        nsid,
                        name: raw.name,
                        lower: lower.clone(),
                    });
                }
            }
        }
        Ok(orphans)
    }

    /// The number that this namespace has for another one, or for itself.
    fn nsid(&self, netns: &NetNs) -> Result<Option<i32>, LinkError> {
        let reply = self.request(&Message::GetNsId(encode::nsid_request(netns)), 0);
        let reply =
            reply.map_err(|error| LinkError::new("read the number of a namespace", None, error))?;
        Ok(reply.iter().find_map(nsid))
    }

    /// The numbers of all namespaces that have one here.
    fn nsids(&self) -> Result<Vec<i32>, LinkError> {
        let list = self.list_of("namespaces", &Message::GetNsId(NsidMessage::default()))?;
        Ok(list.iter().filter_map(nsid).collect())
    }
}

fn nsid(message: &Message) -> Option<i32> {
    if let Message::NewNsId(message) = message {
        decode::nsid(message)
    } else {
        None
    }
}

fn is_macvlan(link: &RawLink) -> bool {
    link.kind_name == "macvlan"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::Link;

    /// Otherwise the links in it would be created again, and tasks would lose their connections.
    #[test]
    fn a_namespace_that_cannot_be_read_is_not_an_empty_one() {
        let name = |name| LinkName::new(name).unwrap();
        let mut desired = Desired::default();
        let inside = NetnsLink::new(Arc::new(NetNs::that_cannot_be_entered()), name("eth0"));
        desired
            .links
            .insert(name("ve1"), Link::macvlan(name("ov1"), inside));
        let netlink = Netlink::open().unwrap();
        assert!(
            netlink
                .observe(&Ownership::links(["ve", "ov"]), &Desired::default())
                .is_ok()
        );
        assert!(
            netlink
                .observe(&Ownership::links(["ve", "ov"]), &desired)
                .is_err()
        );
    }
}
