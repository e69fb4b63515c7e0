//! The routes in a workload's namespace.
//!
//! The main table belongs to the workload. It gets each route once. If it replaces or deletes one,
//! for example to send everything through a VPN, we must not undo that.
//!
//! A table that no rule selects has a copy of each route that was given. The kernel deletes the
//! copy with its link or source address. So a route is given again exactly if the kernel has
//! removed it, also by a data plane that has restarted.

use ipnet::IpNet;
use overlay_linux::link::{Desired, LinkError, Netlink, Route};

use crate::{
    link_names::gateway_interface_name,
    links, multicast,
    routing_mesh::delivery,
    topology::{LocalWorkload, Topology},
};

/// Adds what is missing. The workload's links must exist. Returns the number of changes.
pub(crate) fn sync(topology: &Topology, workload: &LocalWorkload) -> Result<usize, LinkError> {
    let netlink = Netlink::open_in(&workload.netns).map_err(links::open_error)?;
    let given = give_routes(&netlink, initial_routes(topology, workload))?;

    let mut desired = Desired::default();
    if workload.has_published_ports() {
        let own_rules = netlink.rules_of_others()?;
        delivery::add_routes(&mut desired, topology, workload, &own_rules);
    }
    let ownership = links::ownership_of_links()
        .with_tables(delivery::TABLE..=delivery::TABLE)
        .with_rules(delivery::RULE_PREFERENCES);
    let for_replies = netlink.reconcile(&ownership, &desired)?;

    match for_replies.failed.into_iter().next() {
        Some((_, error)) => Err(error),
        None => Ok(given + for_replies.done.len()),
    }
}

/// The routes with which a workload starts.
fn initial_routes(topology: &Topology, workload: &LocalWorkload) -> Vec<Route> {
    let mut routes = Vec::new();
    for link in topology.interfaces(workload) {
        routes.extend(multicast::routes(topology, workload, link.index));
    }
    if !workload.is_on_gateway_bridge() {
        return routes;
    }

    let interface = gateway_interface_name(workload);
    for ip in topology.gateway.ip_versions() {
        let gateway = topology.gateway.own(ip.version).addr();
        let to_gateway = Route::on_link(IpNet::from(gateway), interface.clone());
        let default = Route::default_via(gateway).onlink(interface.clone());

        // A program that asks the routing table for its own address gets the first one, and a UDP
        // server replies from the address at which it was asked.
        let src = Some(topology.first_addr(workload, ip.version));
        routes.extend([to_gateway, default].map(|route| Route { src, ..route }));
    }
    routes
}

/// Adds the routes that have not been given yet, and returns their number.
fn give_routes(netlink: &Netlink, routes: Vec<Route>) -> Result<usize, LinkError> {
    let present = netlink.routes_of_all_tables()?;
    let find = |route: &Route| {
        let mut all = present.iter();
        all.find(|it| it.table == route.table && it.dest == route.dest)
    };

    let mut count = 0;
    for route in routes {
        let copy = route.clone().in_table(GIVEN_ROUTES);
        let former_copy = find(&copy);
        if former_copy.is_some_and(|it| has_same_path(it, &route)) {
            continue;
        }

        // A route to this destination is the workload's own, unless it is the one given before.
        let is_replaced = find(&route)
            .is_some_and(|it| former_copy.is_none_or(|former| !has_same_path(former, it)));
        if !is_replaced {
            netlink.set_unowned_route(&route)?;
        }
        netlink.set_unowned_route(&copy)?;
        count += 1;
    }
    Ok(count)
}

fn has_same_path(one: &Route, other: &Route) -> bool {
    one.dev == other.dev && one.via == other.via && one.src == other.src
}

/// The table with the copies.
const GIVEN_ROUTES: u32 = delivery::TABLE + 1;
