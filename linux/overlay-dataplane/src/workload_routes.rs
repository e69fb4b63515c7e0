//! The routes in a workload's namespace.
//!
//! The main table belongs to the workload. It gets a default route once. If it replaces or deletes
//! that, for example to send everything through a VPN, we must not undo it.

use ipnet::IpNet;
use overlay_linux::link::{Desired, IpVersion, LinkError, Netlink, Route};

use crate::{
    link_names::gateway_interface_name,
    links,
    routing_mesh::delivery,
    topology::{LocalWorkload, Topology},
};

/// Adds what is missing. The workload's links must exist. Returns the number of changes.
pub(crate) fn sync(topology: &Topology, workload: &LocalWorkload) -> Result<usize, LinkError> {
    if !workload.is_on_gateway_bridge() {
        return Ok(0);
    }
    let netlink = Netlink::open_in(&workload.netns).map_err(links::open_error)?;

    let present = netlink.routes()?;
    let mut changes = 0;
    for ip in topology.gateway.ip_versions() {
        for route in initial_routes(topology, workload, ip.version, &present) {
            netlink.set_unowned_route(&route)?;
            changes += 1;
        }
    }

    let mut desired = Desired::default();
    if workload.has_published_ports() {
        delivery::add_routes(&mut desired, topology, workload);
    }
    let ownership = links::ownership_of_links()
        .with_tables(delivery::TABLE..=delivery::TABLE)
        .with_rules(delivery::RULE_PREFERENCE..=delivery::RULE_PREFERENCE);
    let for_replies = netlink.reconcile(&ownership, &desired)?;

    match for_replies.failed.into_iter().next() {
        Some((_, error)) => Err(error),
        None => Ok(changes + for_replies.done.len()),
    }
}

/// The routes that the main table needs, unless it has had them before.
///
/// Both have the first address as their source. So a program that asks the routing table for its
/// own address gets that one, and a UDP server replies from the address at which it was asked.
fn initial_routes(
    topology: &Topology,
    workload: &LocalWorkload,
    version: IpVersion,
    present: &[Route],
) -> Vec<Route> {
    let interface = gateway_interface_name(workload);
    let gateway = topology.gateway.own(version).addr();
    let src = Some(topology.first_addr(workload, version));

    // The kernel deletes this route with the link or the source address. So its presence says that
    // the table was prepared, also for a data plane that has restarted.
    let to_gateway = Route {
        src,
        ..Route::on_link(IpNet::from(gateway), interface.clone())
    };
    if present.contains(&to_gateway) {
        return Vec::new();
    }

    let default = Route {
        src,
        ..Route::default_via(gateway).onlink(interface)
    };
    let has_own_default = present
        .iter()
        .any(|it| it.dest == default.dest && it.via != default.via);
    if has_own_default {
        return vec![to_gateway];
    }
    vec![default, to_gateway]
}
