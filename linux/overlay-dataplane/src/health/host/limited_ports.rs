//! Published ports that are limited to interfaces or addresses which the host does not have.
//!
//! The limit is not rejected, because hosts differ and an interface can appear later. But a typing error closes
//! the port without any sign.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use crate::{Cause, Finding, PublishOn, health::names::list_names, model::topology::Topology};

/// Returns one finding for each limit that does not do what it says.
pub(super) fn examine(topology: &Topology) -> Vec<Finding> {
    // A service may have thousands of ports, which all share its limit.
    let mut ports_by_limit: BTreeMap<_, (&PublishOn, BTreeSet<String>)> = BTreeMap::new();
    for (key, limit) in &topology.publish_on {
        let (_, ports) = ports_by_limit
            .entry((&limit.interfaces, &limit.networks))
            .or_insert_with(|| (limit, BTreeSet::new()));
        ports.insert(key.port.to_string());
    }

    ports_by_limit
        .into_values()
        .filter_map(|(limit, ports)| examine_limit(topology, limit, &list_names(ports)))
        .collect()
}

fn examine_limit(topology: &Topology, limit: &PublishOn, ports: &str) -> Option<Finding> {
    let mut devices: BTreeSet<&str> = topology
        .underlay
        .devices
        .iter()
        .map(String::as_str)
        .collect();
    devices.insert("lo");

    for name in limit
        .interfaces
        .iter()
        .filter(|name| !devices.contains(name.as_str()))
    {
        if let Some(meant) = devices
            .iter()
            .find(|device| device.eq_ignore_ascii_case(name))
        {
            let problem = format!(
                "port {ports} is published on the interface {name}, but this node's is called {meant}, so the port \
                 is closed there"
            );
            let remedy = format!("Replace {name} with {meant} in publish-on");
            return Some(Finding::new(Cause::UnknownInterface, problem, remedy).about(name));
        }
    }

    // A list that covers hosts of several kinds has entries that match nothing here, and an address may be meant
    // to open the port on one host only.
    let is_open = limit
        .interfaces
        .iter()
        .any(|name| devices.contains(name.as_str()))
        || limit
            .networks
            .iter()
            .any(|network| is_used_in_cluster(topology, network));
    let networks = limit.networks.iter().map(ToString::to_string);
    let entries = list_names(limit.interfaces.iter().cloned().chain(networks));
    if is_open || entries.is_empty() {
        return None;
    }

    let finding = Finding::new(
        Cause::UnknownInterface,
        format!(
            "port {ports} is published only on {entries}, but no interface of this node that clients can reach has \
             such a name or address, so the port is closed to other machines here"
        ),
        format!(
            "Correct publish-on; this node's interfaces are {}",
            list_names(devices)
        ),
    );

    // We have the addresses of the other hosts, but not the names of their interfaces.
    if limit.interfaces.is_empty() || topology.peers.is_empty() {
        Some(finding.about(entries))
    } else {
        Some(finding.about(entries).into_note())
    }
}

fn is_used_in_cluster(topology: &Topology, network: &IpNet) -> bool {
    let underlay = &topology.underlay;
    let of_peers = topology
        .peers
        .values()
        .flat_map(|peer| &peer.profile.addresses);

    network.addr().is_loopback()
        || underlay
            .addresses
            .iter()
            .any(|(addr, _)| network.contains(addr))
        || underlay
            .other_addresses
            .iter()
            .chain(of_peers)
            .any(|addr| network.contains(addr))
}
