//! Moves an overlay network out of a subnet that the hosts use, which Docker tolerates and we do not.

use std::net::IpAddr;

use ipnet::IpNet;
use swarm_state::spec::{IpamConfig, NetworkSpec};

use super::snapshot::Snapshot;

/// Marks a network that has moved, and lists its former subnets.
pub(super) const MOVED_LABEL: &str = "migrated.subnets";

pub(super) fn of(spec: &NetworkSpec) -> Vec<IpNet> {
    spec.subnets()
        .iter()
        .filter_map(|config| config.subnet.parse().ok())
        .collect()
}

pub(super) fn list(spec: &NetworkSpec) -> String {
    Vec::from_iter(of(spec).iter().map(IpNet::to_string)).join(",")
}

/// Includes the nodes that are down, which could not join a swarm that has their address in a subnet.
pub(super) fn node_addresses(snapshot: &Snapshot) -> Vec<IpNet> {
    snapshot
        .current_nodes()
        .iter()
        .filter_map(|node| node.addr.parse::<IpAddr>().ok())
        .map(IpNet::from)
        .collect()
}

pub(super) fn pools_cover_a_node(snapshot: &Snapshot) -> bool {
    let pools = snapshot.swarm.default_addr_pool.iter();
    let pools: Vec<IpNet> = pools.filter_map(|pool| pool.parse().ok()).collect();
    overlap(&pools, &node_addresses(snapshot))
}

pub(super) fn overlap(some: &[IpNet], others: &[IpNet]) -> bool {
    some.iter()
        .any(|a| others.iter().any(|b| a.contains(b) || b.contains(a)))
}

/// The specifications to try in turn until the swarm accepts one, since only it knows all networks of its hosts.
///
/// Left to itself, the swarm could choose a subnet that is too small, or that a later network or node needs.
pub(super) fn candidates(spec: &NetworkSpec, snapshot: &Snapshot) -> Vec<NetworkSpec> {
    let mut taken = node_addresses(snapshot);
    let mut candidates = Vec::new();
    if !overlap(&of(spec), &taken) {
        candidates.push(spec.clone());
    }

    taken.extend(snapshot.networks.iter().flat_map(of));
    let pools = snapshot
        .swarm
        .default_addr_pool
        .iter()
        .map(String::as_str)
        .chain(PRIVATE_POOLS);
    for pool in pools.filter_map(|pool| pool.parse().ok()) {
        candidates
            .extend(std::iter::from_fn(|| moved(spec, pool, &mut taken)).take(CANDIDATES_PER_POOL));
    }
    candidates
}

/// Gives the network the next free subnets of the same sizes. The swarm chooses those for IPv6.
fn moved(spec: &NetworkSpec, pool: IpNet, taken: &mut Vec<IpNet>) -> Option<NetworkSpec> {
    let mut configs = Vec::new();
    for old in of(spec).iter().filter(|old| old.addr().is_ipv4()) {
        let new = pool
            .subnets(old.prefix_len())
            .ok()?
            .find(|new| !overlap(&[*new], taken))?;
        taken.push(new);

        let mut config = IpamConfig::default();
        config.subnet = new.to_string();
        configs.push(config);
    }

    let mut moved = spec.clone();
    moved.ipam.as_mut()?.config = configs;
    moved.labels.insert(MOVED_LABEL.to_owned(), list(spec));
    Some(moved)
}

/// For hosts whose network covers the start of the swarm's own pools.
const PRIVATE_POOLS: [&str; 3] = ["10.192.0.0/10", "172.24.0.0/13", "192.168.128.0/17"];
const CANDIDATES_PER_POOL: usize = 128;

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_network_keeps_its_size_and_avoids_absent_nodes_and_other_networks() {
        let network =
            |subnet| from_value(json!({"IPAM": {"Config": [{"Subnet": subnet}]}})).unwrap();
        let node = |addr| {
            from_value(json!({"id": "", "host": addr, "addr": addr, "is_ready": false, "spec": {}}))
                .unwrap()
        };
        let snapshot = Snapshot {
            swarm: from_value(json!({"DefaultAddrPool": ["10.0.0.0/8"]})).unwrap(),
            networks: vec![network("10.0.0.0/16"), network("10.1.5.0/24")],
            nodes: vec![node("10.0.1.7"), node("10.2.0.1")],
            ..Snapshot::default()
        };

        let first = |index: usize| list(&candidates(&snapshot.networks[index], &snapshot)[0]);
        assert_eq!([first(0), first(1)], ["10.3.0.0/16", "10.1.5.0/24"]);
    }
}
