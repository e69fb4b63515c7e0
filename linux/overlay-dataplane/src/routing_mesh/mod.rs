//! nf_tables rules of the node's namespace for published ports.
//!
//! ```text
//!   client ──▶ ingress node X: hash → node Y; destination := (Y, X) ──ingress network──▶ backend node Y   `ingress_node`
//!   Y: destination := a local task; the connection's mark names X                                        `backend_node`
//!   the nodes and tasks of each port                                                                     `port_maps`
//!   reply: task ──▶ Y: mark → policy rule ──ingress network──▶ X: the original destination as source ──▶ client
//!
//!   TCP over IPv4: hash → task T of Y; destination := (Y, T, X), which Y forwards without these rules    `direct_tasks`
//! ```
//!
//! Only destinations are translated, so the task sees the client's own address. X selects Y by a
//! hash, weighted with the number of ready tasks, and Y selects one of its tasks; for TCP over
//! IPv4, X selects the task. Connection tracking keeps established connections where they are.
//!
//! All chains exist once per IP version. Chains of the type `filter` see every packet, so the first
//! condition of a rule is one that few packets fulfil; the name of a device is the most expensive
//! condition.

mod backend_node;
mod control_ports;
mod egress;
mod ingress_node;
mod port_maps;

use std::collections::BTreeMap;

use ipnet::IpNet;
use overlay_lb::swarm::PortKey;
use overlay_linux::{link::IpVersion, nft::Ruleset};

pub(super) use self::port_maps::Destinations;
use super::{
    desired_state::DesiredState, ip_fields::IpFields, mark, mesh_addresses, published_ports::Ports,
};

/// The name of the tables.
const TABLE: &str = "swarm-mesh";

/// The desired tables, without the elements of published ports ([`Destinations::add_port`]).
pub(super) fn ruleset(state: &DesiredState) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let Some(underlay) = &state.underlay else {
        return ruleset;
    };
    for ip in ip_versions(state) {
        if let Some(ingress) = &state.ingress {
            let table = ruleset.table(ip.table(TABLE));
            port_maps::add_chains(table, ip);
            ingress_node::add_chains(table, state, ingress, ip);
            backend_node::add_chains(table, state, underlay, ip);
        }
        let gateway = ruleset.table(ip.table("swarm-gateway"));
        egress::add_chains(gateway, state, underlay, ip);
        control_ports::add_chains(gateway, state, underlay, ip);
    }
    ruleset
}

/// Where connections to published ports are translated to, for each IP version.
pub(super) fn destinations(state: &DesiredState) -> Vec<Destinations> {
    let ingress = state.ingress.iter().filter(|_| state.underlay.is_some());
    ingress
        .flat_map(|ingress| ip_versions(state).map(|ip| Destinations::new(state, ingress, ip)))
        .collect()
}

fn ip_versions(state: &DesiredState) -> impl Iterator<Item = IpFields> {
    [IpFields::V4, IpFields::V6]
        .into_iter()
        .filter(|ip| state.gateway.own(ip.version).is_some())
}

/// The networks of connections to nodes that serve a port, for each published port (protocol number
/// and port).
pub(super) fn serving_node_subnets(
    state: &DesiredState,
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
        for node in backends.nodes.keys() {
            let peer = ingress.peers.get(node.as_str());
            let number = peer.and_then(|peer| mark::host_part(peer.address, ingress.address));
            let versions = [IpVersion::V4, IpVersion::V6];
            networks.extend(
                versions
                    .iter()
                    .filter_map(|ip| mesh_addresses::to_node(number?, *ip)),
            );
            let tasks = backends.serving.values().filter(|task| task.node == *node);
            networks.extend(tasks.filter_map(|task| {
                let task = mark::host_part(task.address, ingress.address)?;
                mesh_addresses::direct_subnet(number?, task).map(IpNet::V4)
            }));
        }
        ((protocol.number(), *port), networks)
    });
    ports.collect()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc};

    use overlay_linux::{
        netns::NetNs,
        nft::{ElementData, Family, Set, TableKey},
    };

    use super::*;
    use crate::dataplane::{check, desired_state::HostIpv6};

    fn ruleset(state: &DesiredState) -> Ruleset {
        let mut ruleset = super::ruleset(state);
        for destinations in destinations(state) {
            for (port, backends) in state.published_ports.iter() {
                destinations.add_port(&mut ruleset, *port, backends);
            }
        }
        ruleset
    }

    fn example_state(ipv6: bool, peer_has_ipv6: bool) -> DesiredState {
        let ipv6 = if ipv6 {
            HostIpv6::Enabled {
                accept_ra: Default::default(),
            }
        } else {
            HostIpv6::Disabled
        };
        check::example_state(&Arc::new(NetNs::current().unwrap()), ipv6, peer_has_ipv6)
    }

    #[test]
    fn both_ip_versions_have_the_same_chains() {
        let both = ruleset(&example_state(true, true));
        for table in ["swarm-mesh", "swarm-gateway"] {
            let [ipv4, ipv6] = [Family::Ip, Family::Ip6].map(|family| {
                both.tables[&TableKey::new(family, table)]
                    .chains
                    .keys()
                    .collect::<Vec<_>>()
            });
            assert_eq!(ipv4, ipv6, "{table}");
        }
    }

    #[test]
    fn without_ipv6_there_are_no_tables_of_it() {
        let tables = ruleset(&example_state(false, true)).tables;
        assert!(
            tables.keys().all(|key| key.family == Family::Ip),
            "{:?}",
            tables.keys()
        );
    }

    #[test]
    fn a_node_without_ipv6_gets_no_ipv6_connections() {
        let [without_ipv6, with_ipv6] =
            [false, true].map(|has_ipv6| ruleset(&example_state(true, has_ipv6)));
        assert!(selects_peer(&without_ipv6, Family::Ip));
        assert!(!selects_peer(&without_ipv6, Family::Ip6));
        assert!(selects_peer(&with_ipv6, Family::Ip6));
    }

    /// Datagrams never: programs answer them from another address.
    #[test]
    fn tcp_connections_are_addressed_to_the_task_if_its_node_supports_that() {
        let mut state = example_state(false, false);
        for (is_supported, tcp) in [(true, "240.112.6.2 . 80"), (false, "240.0.3.2 . 40848")] {
            let peers = &mut state.ingress.as_mut().unwrap().peers;
            peers
                .values_mut()
                .for_each(|peer| peer.direct_tasks = is_supported);
            let table = &ruleset(&state).tables[&TableKey::ip(TABLE)];
            let slots = table.sets["slots"].elements.iter();
            let slots: Vec<String> = slots
                .filter_map(|(slot, to)| match to {
                    ElementData::Value(to) => Some(format!("{slot} : {to}")),
                    ElementData::Nothing | ElementData::Verdict(_) => None,
                })
                .collect();
            assert!(
                slots.contains(&format!("6 . 8080 . 1 : {tcp}")),
                "{slots:?}"
            );
            assert!(
                slots.contains(&"17 . 53 . 1 : 240.0.3.2 . 32821".to_owned()),
                "{slots:?}"
            );
        }
    }

    #[test]
    fn the_control_ports_of_nodes_are_closed_for_tasks_at_both_addresses() {
        let mut state = example_state(false, false);
        let peer = state
            .ingress
            .as_mut()
            .unwrap()
            .peers
            .values_mut()
            .next()
            .unwrap();
        peer.control_addr = "198.51.100.7".parse().unwrap();
        let addresses = BTreeSet::from([peer.vtep, peer.control_addr]);
        let expected = addresses
            .into_iter()
            .fold(Set::keys([IpFields::V4.address_type]), Set::member);
        let ruleset = ruleset(&state);
        assert_eq!(
            ruleset.tables[&TableKey::ip("swarm-gateway")].sets["other-nodes"],
            expected
        );
    }

    /// Whether the other node of the example can get connections.
    fn selects_peer(ruleset: &Ruleset, family: Family) -> bool {
        let version = if family == Family::Ip {
            IpVersion::V4
        } else {
            IpVersion::V6
        };
        let peer = mesh_addresses::node_address(2, 3, version).unwrap();
        let slots = &ruleset.tables[&TableKey::new(family, TABLE)].sets["slots"];
        slots
            .elements
            .values()
            .any(|to| format!("{to:?}").contains(&peer.to_string()))
    }
}
