//! The middle hop of the routing mesh, on the workload's host.
//!
//! Packets are forwarded between the ingress device and the workload's gateway link straight from
//! the devices' ingress hooks. They bypass this host's conntrack, routing tables and firewall, and
//! keep their addresses. The source guards already have a chain at each of these hooks, so the rules are
//! in their table and run from there.

use std::net::{IpAddr, Ipv6Addr};

use overlay_linux::nft::{
    Chain, Expression, Field, Rule, Ruleset, Set, Statement, Type, Verdict, VerdictMapRef,
    WritableField,
};

use super::{
    LOOPBACK_CLIENT, addresses::reply_key, host_addr, mesh_addr, mesh_network, neighbour_addr,
};
use crate::{
    AccessPolicy,
    kernel::{link_indexes::LinkIndexes, switch},
    model::{
        link_names::{INGRESS_DEVICE, gateway_link_name, name},
        topology::{IngressEndpoint, LocalNamespace, Topology},
    },
};

/// The rules for the frames that arrive on the ingress device.
pub(crate) fn from_tunnel() -> [Rule; 2] {
    // Requests are dispatched by MAC address, because the mesh address that they are sent to differs
    // for each entry host.
    let to_workload = Rule::new().then(Statement::VerdictMap {
        key: Field::EtherDestination.into(),
        map: VerdictMapRef::Named(WORKLOADS.to_owned()),
    });
    [to_workload, reply_to_loopback()]
}

/// The verdict for the frames that have passed the source guard of a namespace's gateway link.
pub(crate) fn from_namespace(namespace: &LocalNamespace) -> Verdict {
    if namespace.has_published_ports() {
        Verdict::Goto(replies_chain_name(namespace))
    } else {
        Verdict::Accept
    }
}

/// Adds the empty map that [`from_tunnel`] uses.
pub(super) fn add_map(ruleset: &mut Ruleset) {
    ruleset
        .table(switch::table())
        .set(WORKLOADS, Set::verdicts([Type::Ether]));
}

/// Adds the chains of a namespace, skipping missing devices, whose failure has already been reported.
pub(super) fn add_chains(
    ruleset: &mut Ruleset,
    topology: &Topology,
    namespace: &LocalNamespace,
    indexes: &LinkIndexes,
) {
    let Some(link_index) = indexes.of(&gateway_link_name(&namespace.netns)) else {
        return;
    };
    let ingress_device = indexes.of(&name(INGRESS_DEVICE));
    let table = ruleset.table(switch::table());

    // Each endpoint needs both directions: a chain that requests for its MAC address jump to,
    // and rules on the workload's link that send its replies back into the tunnel.
    let mut from_workload = Chain::regular();
    for workload in &namespace.workloads {
        let (Some(endpoint), Some(ingress_device)) = (workload.ingress, ingress_device) else {
            continue;
        };

        let name = format!("mesh-to-{}", endpoint.address);
        let by_mac =
            Set::verdicts([Type::Ether]).verdict(endpoint.request_mac, Verdict::Goto(name.clone()));
        table
            .chain(
                name,
                requests(topology, endpoint, &workload.access, link_index),
            )
            .extend_set(WORKLOADS, by_mac);
        from_workload
            .rules
            .extend(replies(topology, endpoint, ingress_device));
    }

    let to_host = Rule::new().verdict(Verdict::Accept);
    from_workload.rules.extend([reply_to_loopback(), to_host]);
    table.chain(replies_chain_name(namespace), from_workload);
}

fn replies_chain_name(namespace: &LocalNamespace) -> String {
    format!("mesh-from-{}", namespace.bridge_addr)
}

fn requests(
    topology: &Topology,
    endpoint: IngressEndpoint,
    access: &AccessPolicy,
    link_index: u32,
) -> Chain {
    let mut chain = Chain::regular();
    if access.restricts_published_ports() {
        chain.rules = drop_clients_of_down_hosts(topology, endpoint);
    }

    for ip in topology.gateway.ip_versions() {
        chain.rules.push(Rule::new().then(Statement::Forward {
            device: link_index.into(),
            neighbour: neighbour_addr(endpoint.address, ip.version).into(),
        }));
    }
    chain
}

/// Only the entry host can check its own workloads and processes against a policy, and one that is
/// down no longer learns of changes.
fn drop_clients_of_down_hosts(topology: &Topology, endpoint: IngressEndpoint) -> Vec<Rule> {
    let down: Vec<_> = topology
        .peers
        .values()
        .filter(|peer| peer.is_down)
        .filter_map(|peer| peer.ingress_addr)
        .collect();
    if down.is_empty() {
        return Vec::new();
    }

    let mut rules = Vec::new();
    for ip in topology.gateway.ip_versions() {
        let destinations = down
            .iter()
            .map(|host| mesh_addr(*host, endpoint.address, ip.version));
        let sources = down
            .iter()
            .map(|host| host_addr(*host, ip.version))
            .chain([LOOPBACK_CLIENT])
            .filter(|source| ip.matches(*source));
        let request = Rule::new()
            .when_in(ip.destination, destinations)
            .when_in(ip.source, sources);
        rules.push(request.verdict(Verdict::Drop));
    }
    rules
}

/// Forwards a workload's replies to the entry host, which is computed from their source address.
///
/// Whatever source the workload picks, the resulting host reads it as this workload's mesh address,
/// so one workload cannot reply on behalf of another.
fn replies(topology: &Topology, endpoint: IngressEndpoint, ingress_device: u32) -> Vec<Rule> {
    let mut rules = Vec::new();
    for ip in topology.gateway.ip_versions() {
        let entry_host = Expression::from(ip.source).xor(reply_key(endpoint.address, ip.version));
        let is_reply = Rule::new()
            .when_in_network(ip.source, mesh_network(ip.version))
            .when(Field::EtherDestination, endpoint.mac);
        rules.push(is_reply.then(Statement::Forward {
            device: ingress_device.into(),
            neighbour: entry_host,
        }));
    }
    rules
}

/// Diverts replies for a client on `::1` to `lo`. Conntrack is about to restore that destination,
/// and IPv6, which has no `route_localnet`, accepts it on no other device.
fn reply_to_loopback() -> Rule {
    Rule::new()
        .when(Field::Ip6Destination, LOOPBACK_CLIENT)
        .set(WritableField::PacketType, FOR_THIS_HOST)
        .then(Statement::Forward {
            device: LOOPBACK_INDEX.into(),
            neighbour: IpAddr::V6(Ipv6Addr::LOCALHOST).into(),
        })
}

const WORKLOADS: &str = "mesh-workloads";
/// `PACKET_HOST`. It has to be set explicitly, because a bridge port classifies frames for the
/// bridge as `PACKET_OTHERHOST`.
pub(super) const FOR_THIS_HOST: u8 = 0;
/// The index of `lo` in every namespace.
const LOOPBACK_INDEX: u32 = 1;
