//! Checks the requests of the routing mesh a second time, in the namespace of their workload.
//!
//! The entry host has already checked them, but its rules are out of date if its data plane is stopped
//! or cut off. We drop rather than reject, because it may just as well be ahead of us, and then the
//! client's retransmission succeeds.

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Table, Verdict};

use super::{
    matches::{BETWEEN_CONNTRACK_AND_DNAT, accept_subnets, both, request_filter},
    published::port,
};
use crate::{
    kernel::{
        boundary::checkpoints::deny,
        routing_mesh::{mesh_network, port_key},
    },
    model::topology::{LocalNamespace, MeshAccess, Topology},
};

pub(super) fn add_chains(table: &mut Table, topology: &Topology, namespace: &LocalNamespace) {
    let mut to_workloads = Vec::new();
    let mut limits_clients = false;
    for workload in &namespace.workloads {
        let (Some(endpoint), Some(access)) = (workload.ingress, &workload.mesh_access) else {
            continue;
        };

        let name = format!("mesh-{}", endpoint.address);
        for ip in topology.gateway.ip_versions() {
            let request = Rule::new()
                .when_in_network(ip.destination, mesh_network(ip.version))
                .when(Field::EtherDestination, endpoint.mac);
            to_workloads.push(request.goto(name.clone()));
        }
        table.chain(name, workload_chain(access));
        limits_clients |= access.iter().any(|access| access.clients.is_some());
    }

    if !to_workloads.is_empty() {
        let mut requests = request_filter(Verdict::Accept);
        requests.rules.extend(to_workloads);

        // If all clients are welcome, only new connections can be dropped, and a NAT chain sees just those.
        if !limits_clients {
            requests.base = Some(BaseChain::nat(Hook::Prerouting, BETWEEN_CONNTRACK_AND_DNAT));
        }
        table.chain("mesh-requests", requests);
    }
}

fn workload_chain(access: &[MeshAccess]) -> Chain {
    // Denials come last, because several published ports with different clients can share a target.
    let mut chain = Chain::regular();
    let mut denials = Vec::new();
    for MeshAccess { ports, clients } in access {
        let to_ports = Rule::new().when_in(port(), ports.iter().copied().map(port_key));
        let Some(clients) = clients else {
            chain.rules.push(to_ports.verdict(Verdict::Accept));
            continue;
        };

        for accept in accept_subnets(clients, |ip| ip.client) {
            chain.rules.push(both(&to_ports, &accept));
        }
        denials.push(deny(to_ports));
    }

    // The reset of a revoked client tells the server that the connection is over.
    let reset = Rule::new()
        .when_any_bit(Field::CtState, Field::ESTABLISHED)
        .when_any_bit(Field::TcpFlags, Field::RST);
    chain.rules.push(reset.verdict(Verdict::Accept));
    chain.rules.extend(denials);

    // Connections to a port that is no longer published may finish.
    chain.rule(deny(Rule::new().when_any_bit(Field::CtState, Field::NEW)))
}
