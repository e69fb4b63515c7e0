//! The routes in a workload's namespace.
//!
//! The main table belongs to the workload, so we install each route only once. If the workload
//! later replaces or deletes it, for example to send everything through a VPN, we must not undo
//! that. The router of a virtual machine is the exception, because all of it is ours.
//!
//! To remember what was installed, even across a restart, we keep a copy of each route in a table
//! that no rule selects. The kernel deletes the copy along with its link or source address, so a
//! route is reinstalled only if it was the kernel that removed it.
//!
//! A second unused table tells the next data plane which gateway address belongs to which workload,
//! by means of a route to that address through the workload's first interface.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};

use ipnet::IpNet;
use overlay_linux::link::{
    self, Change, Desired, IpVersion, LinkError, LinkName, NeighbourKey, Netlink, Op, Route,
};

use crate::{
    kernel::{
        host_access, multicast, netlink,
        other_networks::OtherNetworks,
        routing_mesh::{delivery, mesh_network},
    },
    model::{
        link_names,
        topology::{LocalNamespace, LocalWorkload, Topology},
    },
};

/// The result of [`sync`].
#[derive(Debug)]
pub(crate) struct SyncedRoutes {
    pub(crate) changes: usize,
    /// The source addresses of the current default routes, which need not be ours. Only filled in
    /// if the namespace has published ports.
    pub(crate) default_sources: Vec<IpAddr>,
    pub(crate) other_networks: OtherNetworks,
}

/// Adds what is missing. The namespace's links must exist.
pub(crate) fn sync(
    topology: &Topology,
    namespace: &LocalNamespace,
) -> Result<SyncedRoutes, LinkError> {
    let netlink = Netlink::open_in(&namespace.netns).map_err(netlink::open_error)?;

    // The DNS server listens on the loopback device.
    let loopback = link_names::name("lo");
    if !netlink.is_up(&loopback)? {
        netlink.set_up(&loopback)?;
    }

    // An address that several workloads share is recorded for the first of them.
    let mut recorded = BTreeSet::new();
    let records: Vec<Route> = namespace
        .workloads
        .iter()
        .filter_map(|workload| address_record(workload))
        .filter(|record| recorded.insert(record.dest))
        .collect();
    let mut desired = Desired::default();
    desired.routes.extend(records.iter().cloned());

    // A missing record means that its link was recreated. In that case the kernel has removed the
    // routes with a source address on the old link from the main table, but left their copies.
    let present = netlink.routes_of_all_tables()?;
    let has_new_link = records.first().is_some_and(|first| {
        same_destination(&present, first).is_none_or(|record| record.dev != first.dev)
    });
    let routes = initial_routes(topology, namespace);
    let withdrawals = withdrawals(&routes, &present);

    // Errors from these steps are returned only at the end, so that they do not keep our own tables from being
    // updated.
    let restored = restore_router(&netlink, namespace, &routes, &present);
    let given = give_routes(&netlink, routes, &present, has_new_link);
    let withdrawn = count_changes(netlink.apply(&withdrawals));

    let mut default_sources = Vec::new();
    if namespace.has_published_ports() {
        let own_rules = netlink.rules_of_others()?;
        delivery::add_routes(&mut desired, topology, namespace, &own_rules);

        default_sources.extend(
            topology
                .gateway
                .ip_versions()
                .iter()
                .filter_map(|ip| default_source(&netlink, ip.version)),
        );
    }
    add_neighbour_probes(&mut desired, topology, namespace);
    host_access::add_sysctls(&mut desired, namespace);
    let owned = reconcile(&netlink, &desired)?;

    Ok(SyncedRoutes {
        changes: restored? + given? + withdrawn? + owned,
        default_sources,
        other_networks: other_networks(namespace, &present)?,
    })
}

/// Most namespaces have routes only through our devices, and need no closer look.
fn other_networks(
    namespace: &LocalNamespace,
    routes: &[Route],
) -> Result<OtherNetworks, LinkError> {
    let are_all_ours = routes
        .iter()
        .filter_map(|route| route.dev.as_ref())
        .all(|device| {
            device.as_str() == "lo"
                || *device == namespace.gateway_interface
                || namespace
                    .interfaces()
                    .any(|interface| interface.name == *device)
        });
    if are_all_ours {
        return Ok(OtherNetworks::default());
    }
    OtherNetworks::read(&namespace.netns).map_err(netlink::open_error)
}

/// Deletes our tables and policy rules. The remaining routes disappear with their links.
pub(crate) fn clear(netlink: &Netlink) -> Result<usize, LinkError> {
    reconcile(netlink, &Desired::default())
}

/// The recorded addresses on the gateway bridge, each with the first interface of its workload.
pub(crate) fn address_owners(routes: &[Route]) -> impl Iterator<Item = (Ipv4Addr, &LinkName)> {
    routes
        .iter()
        .filter(|route| route.table == ADDRESS_OWNERS)
        .filter_map(|route| match route.dest {
            IpNet::V4(dest) => Some((dest.addr(), route.dev.as_ref()?)),
            IpNet::V6(_) => None,
        })
}

fn address_record(workload: &LocalWorkload) -> Option<Route> {
    let dest = IpNet::from(IpAddr::from(workload.bridge_addr));
    let first = workload.interfaces.first()?;

    // With this source, the kernel rejects the record while the address is missing. Otherwise the
    // next pass would conclude that the workload itself has deleted the routes from that address.
    Some(Route {
        src: first
            .addresses
            .iter()
            .map(IpNet::addr)
            .find(IpAddr::is_ipv4),
        ..Route::on_link(dest, first.name.clone()).in_table(ADDRESS_OWNERS)
    })
}

/// Makes address resolution outlast a restart of the user-space data plane, which answers ARP and
/// neighbour discovery. By default the kernel gives up after three seconds and fails the waiting
/// connections.
fn add_neighbour_probes(desired: &mut Desired, topology: &Topology, namespace: &LocalNamespace) {
    let links = namespace
        .workloads
        .iter()
        .flat_map(|workload| topology.interfaces(workload));
    for link in links.filter(|link| link.network.is_in_user_space()) {
        // Linux 5.x hides these settings in a user namespace.
        if !Path::new("/proc/sys/net/ipv4/neigh/lo/mcast_solicit").exists() {
            return;
        }

        for address in &link.interface.addresses {
            let version = match address {
                IpNet::V4(_) => "ipv4",
                IpNet::V6(_) => "ipv6",
            };
            let name = format!("net/{version}/neigh/{}/mcast_solicit", link.interface.name);
            netlink::set_sysctl(desired, &name, NEIGHBOUR_PROBES);
        }
    }
}

/// Applies the tables and rules that belong to us. Returns the number of changes.
fn reconcile(netlink: &Netlink, desired: &Desired) -> Result<usize, LinkError> {
    let ownership = netlink::ownership_of_links()
        .with_tables(ADDRESS_OWNERS..=*delivery::TABLES.end())
        .with_rules(delivery::RULE_PREFERENCES);
    let mut outcome = netlink.reconcile(&ownership, desired)?;

    // The gateway interface is managed from the host's namespace, so `reconcile` ignored its
    // neighbours. Delete those that served as next hops for the deleted routes.
    let mut unused = Vec::new();
    for op in &outcome.done {
        if let Change::DeleteRoute { route } = &op.change
            && let (Some(dev), Some(ip)) = (route.dev.clone(), route.via)
            && mesh_network(IpVersion::of(ip)).contains(&ip)
        {
            let key = NeighbourKey { dev, ip };
            unused.push(Op::new(Change::DeleteNeighbour { key }));
        }
    }
    outcome.failed.extend(netlink.apply(&unused).failed);
    count_changes(outcome)
}

/// The number of changes, or the first failure.
fn count_changes(outcome: link::Report) -> Result<usize, LinkError> {
    match outcome.failed.into_iter().next() {
        Some((_, error)) => Err(error),
        None => Ok(outcome.done.len()),
    }
}

/// The source address of packets to a host on the internet; `None` if there is no route.
fn default_source(netlink: &Netlink, version: IpVersion) -> Option<IpAddr> {
    // Documentation addresses (RFC 5737, RFC 3849) should match nothing but the default route.
    let anywhere = match version {
        IpVersion::V4 => Ipv4Addr::new(203, 0, 113, 254).into(),
        IpVersion::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1).into(),
    };
    netlink.route_to(anywhere).ok()??.src
}

/// The routes with which a namespace starts.
fn initial_routes(topology: &Topology, namespace: &LocalNamespace) -> Vec<Route> {
    let mut routes = multicast::routes(namespace);
    for interface in namespace.interfaces() {
        routes.extend(
            interface
                .other_subnets
                .iter()
                .map(|subnet| Route::on_link(*subnet, interface.name.clone())),
        );
    }

    if !namespace.is_on_gateway_bridge() {
        return routes;
    }

    let interface = &namespace.gateway_interface;
    for ip in topology.gateway.ip_versions() {
        let gateway = topology.gateway.own(ip.version).addr();
        let to_gateway = Route::on_link(IpNet::from(gateway), interface.clone());
        let default = Route::default_via(gateway).onlink(interface.clone());

        // Use the first address as the source, so that applications that discover their own address
        // by a route lookup find that one, and UDP servers reply from the address that they were
        // contacted on.
        let src = Some(topology.source_addr(namespace, ip.version));
        routes.extend([to_gateway, default].map(|route| Route { src, ..route }));
    }
    routes
}

/// If the namespace is a virtual machine's router, puts back its subnet routes and those of `routes`
/// that were deleted or replaced. Returns how many there were.
fn restore_router(
    netlink: &Netlink,
    namespace: &LocalNamespace,
    routes: &[Route],
    present: &[Route],
) -> Result<usize, LinkError> {
    if namespace
        .workloads
        .iter()
        .all(|workload| workload.tap.is_none())
    {
        return Ok(0);
    }

    let mut needed = routes.to_vec();
    for interface in namespace.interfaces() {
        needed.extend(interface.addresses.iter().map(|address| Route {
            src: Some(address.addr()).filter(IpAddr::is_ipv4),
            ..Route::on_link(address.trunc(), interface.name.clone())
        }));
    }

    needed.retain(|route| {
        same_destination(present, route).is_none_or(|other| !has_same_path(other, route))
    });
    for route in &needed {
        netlink.set_unowned_route(route)?;
    }
    Ok(needed.len())
}

/// Installs the routes that have not been installed before, and returns how many there were.
fn give_routes(
    netlink: &Netlink,
    routes: Vec<Route>,
    present: &[Route],
    has_new_link: bool,
) -> Result<usize, LinkError> {
    let mut count = 0;
    for route in routes {
        let copy = route.clone().in_table(GIVEN_ROUTES);
        let former_copy = same_destination(present, &copy);
        if !has_new_link && former_copy.is_some_and(|former| has_same_path(former, &route)) {
            continue;
        }

        // Don't override someone else's route to this destination. No copy is recorded, so ours is
        // installed once that route goes away, for example when its network is disconnected.
        let is_taken = same_destination(present, &route).is_some_and(|former| {
            !has_same_path(former, &route)
                && former_copy.is_none_or(|copy| !has_same_path(copy, former))
        });
        if is_taken {
            continue;
        }

        // Record the copy last. If the real route fails, the next pass must not consider it installed.
        netlink.set_unowned_route(&route)?;
        netlink.set_unowned_route(&copy)?;
        count += 1;
    }
    Ok(count)
}

/// The operations that remove routes to subnets that a network no longer has. All other routes
/// disappear with their link or source address.
fn withdrawals(routes: &[Route], present: &[Route]) -> Vec<Op> {
    let mut withdrawn = Vec::new();
    for copy in present.iter().filter(|route| route.table == GIVEN_ROUTES) {
        let is_to_subnet = copy.src.is_none() && copy.via.is_none();
        if !is_to_subnet || routes.iter().any(|route| route.dest == copy.dest) {
            continue;
        }

        // If the workload has replaced the route, the deletion matches nothing and is harmless.
        withdrawn.extend([copy.clone().in_table(Route::MAIN), copy.clone()]);
    }

    withdrawn
        .into_iter()
        .map(|route| Op::new(Change::DeleteRoute { route }))
        .collect()
}

fn same_destination<'a>(all: &'a [Route], route: &Route) -> Option<&'a Route> {
    all.iter()
        .find(|other| other.table == route.table && other.dest == route.dest)
}

fn has_same_path(one: &Route, other: &Route) -> bool {
    one.dev == other.dev && one.via == other.via && one.src == other.src
}

/// The number of solicitations, sent one second apart, before resolution fails.
const NEIGHBOUR_PROBES: &str = "10";
/// The table that records who owns each gateway address. It is the first of the tables that we
/// reconcile.
const ADDRESS_OWNERS: u32 = *delivery::TABLES.start() - 1;
/// The table that holds a copy of every route installed in the main table.
const GIVEN_ROUTES: u32 = ADDRESS_OWNERS - 1;
