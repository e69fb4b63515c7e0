//! The forwarding tables of the tunnels in user space. All local endpoints are behind one port, and the
//! kernel has already checked their frames.

use overlay_core::{Location, Network};
use overlay_linux::userspace::PORT;

use crate::{
    MacAddr, NetworkId,
    model::topology::{DesiredState, IngressNetwork, OverlayNetwork, Topology},
};

pub(super) fn of_network(
    state: &DesiredState,
    id: &NetworkId,
    network: &OverlayNetwork,
) -> Network {
    let topology = &state.topology;

    let mut table = Network::default();
    table.mtu = Some(topology.mtu_of(network));
    table.flood = true;
    for remote in state.tables.remote_of(id).keys() {
        table.add_remote(remote.vtep, remote.mac, [remote.ip]);
    }
    for (_, interface) in topology.interfaces_in(id) {
        add_local(&mut table, interface.mac);
    }

    if let Some(ingress) = topology.ingress_named(id) {
        table.flood = false;
        add_hosts_of_mesh(&mut table, topology, ingress);
    }
    table
}

/// Adds the hosts to the ingress network's table, where they are endpoints too.
fn add_hosts_of_mesh(table: &mut Network, topology: &Topology, ingress: &IngressNetwork) {
    // Hosts have permanent neighbour entries for each other. If ARP also found workloads, one of
    // them could address a "reply" to any other, because its source address selects the next hop.
    table.neighbours.clear();

    for peer in topology.peers.values() {
        if let Some(address) = peer.ingress_addr {
            table.add_remote(peer.vtep, MacAddr::from_ipv4(address), []);
        }
    }

    add_local(table, MacAddr::from_ipv4(ingress.address));
    for workload in topology.workloads.values() {
        if let Some(endpoint) = workload.ingress {
            add_local(table, endpoint.request_mac);
        }
    }
}

/// Unlike [`Network::add_local`], this sets up no source guard and leaves ARP to the endpoint.
fn add_local(table: &mut Network, mac: MacAddr) {
    table.forwarding_table.insert(mac, Location::Port(PORT));
}
