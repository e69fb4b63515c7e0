//! The maps from published ports to DNAT targets. The chains are the same for all ports: when
//! workloads come and go, only elements of these maps change.
//!
//! ```text
//!   ports       protocol . port                            all published ports, also unserved ones
//!   published   protocol . port          → goto pick-N     N: the number of slots of this port
//!   slots       protocol . port . slot   → address . port  slot: a hash of the client
//! ```
//!
//! `overlay-lb` decides which workload is in which slot, by the [`ServicePolicy`] of the service.

use std::net::SocketAddr;

use overlay_lb::swarm::{PortTable, ServicePolicy, ServingTask};
use overlay_linux::{
    link::IpVersion,
    nft::{
        ElementData, Expression, Field, PortBalancer, Ruleset, Set, SlotHash, Statement, Table,
        Type, Value,
    },
};

use super::{TABLE, ipv4_of, mesh_addr};
use crate::{
    PortKey,
    model::{
        ip_fields::IpFields,
        topology::{DesiredState, LocalNamespace, Topology, takes_part_in_mesh},
    },
};

/// Finds the DNAT target of each workload, for one IP version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Destinations<'t> {
    topology: &'t Topology,
    ip: IpFields,
}

impl<'t> Destinations<'t> {
    pub(super) const fn new(topology: &'t Topology, ip: IpFields) -> Self {
        Self { topology, ip }
    }

    pub(crate) const fn version(&self) -> IpVersion {
        self.ip.version
    }

    /// Whether `self` and `other` give every backend of this port the same DNAT target.
    pub(crate) fn has_same_targets(&self, other: &Self, port: &PortTable) -> bool {
        port.serving
            .iter()
            .all(|backend| self.target(backend) == other.target(backend))
    }

    /// `None` if this host cannot reach the workload with this IP version.
    pub(crate) fn target(&self, workload: &ServingTask) -> Option<SocketAddr> {
        let Self { topology, ip } = self;
        let addr = if workload.node == topology.host.as_str() {
            let local = topology.workloads.get(workload.id.as_str())?;
            local
                .ingress
                .map(|_| topology.gateway_addr(local, ip.version))?
        } else {
            let peer = topology.peers.get(workload.node.as_str())?;
            let ingress = topology
                .ingress
                .as_ref()
                .filter(|_| takes_part_in_mesh(peer, ip.version))?;
            mesh_addr(ingress.address, ipv4_of(&workload.addresses)?, ip.version)
        };

        Some(SocketAddr::new(addr, workload.port))
    }

    /// Adds the elements of one port of a service.
    pub(crate) fn add_port(&self, ruleset: &mut Ruleset, port: PortKey, backends: &PortTable) {
        let slots = backends.slots(|workload| self.target(workload).map(Value::from));
        let table = ruleset.table(self.ip.table(TABLE));
        add_elements(table, self.ip, port, backends.policy, &slots);
    }
}

/// Adds the empty maps, and the chains that use them.
pub(super) fn add_maps(table: &mut Table, ip: IpFields) {
    // The rules refer to this set, so it must exist even if no port is published.
    ports(table);
    balancer(ip).add_chains(table, ServicePolicy::CLIENT_ADDRESS_LENS);
}

/// Adds the elements for the host ports of a namespace, except for those that a service has too.
pub(super) fn add_host_ports(
    ruleset: &mut Ruleset,
    state: &DesiredState,
    namespace: &LocalNamespace,
) {
    let topology = &state.topology;

    // Only these copies of the workloads lack the ports that other programs hold.
    let members = namespace.workloads.iter();
    for workload in members.filter_map(|member| topology.workloads.get(&member.id)) {
        for port in workload
            .host_ports
            .iter()
            .filter(|port| !state.tables.ports.contains_key(&port.key()))
        {
            for &ip in topology.gateway.ip_versions() {
                let target =
                    SocketAddr::new(topology.gateway_addr(workload, ip.version), port.target);
                let table = ruleset.table(ip.table(TABLE));
                add_elements(
                    table,
                    ip,
                    port.key(),
                    ServicePolicy::PerConnection,
                    &[target.into()],
                );
            }
        }
    }
}

/// The statement that DNATs to one of the port's workloads. Evaluation continues if there is none.
pub(super) fn dnat(ip: IpFields) -> Statement {
    balancer(ip).translate()
}

pub(crate) fn key(port: PortKey) -> Value {
    Value::concat([port.protocol.number().into(), Value::from(port.port)])
}

fn add_elements(
    table: &mut Table,
    ip: IpFields,
    port: PortKey,
    policy: ServicePolicy,
    slots: &[Value],
) {
    ports(table)
        .elements
        .insert(key(port), ElementData::Nothing);
    balancer(ip).add_port(
        table,
        port.protocol.number(),
        port.port,
        slot_hash(policy),
        slots,
    );
}

const fn slot_hash(policy: ServicePolicy) -> SlotHash {
    match policy {
        ServicePolicy::PerConnection | ServicePolicy::PreferLocal => SlotHash::ClientSocket,
        ServicePolicy::ClientAddress => SlotHash::ClientAddress,
    }
}

/// Returns the set of published ports, creating it if necessary.
fn ports(table: &mut Table) -> &mut Set {
    let set = table.sets.entry(PORTS.to_owned());
    set.or_insert_with(|| Set::keys([Type::Protocol, Type::Port]))
}

fn balancer(ip: IpFields) -> PortBalancer<'static> {
    PortBalancer {
        ports: "published",
        slots: "slots",
        chains: "pick",
        source: ip.source,
        seed: HASH_SEED,
        destination: vec![ip.address_type, Type::Port],
    }
}

/// The name of the set of all published ports.
pub(super) const PORTS: &str = "ports";
/// The same on all hosts, so that they select the same slot for a client.
const HASH_SEED: u32 = 0xfeed;

/// The key by which a packet is looked up in [`PORTS`].
pub(super) fn protocol_and_port() -> Expression {
    Expression::concat([Field::L4Protocol, Field::TransportDestination])
}
