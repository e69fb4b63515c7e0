//! Links in other namespaces: other ends of veth pairs, and macvlans on top of our links.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::nsid::NsIdMessage;

use super::Netlink;
use super::dump::Dump;
use super::lists::{self, LinkTable};
use crate::link::decode::{self, RawLink};
use crate::link::desired::Desired;
use crate::link::device::{LinkKind, Macvlan, NetnsLink};
use crate::link::encode;
use crate::link::error::LinkError;
use crate::link::group::LinkGroup;
use crate::link::name::LinkName;
use crate::link::observed::{
    Ipv6State, ObservedKind, ObservedLink, ObservedNetnsLink, OrphanMacvlan,
};
use crate::link::ownership::Ownership;
use crate::link::route::Route;
use crate::netns::NetNs;

/// The links in the other namespaces that the desired state refers to. Each namespace is read at
/// most once.
pub(in crate::link) struct OtherNamespaces<'n> {
    netlink: &'n Netlink,
    /// By inode.
    namespaces: BTreeMap<u64, Arc<OtherNamespace>>,
}

#[derive(Default)]
pub(in crate::link) struct OtherNamespace {
    /// Whether it has too many links or addresses to list them, which leaves `table` empty.
    is_crowded: bool,
    table: LinkTable,
    /// `None` if they were not read, or were too many.
    routes: Option<BTreeSet<Route>>,
    unrouted: BTreeSet<(LinkName, IpNet)>,
    /// The nsid by which that namespace refers to ours.
    our_nsid: Option<i32>,
    /// The nsid by which we refer to that namespace. If `None`, one may have been assigned since.
    nsid: Option<i32>,
}

impl<'n> OtherNamespaces<'n> {
    pub(in crate::link) const fn new(netlink: &'n Netlink) -> Self {
        Self {
            netlink,
            namespaces: BTreeMap::new(),
        }
    }

    /// The other end of a veth pair, if its namespace and name are the desired ones.
    pub(in crate::link) fn veth_end(
        &mut self,
        veth: &RawLink,
        desired: &NetnsLink,
    ) -> Result<Option<ObservedNetnsLink>, LinkError> {
        let Some(index) = veth.other_end else {
            return Ok(None);
        };

        let ours = self.netlink;
        let only_peer;
        let mut namespace = self.namespace(&desired.netns)?;
        if namespace.is_crowded {
            only_peer = OtherNamespace::read_link(&*open(ours, &desired.netns)?, index)?;
            namespace = &only_peer;
        }
        let Some(peer) = namespace.table.links.get(&index) else {
            return Ok(None);
        };

        // Indexes are unique only within a namespace, so the peer must also point back.
        if peer.name != desired.name || peer.other_end != Some(veth.index) {
            return Ok(None);
        }
        Ok(Some(namespace.observed(peer, desired)))
    }

    /// The owner's macvlan with the desired namespace and name, if it is on top of one of `links`.
    pub(in crate::link) fn macvlan(
        &mut self,
        links: &LinkTable,
        owner: LinkGroup,
        desired: &NetnsLink,
    ) -> Result<Option<ObservedLink>, LinkError> {
        let namespace = self.namespace(&desired.netns)?;
        if namespace.is_crowded {
            let operation = format!("list the links of {:?}", desired.netns);
            return Err(LinkError::TooMany { operation });
        }

        let Some(raw) = namespace
            .table
            .links
            .values()
            .find(|raw| raw.name == desired.name)
        else {
            return Ok(None);
        };
        if !is_macvlan_of(owner, raw) {
            return Ok(None);
        }
        let Some(lower) = lower_device(raw, links, namespace.our_nsid) else {
            return Ok(None);
        };

        let kind = ObservedKind::Macvlan {
            lower: lower.name.clone(),
            bridge_mode: raw.bridge_mode,
            link: namespace.observed(raw, desired),
        };
        Ok(Some(ObservedLink {
            kind,
            ..namespace.table.observed(raw)
        }))
    }

    /// The owner's macvlans in other namespaces on top of `links`, without the desired ones.
    ///
    /// Namespaces that cannot be read, for lack of privilege or because they were deleted, are
    /// skipped.
    pub(in crate::link) fn orphan_macvlans(
        &mut self,
        links: &LinkTable,
        owner: LinkGroup,
        desired: &Desired,
    ) -> Result<BTreeSet<OrphanMacvlan>, LinkError> {
        let mut desired_links = BTreeSet::new();
        for link in desired.links.values() {
            let LinkKind::Macvlan(Macvlan { link, .. }) = &link.kind else {
                continue;
            };
            let nsid = match self.namespace(&link.netns)?.nsid {
                Some(nsid) => Some(nsid),
                None => self.netlink.nsid(&link.netns)?,
            };
            desired_links.extend(nsid.map(|nsid| (nsid, &link.name)));
        }

        // An orphan may be in a namespace that we no longer have a handle to, so go through every
        // namespace that has an nsid here, and reuse those that we have already read.
        let read: BTreeMap<_, _> = self
            .namespaces
            .values()
            .filter_map(|namespace| Some((namespace.nsid?, namespace)))
            .collect();

        let mut orphans = BTreeSet::new();
        for nsid in self.netlink.nsids()? {
            let listed;
            let namespace: &OtherNamespace = match read.get(&nsid) {
                Some(namespace) => namespace,
                None => {
                    listed = OtherNamespace::read_macvlans(nsid, self.netlink)?;
                    &listed
                }
            };

            for raw in namespace.table.links.values() {
                if is_macvlan_of(owner, raw)
                    && !desired_links.contains(&(nsid, &raw.name))
                    && let Some(lower) = lower_device(raw, links, namespace.our_nsid)
                {
                    orphans.insert(OrphanMacvlan {
                        nsid,
                        name: raw.name.clone(),
                        lower: lower.name.clone(),
                    });
                }
            }
        }

        Ok(orphans)
    }

    /// The addresses of a desired link that have lost the kernel's routes, if its namespace was read.
    pub(in crate::link) fn unrouted_addresses(
        &self,
        desired: &NetnsLink,
    ) -> impl Iterator<Item = IpNet> {
        self.namespaces
            .get(&desired.netns.inode())
            .into_iter()
            .flat_map(|namespace| &namespace.unrouted)
            .filter(|(name, address)| *name == desired.name && desired.addresses.contains(address))
            .map(|(_, address)| *address)
    }

    fn namespace(&mut self, netns: &Arc<NetNs>) -> Result<&OtherNamespace, LinkError> {
        let entry = match self.namespaces.entry(netns.inode()) {
            Entry::Occupied(entry) => return Ok(entry.into_mut()),
            Entry::Vacant(entry) => entry,
        };

        let ours = self.netlink;
        let content =
            ours.content_of(netns, || OtherNamespace::read(&*open(ours, netns)?, ours))?;
        Ok(entry.insert(content))
    }
}

impl OtherNamespace {
    fn read(netlink: &Netlink, ours: &Netlink) -> Result<Self, LinkError> {
        let table = match netlink.link_table() {
            Err(LinkError::TooMany { .. }) => {
                return Ok(Self {
                    is_crowded: true,
                    nsid: ours.nsid(netlink.netns())?,
                    ..Self::default()
                });
            }
            table => table?,
        };
        let routes = netlink.routes_of_owner(BTreeSet::new())?;
        let unrouted = table.unrouted_addresses(&routes);

        let routes = routes.incomplete.is_empty().then(|| {
            table.owned_routes(routes.unicast, |raw, _| {
                raw.protocol == Ownership::PROTOCOL && is_route_of_link(&raw.route)
            })
        });

        Ok(Self {
            is_crowded: false,
            table,
            routes,
            unrouted,
            our_nsid: netlink.nsid(ours.netns())?,
            nsid: ours.nsid(netlink.netns())?,
        })
    }

    /// Reads one link of a crowded namespace.
    fn read_link(netlink: &Netlink, index: u32) -> Result<Self, LinkError> {
        let Some(link) = netlink.link_by_index(index)? else {
            return Ok(Self::default());
        };
        Ok(Self {
            table: netlink.table_of_link(link)?,
            ..Self::default()
        })
    }

    /// Reads the macvlans of a namespace that we know only by its nsid.
    fn read_macvlans(nsid: i32, ours: &Netlink) -> Result<Self, LinkError> {
        let request = Message::GetLink(encode::macvlans_in(nsid));
        let dump = Dump::new("macvlans", &request).of_other_namespace();
        let table = match ours.list(&dump, lists::link) {
            // The namespace is gone, or we have no privileges in it.
            Err(LinkError::Rejected { .. }) => LinkTable::default(),
            listed => LinkTable::of(listed?.entries),
        };

        // Look this up afterwards, because the dump may be what assigns our namespace an nsid for
        // itself.
        let our_nsid = if table.links.is_empty() {
            None
        } else {
            ours.nsid(ours.netns())?
        };

        Ok(Self {
            table,
            our_nsid,
            nsid: Some(nsid),
            ..Self::default()
        })
    }

    fn observed(&self, raw: &RawLink, desired: &NetnsLink) -> ObservedNetnsLink {
        let ObservedLink {
            mac,
            mtu,
            gso_max_size,
            mut addresses,
            up,
            ..
        } = self.table.observed(raw);

        // What we could not read counts as present. Otherwise each plan would add it again.
        if self.table.lacks_addresses {
            let is_possible =
                |address: &&IpNet| address.addr().is_ipv4() || raw.ipv6 == Ipv6State::On;
            addresses.extend(desired.addresses.iter().filter(is_possible));
        }

        // Hide addresses that were added from inside the namespace, so that the plan does not
        // delete them.
        addresses.retain(|address| {
            desired.addresses.contains(address)
                || self.table.own_addresses.contains(&(raw.index, *address))
        });

        let dev = Some(raw.name.clone());
        let routes = match &self.routes {
            Some(routes) => routes
                .iter()
                .filter(|route| route.dev == dev)
                .cloned()
                .collect(),
            None => desired
                .routes
                .iter()
                .map(|route| Route {
                    dev: dev.clone(),
                    ..route.clone()
                })
                .collect(),
        };

        ObservedNetnsLink {
            netns: Arc::clone(&desired.netns),
            name: raw.name.clone(),
            mac,
            mtu,
            gso_max_size,
            addresses,
            up,
            ipv6: raw.ipv6,
            routes,
        }
    }
}

impl Netlink {
    /// The nsid by which this namespace refers to `netns`, which may be itself.
    pub(super) fn nsid(&self, netns: &NetNs) -> Result<Option<i32>, LinkError> {
        self.query(&Message::GetNsId(encode::nsid_request(netns)), decode::nsid)
            .map_err(|error| LinkError::new("read the number of a namespace", None, error))
    }

    /// All nsids assigned in this namespace.
    fn nsids(&self) -> Result<Vec<i32>, LinkError> {
        let dump = Dump::new("namespaces", &Message::GetNsId(NsIdMessage::default()));
        let mut nsids = self.list(&dump, decode::nsid)?.entries;

        // Each costs a further dump, and a workload may create namespaces of its own.
        if self.is_limited {
            nsids.truncate(MAX_NSIDS_OF_OTHERS);
        }
        Ok(nsids)
    }
}

fn open(ours: &Netlink, netns: &NetNs) -> Result<Arc<Netlink>, LinkError> {
    ours.other(netns)
        .map_err(|error| LinkError::new(format!("open {netns:?}"), None, error))
}

/// Whether a route can be one of [`NetnsLink::routes`].
fn is_route_of_link(route: &Route) -> bool {
    let is_multicast = route.table == Route::LOCAL && route.dest.addr().is_multicast();
    route.table == Route::MAIN || is_multicast
}

fn is_macvlan_of(owner: LinkGroup, link: &RawLink) -> bool {
    link.kind_name == "macvlan" && link.group == owner.in_other_namespaces()
}

/// The lower device of a macvlan, if it is one of `links`. `our_nsid` is how the message that
/// described the macvlan refers to their namespace.
fn lower_device<'a>(
    macvlan: &RawLink,
    links: &'a LinkTable,
    our_nsid: Option<i32>,
) -> Option<&'a RawLink> {
    if macvlan.other_nsid? != our_nsid? {
        return None;
    }
    links.links.get(&macvlan.other_end?)
}

const MAX_NSIDS_OF_OTHERS: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::Link;

    /// Otherwise the links in it would be created again, and tasks would lose their connections.
    #[test]
    fn a_namespace_that_cannot_be_read_is_not_an_empty_one() {
        let mut desired = Desired::default();
        let inside = NetnsLink::new(Arc::new(NetNs::that_cannot_be_entered()), name("eth0"));
        desired
            .links
            .insert(name("ve1"), Link::macvlan(name("ov1"), inside));
        let netlink = Netlink::open().unwrap();
        let ownership = Ownership::new("test");

        assert!(netlink.observe(&ownership, &Desired::default()).is_ok());
        assert!(netlink.observe(&ownership, &desired).is_err());
    }

    fn name(name: &str) -> LinkName {
        LinkName::new(name).unwrap()
    }
}
