//! What we need to know about the routes of other programs.
//!
//! A host that speaks BGP can have a million of them. They are therefore summarised while the kernel lists them,
//! and listed again only after it has announced a change.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use ipnet::IpNet;
use overlay_linux::{
    link::{Interface, IpVersion, LinkError, Netlink, Route, RouteEntry},
    notifications::RouteChanges,
};
use tokio::time::Instant;

use crate::{
    kernel::{
        host::{NetworksInUse, is_own_link, is_own_link_group, is_private},
        netlink,
        routing_mesh::{uplink_routes::RoutesByLink, uplinks},
    },
    model::{
        gateway::GatewayBridge,
        underlay::{NetworkSet, is_reachable},
    },
    pace::Pace,
};

/// A summary of the host's routes.
#[derive(Debug)]
pub(crate) struct HostRoutes {
    /// All [networks in use](NetworksInUse).
    pub(crate) networks: Arc<NetworkSet>,
    pub(crate) by_link: RoutesByLink,
    with_default: BTreeSet<IpVersion>,
    read_at: Instant,
    /// Whether routes have changed that only matter for `networks`.
    has_minor_changes: bool,
}

/// Keeps the [`HostRoutes`] of one namespace until they may have changed.
#[derive(Debug, Default)]
pub(crate) struct RouteCache {
    /// Without a subscription, the routes are read each time.
    changes: Option<RouteChanges>,
    routes: Option<HostRoutes>,
}

/// Collects the [`NetworksInUse`], ignoring the data plane's own links.
pub(super) struct NetworkSurvey {
    own_links: BTreeSet<u32>,
    subnets: BTreeSet<IpNet>,
    routers: BTreeSet<IpAddr>,
    dns_servers: Vec<IpAddr>,
    routed: Vec<IpNet>,
}

impl HostRoutes {
    fn read(netlink: &Netlink, interfaces: &[Interface]) -> Result<Self, LinkError> {
        let mut survey = NetworkSurvey::new(interfaces, &[]);
        let mut by_link = RoutesByLink::default();
        let mut with_default = BTreeSet::new();

        netlink.for_each_route(|entry| {
            if !is_configured(entry.route) {
                return;
            }
            survey.add(entry);
            by_link.add(entry);

            // A VPN's pair of /1 routes counts too.
            if entry.route.dest.prefix_len() <= 1 {
                with_default.insert(IpVersion::of(entry.route.dest.addr()));
            }
        })?;

        let mut in_use = survey.finish();
        in_use.routed.append(&mut in_use.attached);
        Ok(Self {
            networks: Arc::new(NetworkSet::new(in_use.routed)),
            by_link,
            with_default,
            read_at: Instant::now(),
            has_minor_changes: false,
        })
    }

    pub(crate) fn has_default(&self, version: IpVersion) -> bool {
        self.with_default.contains(&version)
    }

    /// Takes in the notifications. BGP changes some route every second, so one of a table that we do not copy
    /// counts only once in a while.
    fn is_outdated(&mut self, changes: &RouteChanges) -> bool {
        let has_major_changes = changes.drain_selected(is_own_link_group, &mut |entry| {
            if !is_configured(entry.route) {
                return false;
            }
            let is_minor = entry.route.dest.prefix_len() > 1 && self.by_link.leaves_in_place(entry);
            self.has_minor_changes |= is_minor;
            !is_minor
        });
        has_major_changes || (self.has_minor_changes && self.read_at.elapsed() >= Pace::SLOW)
    }
}

impl RouteCache {
    /// The current interfaces and routes. `netlink` must be in the calling thread's namespace.
    pub(crate) fn read(
        &mut self,
        netlink: &Netlink,
    ) -> Result<(Vec<Interface>, &HostRoutes), LinkError> {
        let cached = self.routes.take().zip(self.changes.as_ref());
        let current = cached.and_then(|(mut routes, changes)| {
            let is_outdated = routes.is_outdated(changes);
            (!is_outdated).then_some(routes)
        });

        // Subscribe before reading, so that a change during the read counts the next time.
        if self.changes.is_none() {
            self.changes = RouteChanges::open().ok();
        }

        let interfaces = netlink.interfaces()?;
        let routes = match current {
            Some(routes) => routes,
            None => HostRoutes::read(netlink, &interfaces)?,
        };
        Ok((interfaces, self.routes.insert(routes)))
    }
}

impl NetworkSurvey {
    pub(super) fn new(interfaces: &[Interface], dns_servers: &[IpAddr]) -> Self {
        let (own, others): (Vec<_>, Vec<_>) = interfaces.iter().partition(|link| is_own_link(link));
        let subnets = others
            .into_iter()
            .flat_map(|interface| &interface.addresses)
            .filter(|address| is_reachable(&address.addr()))
            .map(IpNet::trunc);

        Self {
            own_links: own.into_iter().map(|link| link.index).collect(),
            subnets: subnets.collect(),
            routers: BTreeSet::new(),
            dns_servers: dns_servers.to_vec(),
            routed: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, entry: RouteEntry<'_>) {
        if !is_configured(entry.route) {
            return;
        }
        let dest = entry.route.dest;

        if let [next_hop] = entry.next_hops
            && self.own_links.contains(&next_hop.link)
        {
            // The host may use a DNS server inside an overlay network that we expose to it. That
            // must not make the network conflict with itself.
            if next_hop.via.is_some() {
                self.dns_servers.retain(|server| !dest.contains(server));
            }
            return;
        }

        for next_hop in entry.next_hops {
            self.routers.extend(next_hop.via);
        }

        // Considering only private ranges skips default routes, and the /1 halves that VPNs split them
        // into.
        if is_private(dest) {
            self.routed.push(dest);
        }
    }

    pub(super) fn finish(self) -> NetworksInUse {
        let mut attached = self.subnets;
        for server in self.routers.into_iter().chain(self.dns_servers) {
            if is_reachable(&server) && !attached.iter().any(|net| net.contains(&server)) {
                attached.insert(IpNet::from(server));
            }
        }

        // An overlay network with this subnet would hide the gateway from its workloads.
        attached.insert(GatewayBridge::IPV6_SUBNET.into());

        let mut routed = self.routed;
        routed.retain(|dest| !attached.contains(dest));
        routed.sort_unstable();
        routed.dedup();

        NetworksInUse {
            attached: attached.into_iter().collect(),
            routed,
        }
    }
}

/// The routes of the main table that lead into a subnet.
pub(crate) fn within(subnet: IpNet) -> Result<Vec<Route>, LinkError> {
    let mut routes = Vec::new();
    netlink::open_netlink()?.for_each_route(|entry| {
        if entry.route.table == Route::MAIN && subnet.contains(&entry.route.dest) {
            routes.push(entry.route.clone());
        }
    })?;
    Ok(routes)
}

/// Leaves out the routes to the host's own addresses, and our copies, which may outlast their originals.
fn is_configured(route: &Route) -> bool {
    route.table != Route::LOCAL && !uplinks::TABLES.contains(&route.table)
}

#[cfg(test)]
mod tests {
    use overlay_linux::link::{LinkGroup, NextHop};

    use super::*;
    use crate::{
        NetNs,
        driver::check::{create_netns, create_uplink, host_addr},
        model::link_names::name,
    };

    #[test]
    fn addresses_routers_and_dns_servers_are_attached_and_private_routes_are_routed() {
        let addresses = nets(&["127.0.0.1/8", "192.0.2.7/24", "10.0.1.3/32", "fe80::1/64"]);
        let servers =
            ["127.0.0.53", "192.0.2.53", "10.9.9.9", "::1"].map(|addr| addr.parse().unwrap());
        let mut survey = NetworkSurvey::new(&[interface(addresses)], &servers);

        for (dest, routers) in [
            ("0.0.0.0/0", &["192.0.2.1"][..]),
            ("10.0.0.0/16", &["10.0.0.1", "10.0.0.2"]),
            ("10.0.0.1/32", &[]),
            ("192.0.2.0/24", &[]),
            ("0.0.0.0/1", &[]),
            ("8.0.0.0/5", &[]),
            ("10.0.0.0/8", &[]),
            ("fd00:1::/48", &[]),
            ("ff00::/8", &[]),
        ] {
            let next_hops = routers.iter().map(|router| NextHop {
                link: 2,
                via: router.parse().ok(),
                onlink: false,
                is_encapsulated: false,
            });
            survey.add(RouteEntry {
                route: &Route::on_link(dest.parse().unwrap(), name("eth0")),
                metric: 0,
                next_hops: &next_hops.collect::<Vec<_>>(),
            });
        }
        let in_use = survey.finish();

        let routers = nets(&["10.0.0.1/32", "10.0.0.2/32"]);
        let others = nets(&["10.0.1.3/32", "10.9.9.9/32", "192.0.2.0/24"]);
        let gateway = vec![GatewayBridge::IPV6_SUBNET.into()];
        assert_eq!(in_use.attached, [routers, others, gateway].concat());
        assert_eq!(
            in_use.routed,
            nets(&["10.0.0.0/8", "10.0.0.0/16", "fd00:1::/48"])
        );
    }

    #[test(namespaces)]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn the_routes_are_read_again_after_a_change_and_those_of_a_large_table_once_a_minute() {
        create_netns().unwrap().enter().unwrap();
        let neighbour = create_netns().unwrap();
        create_uplink(&NetNs::current().unwrap(), &neighbour).unwrap();
        let netlink = Netlink::open().unwrap();
        let add_route = |number: u8| {
            let dest = format!("10.50.{number}.0/24").parse().unwrap();
            let route = Route::via(dest, host_addr(2));
            netlink.set_unowned_route(&route).unwrap();
            dest
        };

        let mut cache = RouteCache::default();
        let mut networks = || Arc::clone(&cache.read(&netlink).unwrap().1.networks);
        let first = networks();
        assert!(Arc::ptr_eq(&first, &networks()));

        let added: Vec<IpNet> = (0..100).map(add_route).collect();
        assert!(
            added
                .iter()
                .all(|net| networks().find_overlap(*net).is_some())
        );

        let last = add_route(100);
        assert_eq!(networks().find_overlap(last), None);
        tokio::time::advance(Pace::SLOW).await;
        assert_eq!(networks().find_overlap(last), Some(last));
    }

    fn interface(addresses: Vec<IpNet>) -> Interface {
        Interface {
            index: 2,
            name: name("eth0"),
            group: LinkGroup::default(),
            kind: "device".to_owned(),
            mac: None,
            mtu: 1500,
            up: true,
            addresses: addresses.into_iter().collect(),
            master: None,
            lower: None,
        }
    }

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }
}
