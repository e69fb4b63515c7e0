//! nf_tables rules of the host's namespace for published ports.
//!
//! ```text
//!   client ──▶ ingress host X: hash → host Y; destination := (Y, X) ──ingress network──▶ backend host Y   `ingress_host`
//!   Y: destination := a local workload; the connection's mark names X                                        `backend_host`
//!   the hosts and workloads of each port                                                                     `port_maps`
//!   reply: workload ──▶ Y: mark → policy rule ──ingress network──▶ X: the original destination as source ──▶ client
//!
//!   TCP over IPv4: hash → workload T of Y; destination := (Y, T, X), which Y forwards without these rules    `direct_workloads`
//! ```
//!
//! Only destinations are translated, so the workload sees the client's own address. X selects Y by a
//! hash, weighted with the number of ready workloads, and Y selects one of its workloads; for TCP over
//! IPv4, X selects the workload. Connection tracking keeps established connections where they are.
//!
//! All chains exist once per IP version. Chains of the type `filter` see every packet, so the first
//! condition of a rule is one that few packets fulfil; the name of a device is the most expensive
//! condition.

mod backend_host;
mod control_ports;
mod egress;
mod ingress_host;
mod port_maps;

use std::collections::BTreeMap;

use ipnet::IpNet;
use overlay_lb::swarm::PortKey;
use overlay_linux::{link::IpVersion, nft::Ruleset};

pub(crate) use self::port_maps::Destinations;
use crate::{ip_fields::IpFields, mark, mesh_addresses, tables::Ports, topology::Topology};

/// The name of the tables.
const TABLE: &str = "swarm-mesh";

/// The desired tables, without the elements of published ports ([`Destinations::add_port`]).
pub(crate) fn ruleset(state: &Topology) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let underlay = &state.underlay;
    for ip in ip_versions(state) {
        if let Some(ingress) = &state.ingress {
            let table = ruleset.table(ip.table(TABLE));
            port_maps::add_chains(table, ip);
            ingress_host::add_chains(table, state, ingress, ip);
            backend_host::add_chains(table, state, underlay, ip);
        }
        let gateway = ruleset.table(ip.table("swarm-gateway"));
        egress::add_chains(gateway, state, underlay, ip);
        control_ports::add_chains(gateway, state, underlay, ip);
    }
    ruleset
}

/// Where connections to published ports are translated to, for each IP version.
pub(crate) fn destinations(state: &Topology) -> Vec<Destinations> {
    let ingress = state.ingress.iter();
    ingress
        .flat_map(|ingress| ip_versions(state).map(|ip| Destinations::new(state, ingress, ip)))
        .collect()
}

fn ip_versions(state: &Topology) -> impl Iterator<Item = IpFields> {
    [IpFields::V4, IpFields::V6]
        .into_iter()
        .filter(|ip| state.gateway.own(ip.version).is_some())
}

/// The networks of connections to hosts that serve a port, for each published port (protocol number
/// and port).
pub(crate) fn serving_host_subnets(
    state: &Topology,
    ports: &Ports,
) -> BTreeMap<(u8, u16), Vec<IpNet>> {
    let Some(ingress) = &state.ingress else {
        return BTreeMap::new();
    };
    let ports = ports
        .iter()
        .filter(|(_, backends)| !backends.nodes.is_empty());
    let ports = ports.map(|(PortKey { protocol, port, .. }, backends)| {
        let mut networks = Vec::new();
        for host in backends.nodes.keys() {
            let peer = ingress.peers.get(host.as_str());
            let number = peer.and_then(|peer| mark::host_part(peer.address, ingress.address));
            let versions = [IpVersion::V4, IpVersion::V6];
            networks.extend(
                versions
                    .iter()
                    .filter_map(|ip| mesh_addresses::to_host(number?, *ip)),
            );
            let workloads = backends
                .serving
                .iter()
                .filter(|workload| workload.node == *host);
            networks.extend(workloads.filter_map(|workload| {
                let workload = mark::host_part(
                    *workload.addresses.iter().find(|it| it.is_ipv4())?,
                    ingress.address,
                )?;
                mesh_addresses::direct_subnet(number?, workload).map(IpNet::V4)
            }));
        }
        ((protocol.number(), *port), networks)
    });
    ports.collect()
}
