//! The maps that lead connections to hosts and workloads. The chains are the same for all ports: when
//! workloads come and go, only elements of these maps change.
//!
//! ```text
//!   ingress host   ports       protocol . port                   (to drop what was not translated)
//!                  published   protocol . port                   → goto pick-N       N: number of slots of this port
//!                  slots       protocol . port . slot            → address . port    slot: hash of the client's address and port
//!   backend host   backends    protocol . internal port          → goto serve-N
//!                  workloads       protocol . internal port . slot   → first-last address . port    slot: another hash
//! ```
//!
//! If the number of slots changes, the port uses another chain. `first-last address` is the network
//! of one workload: the translation replaces the prefix of the destination and keeps the host part,
//! which names the ingress host.

use std::{
    collections::BTreeMap,
    iter::repeat_n,
    net::{IpAddr, SocketAddr},
};

use crate::WorkloadId;
use ipnet::IpNet;
use overlay_lb::{
    Protocol,
    swarm::{PortKey, PortTable, ServingTask},
};
use overlay_linux::{
    link::IpVersion,
    nft::{ElementData, PortBalancer, Ruleset, Set, Table, Type, Value},
};

use super::{TABLE, backend_host::internal_port};
use crate::{
    HostId,
    ip_fields::IpFields,
    mark, mesh_addresses,
    topology::{IngressNetwork, Topology},
};

/// Seeds of the flow hashes. They differ, because the flows that reach a backend host have similar
/// values of the first hash.
const INGRESS_HASH_SEED: u32 = 0xfeed;
const BACKEND_HASH_SEED: u32 = 0x5eed;

/// Where connections to published ports are translated to, for one IP version.
#[derive(Clone, Debug)]
pub(crate) struct Destinations {
    ip: IpFields,
    /// Id of this host.
    this_host: HostId,
    /// The number of this host, and the ingress network with the numbers of workloads.
    own: (Option<u32>, IpNet),
    /// The other hosts by their ids.
    hosts: BTreeMap<HostId, OtherHost>,
    workloads: BTreeMap<WorkloadId, WorkloadAddresses>,
}

/// Where connections from this host to another one go.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct OtherHost {
    /// The destination if the other host selects the workload.
    address: IpAddr,
    /// Its number if this host can select the workload.
    direct: Option<u32>,
}

/// Addresses of a workload on this host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct WorkloadAddresses {
    /// On the gateway bridge.
    bridge: IpAddr,
    /// Its mesh subnet, and in it the address for connections that enter at this host.
    mesh: Option<(IpNet, IpAddr)>,
}

impl Destinations {
    pub(super) fn new(state: &Topology, ingress: &IngressNetwork, ip: IpFields) -> Self {
        let own = mark::host_part(ingress.address.addr(), ingress.address);
        let peers = ingress
            .peers
            .iter()
            .filter(|(_, peer)| peer.ipv6 || ip.version == IpVersion::V4);
        let hosts = peers.filter_map(|(id, peer)| {
            let number = mark::host_part(peer.address, ingress.address)?;
            let address = mesh_addresses::host_address(own?, number, ip.version)?;
            let direct = (peer.direct_workloads && ip.version == IpVersion::V4).then_some(number);
            Some((id.clone(), OtherHost { address, direct }))
        });
        let hosts = hosts.collect();
        let subnets = state.mesh_subnets(ip.version);
        let workloads = state.workloads.iter().filter_map(|(id, workload)| {
            let bridge = state
                .gateway
                .interface(workload.bridge_addr, ip.version)?
                .addr();
            let at_workload = mesh_addresses::workload_address(
                workload.bridge_addr,
                own.unwrap_or_default(),
                ip.version,
            );
            let mesh = subnets
                .get(&workload.bridge_addr)
                .map(|subnet| (*subnet, at_workload));
            Some((id.clone(), WorkloadAddresses { bridge, mesh }))
        });
        let (own, workloads) = ((own, ingress.address), workloads.collect());
        Self {
            ip,
            this_host: state.host.clone(),
            own,
            hosts,
            workloads,
        }
    }

    /// Whether both differ at most in the local workloads.
    pub(crate) fn has_same_hosts(&self, other: &Self) -> bool {
        let Self {
            ip,
            this_host,
            own,
            hosts,
            workloads: _,
        } = self;
        (ip.version, this_host, own, hosts)
            == (other.ip.version, &other.this_host, &other.own, &other.hosts)
    }

    /// Whether the local workloads of a port have the same addresses in both.
    pub(crate) fn has_same_workloads(&self, other: &Self, backends: &PortTable) -> bool {
        backends
            .local
            .iter()
            .all(|(id, _)| self.workloads.get(id.as_str()) == other.workloads.get(id.as_str()))
    }

    /// Adds the elements of one port to the maps in the ruleset.
    pub(crate) fn add_port(
        &self,
        ruleset: &mut Ruleset,
        PortKey { protocol, port, .. }: PortKey,
        backends: &PortTable,
    ) {
        let table = ruleset.table(self.ip.table(TABLE));
        let internal_port = internal_port(port);
        let (mut own, mut from_others) = (Vec::new(), Vec::new());
        for (id, port) in &backends.local {
            let Some(workload) = self.workloads.get(id.as_str()) else {
                continue;
            };
            // Datagrams go to the address on the gateway bridge: programs answer them from there,
            // whatever address they were sent to.
            let (first, last, address) = match workload.mesh {
                Some((subnet, own)) if protocol != Protocol::Udp => {
                    (subnet.network(), subnet.broadcast(), own)
                }
                _ => (workload.bridge, workload.bridge, workload.bridge),
            };
            own.push(Value::from(SocketAddr::new(address, *port)));
            from_others.push(Value::concat([
                first.into(),
                Value::from(*port),
                last.into(),
                Value::from(*port),
            ]));
        }
        let mut destinations = Vec::new();
        for (host, weight) in &backends.nodes {
            if host.as_str() == self.this_host.as_str() {
                destinations.extend_from_slice(&own);
            } else if let Some(other) = self.hosts.get(host.as_str()) {
                let workloads = backends
                    .serving
                    .iter()
                    .filter(|workload| workload.node == *host);
                // Programs answer datagrams from another address than the one that they were sent
                // to.
                let direct = other.direct.filter(|_| protocol == Protocol::Tcp);
                let workloads = workloads
                    .map(|workload| self.direct_address(direct?, workload))
                    .collect::<Option<Vec<_>>>();
                if let Some(workloads) =
                    workloads.filter(|workloads| workloads.len() == usize::from(*weight))
                {
                    destinations.extend(workloads);
                } else {
                    let socket = SocketAddr::new(other.address, internal_port);
                    destinations.extend(repeat_n(Value::from(socket), (*weight).into()));
                }
            }
        }
        let key = Value::concat([protocol.number().into(), Value::from(port)]);
        ports(table).elements.insert(key, ElementData::Nothing);
        // Without destinations, a chain `drop-untranslated…` drops the packet, and the client sends
        // it again.
        ingress_balancer(self.ip).add_port(table, protocol.number(), port, &destinations);
        backend_balancer(self.ip).add_port(table, protocol.number(), internal_port, &from_others);
    }

    /// The address and port of a workload of the host with this number; `None` if a number is too
    /// large.
    fn direct_address(&self, host: u32, workload: &ServingTask) -> Option<Value> {
        let (own, ingress) = self.own;
        let address = mesh_addresses::direct_address(
            own?,
            host,
            mark::host_part(*workload.addresses.iter().find(|it| it.is_ipv4())?, ingress)?,
        )?;
        Some(SocketAddr::new(address.into(), workload.port).into())
    }
}

/// Adds the empty maps, and the chains that use them.
pub(super) fn add_chains(table: &mut Table, ip: IpFields) {
    ports(table);
    ingress_balancer(ip).add_chains(table);
    backend_balancer(ip).add_chains(table);
}

/// The set of published ports; it is added if the table does not have it.
fn ports(table: &mut Table) -> &mut Set {
    table
        .sets
        .entry("ports".to_owned())
        .or_insert_with(|| Set::keys([Type::Protocol, Type::Port]))
}

fn ingress_balancer(ip: IpFields) -> PortBalancer<'static> {
    PortBalancer {
        ports: "published",
        slots: "slots",
        chains: "pick",
        source: ip.source,
        seed: INGRESS_HASH_SEED,
        destination: vec![ip.address_type, Type::Port],
    }
}

fn backend_balancer(ip: IpFields) -> PortBalancer<'static> {
    PortBalancer {
        ports: "backends",
        slots: "workloads",
        chains: "serve",
        source: ip.source,
        seed: BACKEND_HASH_SEED,
        destination: vec![ip.address_type, Type::Port, ip.address_type, Type::Port],
    }
}
