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
    io,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::IpNet;
use overlay_linux::link::{
    self, Change, Desired, IpVersion, LinkError, LinkName, NeighbourKey, Netlink, Op, Route,
    RouteList,
};
use overlay_linux::netns::visit;

use crate::{
    kernel::{
        address_order, fallback_route, host_access, multicast, netlink,
        other_networks::OtherNetworks,
        reply_sources::ReplySources,
        routing_mesh::{delivery, mesh_network},
        workload_sysctls,
    },
    model::{
        gateway::GatewayIpv6,
        link_names,
        topology::{LocalInterface, LocalNamespace, LocalWorkload, Topology},
    },
};

/// The result of [`sync`].
#[derive(Debug)]
pub(crate) struct SyncedRoutes {
    pub(crate) changes: usize,
    /// Only filled in if the namespace has published ports.
    pub(crate) reply_sources: ReplySources,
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

    let mut own_tables = BTreeSet::from([GIVEN_ROUTES, ADDRESS_OWNERS]);
    own_tables.extend(delivery::tables(namespace));
    let RouteList {
        routes: present,
        is_complete,
    } = netlink.routes_including(&own_tables)?;

    // A missing record means that its link was recreated. In that case the kernel has removed the
    // routes with a source address on the old link from the main table, but left their copies.
    let has_new_link = records.first().is_some_and(|first| {
        same_destination(&present, first).is_none_or(|record| record.dev != first.dev)
    });
    let without_ipv6 = WithoutIpv6::read(&netlink, namespace)?;
    let mut routes = initial_routes(topology, namespace, &present);
    routes.retain(|route| without_ipv6.allows(route));
    let is_recorded = |record| same_destination(&present, record).is_some();
    if !is_complete && records.iter().all(is_recorded) {
        remove_withheld(&mut routes, namespace, &present);
    }
    let mut withdrawals = withdrawals(&routes, &present);
    withdrawals.extend(gateway_subnet_route(topology, namespace, &present));

    let other_networks = other_networks(namespace, &present);
    if let Ok(others) = &other_networks {
        for copy in present.iter().filter(|route| route.table == GIVEN_ROUTES) {
            withdrawals.extend(fallback_route::withdrawals(
                namespace, copy, &present, others,
            ));
        }
    }

    // This comes first, because the routes record that it was done.
    set_new_sysctls(topology, namespace, &present).map_err(netlink::open_error)?;

    // Errors from these steps are returned only at the end, so that they do not keep our own tables from being
    // updated.
    let restored = restore_router(&netlink, namespace, &routes, &present);
    let given = give_routes(&netlink, namespace, routes, &present, has_new_link);
    let withdrawn = count_changes(netlink.apply(&withdrawals));
    let hidden = address_order::sync(&netlink, namespace);

    let mut reply_sources = ReplySources::default();
    if namespace.has_published_ports() {
        let own_rules = netlink.rules_of_others()?;
        delivery::add_routes(&mut desired, topology, namespace, &own_rules);
        desired.routes.retain(|route| without_ipv6.allows(route));
        desired
            .neighbours
            .retain(|key, _| key.ip.is_ipv4() || !without_ipv6.devices.contains(&key.dev));

        reply_sources = ReplySources::read(&netlink, namespace, &present);
    }
    host_access::add_sysctls(&mut desired, namespace);
    let owned = reconcile(&netlink, &desired, is_complete.then_some(&present))?;

    Ok(SyncedRoutes {
        changes: restored? + given? + withdrawn? + hidden? + owned,
        reply_sources,
        other_networks: other_networks?,
    })
}

/// Most namespaces have routes only through our devices, and need no closer look.
fn other_networks(
    namespace: &LocalNamespace,
    routes: &[Route],
) -> Result<OtherNetworks, LinkError> {
    let are_all_ours = routes
        .iter()
        .all(|route| !is_through_other_device(namespace, route));
    if are_all_ours {
        return Ok(OtherNetworks::default());
    }
    OtherNetworks::read(&namespace.netns)
}

fn is_through_other_device(namespace: &LocalNamespace, route: &Route) -> bool {
    route.dev.as_ref().is_some_and(|device| {
        let mut interfaces = namespace.interfaces();
        device.as_str() != "lo"
            && *device != namespace.gateway_interface
            && interfaces.all(|interface| interface.name != *device)
    })
}

/// Deletes our tables and policy rules. The remaining routes disappear with their links.
pub(crate) fn clear(netlink: &Netlink) -> Result<usize, LinkError> {
    let RouteList {
        routes,
        is_complete,
    } = netlink.routes_including(&BTreeSet::new())?;
    reconcile(netlink, &Desired::default(), is_complete.then_some(&routes))
}

/// The recorded addresses on the gateway bridge, each with the first interface of its workload.
pub(crate) fn address_owners(netlink: &Netlink) -> Result<Vec<(Ipv4Addr, LinkName)>, LinkError> {
    let owners = netlink
        .routes_including(&[ADDRESS_OWNERS].into())?
        .routes
        .into_iter()
        .filter(|route| route.table == ADDRESS_OWNERS)
        .filter_map(|route| match route.dest {
            IpNet::V4(dest) => Some((dest.addr(), route.dev?)),
            IpNet::V6(_) => None,
        });
    Ok(owners.collect())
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

/// Sets the sysctls for whatever the namespace did not have at the last pass, going by its `present` routes.
fn set_new_sysctls(
    topology: &Topology,
    namespace: &LocalNamespace,
    present: &[Route],
) -> io::Result<()> {
    let mut tables = present.iter().map(|route| route.table);
    let had_ports = tables.clone().any(|table| table == delivery::LOCAL_MARK);
    let had_mesh =
        tables.any(|table| table != delivery::LOCAL_MARK && delivery::TABLES.contains(&table));

    // The router of a virtual machine is all ours, so its sysctls are repaired.
    let is_router = namespace.first_workload().tap.is_some();
    let gains_ports = namespace.has_published_ports() && (is_router || !had_ports);
    let gains_mesh = namespace.mesh_endpoints().next().is_some() && (is_router || !had_mesh);

    let in_user_space: Vec<_> = namespace
        .workloads
        .iter()
        .flat_map(|workload| topology.interfaces(workload))
        .filter(|link| link.network.is_in_user_space())
        .collect();

    if !gains_ports && !gains_mesh && in_user_space.is_empty() {
        return Ok(());
    }
    visit(&namespace.netns, || {
        if gains_ports {
            workload_sysctls::set_for_published_ports(&namespace.gateway_interface);
        }
        if gains_mesh {
            workload_sysctls::set_for_routing_mesh();
        }
        for link in in_user_space {
            for addr in link.interface.ips() {
                workload_sysctls::set_for_user_space(&link.interface.name, IpVersion::of(addr));
            }
        }
    })
}

/// The devices that lack the IPv6 addresses that we meant to give them, because the workload has turned IPv6 off.
#[derive(Default)]
struct WithoutIpv6 {
    devices: BTreeSet<LinkName>,
    /// The IPv6 addresses of the other devices.
    addresses: BTreeSet<IpAddr>,
}

impl WithoutIpv6 {
    fn read(netlink: &Netlink, namespace: &LocalNamespace) -> Result<Self, LinkError> {
        let mut found = Self::default();
        let mut addresses = namespace.interfaces().flat_map(LocalInterface::ips);
        if namespace.ipv6 == GatewayIpv6::Off && addresses.all(|addr| addr.is_ipv4()) {
            return Ok(found);
        }

        for interface in netlink.interfaces()? {
            let ipv6 = interface
                .addresses
                .iter()
                .map(IpNet::addr)
                .filter(IpAddr::is_ipv6);
            if ipv6.clone().next().is_none() {
                found.devices.insert(interface.name);
            }
            found.addresses.extend(ipv6);
        }
        Ok(found)
    }

    /// Whether the kernel would accept the route.
    fn allows(&self, route: &Route) -> bool {
        let has_device = route
            .dev
            .as_ref()
            .is_none_or(|dev| !self.devices.contains(dev));
        let has_source = route.src.is_none_or(|src| self.addresses.contains(&src));
        route.dest.addr().is_ipv4() || has_device && has_source
    }
}

/// Applies the tables and rules that belong to us, and returns the number of changes. `present` has all
/// routes of the namespace, if they could be read.
fn reconcile(
    netlink: &Netlink,
    desired: &Desired,
    present: Option<&[Route]>,
) -> Result<usize, LinkError> {
    let ownership = netlink::ownership_of_links()
        .with_tables(ADDRESS_OWNERS..=*delivery::TABLES.end())
        .with_rules(delivery::RULE_PREFERENCES);

    // Most namespaces have and need only the records of their addresses, so the rest need not be read.
    if let Some(present) = present {
        let owned = present
            .iter()
            .filter(|route| ownership.owns_table(route.table));
        let from = Desired {
            routes: owned.cloned().collect(),
            ..Desired::default()
        };
        if has_only_records(&from)
            && has_only_records(desired)
            && !netlink.has_rules(&ownership)?
            && let Some(outcome) = netlink.update(&ownership, &from, desired)
        {
            return count_changes(outcome);
        }
    }

    let mut outcome = netlink.reconcile(&ownership, desired)?;

    // The gateway interface is managed from the host's namespace, so `reconcile` ignored its
    // neighbours. Delete the next hops of the deleted routes, unless a desired route has them too.
    let mut unused = Vec::new();
    for op in &outcome.done {
        if let Change::DeleteRoute { route } = &op.change
            && let (Some(dev), Some(ip)) = (route.dev.clone(), route.via)
            && mesh_network(IpVersion::of(ip)).contains(&ip)
        {
            let key = NeighbourKey { dev, ip };
            if !desired.neighbours.contains_key(&key) {
                unused.push(Op::new(Change::DeleteNeighbour { key }));
            }
        }
    }
    outcome.failed.extend(netlink.apply(&unused).failed);
    count_changes(outcome)
}

fn has_only_records(state: &Desired) -> bool {
    state
        .routes
        .iter()
        .all(|route| route.table == ADDRESS_OWNERS)
        && state.rules.is_empty()
        && state.neighbours.is_empty()
        && state.sysctls.is_empty()
}

/// The number of changes, or the first failure.
fn count_changes(outcome: link::Report) -> Result<usize, LinkError> {
    match outcome.failed.into_iter().next() {
        Some((_, error)) => Err(error),
        None => Ok(outcome.done.len()),
    }
}

/// The routes with which a namespace starts, given those that are `present`.
fn initial_routes(
    topology: &Topology,
    namespace: &LocalNamespace,
    present: &[Route],
) -> Vec<Route> {
    // Multicast and broadcast follow the default route of another network, such as a macvlan for the
    // discovery of devices. A pair of /1 routes is the usual way to override a default route.
    let has_other_default = present
        .iter()
        .any(|route| route.dest.prefix_len() <= 1 && is_through_other_device(namespace, route));
    let mut routes = Vec::new();
    if !has_other_default {
        routes = multicast::routes(namespace);
    }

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
    for ip in namespace.ip_versions() {
        let gateway = topology.gateway.own(ip.version).addr();
        let to_gateway = Route::on_link(IpNet::from(gateway), interface.clone());
        let default = Route::default_via(gateway).onlink(interface.clone());

        // Use the first address as the source, so that applications that discover their own address
        // by a route lookup find that one, and UDP servers reply from the address that they were
        // contacted on.
        let src = Some(topology.source_addr(namespace, ip.version));
        routes.push(Route { src, ..to_gateway });
        if namespace.has_default_route(ip.version) {
            routes.push(Route { src, ..default });
        }

        // VPN clients such as gluetun build their firewall from the routes, and only admit a packet on an interface
        // that has a route to its destination. The local table comes first, so these carry no traffic.
        for addr in published_addresses(topology, namespace, ip.version) {
            routes.push(Route::on_link(addr.into(), interface.clone()));
        }
    }
    routes
}

/// Removes the default and multicast routes that we have not installed so far. They were withheld because the
/// workload has a default route of its own, which may be among the routes that were too many to read.
fn remove_withheld(routes: &mut Vec<Route>, namespace: &LocalNamespace, present: &[Route]) {
    let multicast = multicast::routes(namespace);
    routes.retain(|route| {
        let competes = route.dest.prefix_len() == 0 || multicast.contains(route);
        let copy = route.clone().in_table(GIVEN_ROUTES);
        !competes || same_destination(present, &copy).is_some()
    });
}

/// The addresses at which connections to published ports arrive through the gateway interface.
fn published_addresses(
    topology: &Topology,
    namespace: &LocalNamespace,
    version: IpVersion,
) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for workload in &namespace.workloads {
        if workload.has_published_ports() && workload.tap.is_none() {
            addresses.insert(topology.first_addr(workload, version));
            addresses.insert(topology.source_addr(namespace, version));
        }
    }

    // The kernel adds such a route with each IPv6 address, through the interface that has it.
    addresses.retain(|addr| addr.is_ipv4() || !topology.gateway.own(version).contains(addr));
    addresses
}

/// If the namespace is a virtual machine's router, puts back its subnet routes and those of `routes`
/// that were deleted or replaced. Returns how many there were.
fn restore_router(
    netlink: &Netlink,
    namespace: &LocalNamespace,
    routes: &[Route],
    present: &[Route],
) -> Result<usize, LinkError> {
    if namespace.first_workload().tap.is_none() {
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
    namespace: &LocalNamespace,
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
        let metric = fallback_route::metric(namespace, &route);
        netlink.set_unowned_route_with_metric(&route, metric)?;
        netlink.set_unowned_route(&copy)?;
        count += 1;
    }
    Ok(count)
}

/// The operations that remove the routes that we have installed and no longer want.
fn withdrawals(routes: &[Route], present: &[Route]) -> Vec<Op> {
    let mut withdrawn = Vec::new();
    for copy in present.iter().filter(|route| route.table == GIVEN_ROUTES) {
        if routes.iter().any(|route| route.dest == copy.dest) {
            continue;
        }

        // If the workload has replaced the route, the deletion matches nothing and is harmless.
        withdrawn.extend([
            copy.clone().in_table(multicast::table_for(copy.dest)),
            copy.clone(),
        ]);
    }

    withdrawn
        .into_iter()
        .map(|route| Op::new(Change::DeleteRoute { route }))
        .collect()
}

/// The operation that deletes the kernel's route to the gateway's subnet, if there is one. Only the gateway
/// can be reached through it, and it would shadow real hosts in the same range.
fn gateway_subnet_route(
    topology: &Topology,
    namespace: &LocalNamespace,
    present: &[Route],
) -> Option<Op> {
    let subnet = topology.gateway.own(IpVersion::V4);
    let route = Route {
        src: Some(namespace.bridge_addr.into()),
        ..Route::on_link(subnet, namespace.gateway_interface.clone())
    };
    present
        .contains(&route)
        .then(|| Op::new(Change::DeleteRoute { route }))
}

fn same_destination<'a>(all: &'a [Route], route: &Route) -> Option<&'a Route> {
    all.iter()
        .find(|other| other.table == route.table && other.dest == route.dest)
}

fn has_same_path(one: &Route, other: &Route) -> bool {
    one.dev == other.dev && one.via == other.via && one.src == other.src
}

/// The table that records who owns each gateway address. It is the first of the tables that we
/// reconcile.
const ADDRESS_OWNERS: u32 = *delivery::TABLES.start() - 1;
/// The table that holds a copy of every route installed in the main table.
const GIVEN_ROUTES: u32 = ADDRESS_OWNERS - 1;
