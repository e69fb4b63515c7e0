//! The routing mesh, which makes a published port available on every host while preserving the
//! client's address.
//!
//! TCP, UDP and SCTP all take the same path, over IPv4 and IPv6. In this example a client contacts
//! host X, whose ingress address is 10.0.0.2, and is served by workload W on host Y. W has 10.0.0.9
//! in the ingress network and 10.0.1.5 on `eth0`.
//!
//! ```text
//!                                   request                        reply
//!                                   source       destination       source          destination
//!   client
//!     │                             198.51.100.7 192.0.2.2:8080    192.0.2.2:8080  198.51.100.7
//!   host X     selects W; DNAT to the mesh address of X and W                      (`entry`)
//!     │ ingress network (VXLAN)     198.51.100.7 0.0.0.11:80       0.0.0.11:80     198.51.100.7
//!   host Y     forwards without state: by W's MAC address, and back to X           (`forwarding`)
//!     │ W's gateway interface       198.51.100.7 0.0.0.11:80       0.0.0.11:80     198.51.100.7
//!   W's namespace   DNAT to W's first address; a mark routes the reply back        (`delivery`)
//!     │                             198.51.100.7 10.0.1.5:80       10.0.1.5:80     198.51.100.7
//!   W's program
//! ```
//!
//! The *mesh address* is the XOR of the two ingress addresses: 10.0.0.2 ^ 10.0.0.9 = 0.0.0.11 (see
//! [`addresses`]). On X it identifies the workload. On Y, XORing it with W's address recovers X, so
//! replies find their way back without any state. It also keeps connections apart that share a
//! client port but enter through different hosts.
//!
//! Two workloads in one namespace can have the same mesh address for different entry hosts. To tell
//! them apart, frames on the gateway interface carry W's MAC address as their destination in both
//! directions.
//!
//! In the tunnel, requests go to W's [`request_mac`] instead, which no later holder of 10.0.0.9 has.
//!
//! If X selects a local workload, or the port is a host port, the tunnel is skipped: the DNAT
//! target is the workload's address on the gateway bridge, and everything else is the same.
//!
//! Of the two hosts, only X tracks the connection and runs its firewall on it, so a firewall rule
//! affects exactly the connections that enter at that host. [`forward_chains`] and [`input_rules`] make
//! it close the ports that it would close under Docker. Local processes and workloads go through the same
//! DNAT as other clients, except that a source address that is meaningless on other hosts is SNATed.

mod addresses;
pub(crate) mod delivery;
mod entry;
pub(crate) mod forward_chains;
pub(crate) mod forwarding;
pub(crate) mod input_rules;
mod port_maps;
mod served_ports;
pub(crate) mod unserved;
pub(crate) mod uplink_routes;
pub(crate) mod uplinks;

use overlay_linux::nft::Ruleset;

pub(crate) use self::{
    addresses::{
        LOOPBACK_CLIENT, MESH_PREFIX, host_addr, ipv4_of, is_usable_ingress, masqueraded_clients,
        mesh_addr, mesh_network, neighbour_addr, request_mac, workload_of_mesh_addr,
    },
    entry::{DNAT_PRIORITY, kept_ports},
    forward_chains::can_rewrite_packets,
    port_maps::{Destinations, key as port_key},
    served_ports::ServedPorts,
};
use crate::{
    kernel::link_indexes::LinkIndexes,
    model::topology::{DesiredState, LocalNamespace, Topology},
};

/// Adds the host's tables, except for what [`add_namespace`] and [`Destinations::add_port`] add.
pub(crate) fn add_tables(ruleset: &mut Ruleset, topology: &Topology) {
    for &ip in topology.gateway.ip_versions() {
        let table = ruleset.table(ip.table(TABLE));
        port_maps::add_maps(table, ip);
        entry::add_chains(table, topology, ip);
        forward_chains::add_rewrites(table, topology, ip);
        uplinks::add_chains(table, topology);
    }

    forwarding::add_map(ruleset);
}

/// Adds the published ports of a namespace to the host's tables. Its links must already exist.
pub(crate) fn add_namespace(
    ruleset: &mut Ruleset,
    state: &DesiredState,
    namespace: &LocalNamespace,
    indexes: &LinkIndexes,
) {
    if namespace.has_published_ports() {
        port_maps::add_host_ports(ruleset, state, namespace);
        forwarding::add_chains(ruleset, &state.topology, namespace, indexes);
    }
}

/// The DNAT targets for each IP version.
pub(crate) fn destinations(topology: &Topology) -> impl Iterator<Item = Destinations<'_>> {
    let versions = topology.gateway.ip_versions().iter();
    versions.map(|ip| Destinations::new(topology, *ip))
}

/// Whether the [`destinations`] of two topologies may differ for some workload.
pub(crate) fn may_have_other_targets(before: &Topology, after: &Topology) -> bool {
    before.peers != after.peers
        || before.ingress != after.ingress
        || before.gateway != after.gateway
        || after
            .changed_workloads(before)
            .any(|workload| workload.ingress.is_some())
}

/// The name of the tables.
pub(super) const TABLE: &str = "swarm-mesh";
