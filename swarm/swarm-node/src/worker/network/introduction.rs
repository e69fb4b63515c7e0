//! Holds a new workload back until the servers with `allow-from` in its networks recognise it.
//!
//! A server drops packets from an address that its node has not heard of. Without this wait, an
//! allowed client could lose its first datagram, and a denied one would hang instead of being refused.

use std::collections::BTreeSet;

use swarm_state::{Assignment, NetworkId, NodeId, TaskId};
use tokio::time::timeout;

use super::{NodeNetwork, confirmations::PhaseChange, endpoint_io::CONFIRMATION_TIMEOUT};
use crate::{gossip::members, worker::cluster::ClusterWatch};

/// Waits until the nodes of those servers have applied the workload's endpoint record, which must
/// have been published. Returns immediately in networks without such a server.
///
/// Giving up on a slow or stopped node is safe, because it keeps denying the unknown address.
pub(in crate::worker) async fn introduce(
    cluster: &ClusterWatch,
    network: &NodeNetwork,
    id: TaskId,
) {
    let (Some(agent), Some(assignment)) = (cluster.gossip(), cluster.assignment()) else {
        return;
    };

    let ingress = cluster.ingress_network();
    let mut networks = network.described().endpoints.networks_of(id);
    networks.retain(|network| Some(*network) != ingress);

    let mut peers = nodes_with_protected_servers(&assignment, &networks);
    if peers.is_empty() {
        return;
    }
    peers.remove(&assignment.node);

    // A peer that gossip doesn't list as up cannot confirm anything.
    let stopped_peers = || {
        let mut stopped = peers.clone();
        for member in members(&agent).iter().filter(|member| member.is_up) {
            stopped.remove(&member.node);
        }
        stopped
    };
    let confirmed = async {
        let change = (id, PhaseChange::Starting);
        let request = network.confirmations.request(change, peers.clone());
        request
            .complete_except(stopped_peers, || cluster.members_changed())
            .await;
        drop(request);

        // Servers on this node must recognise the workload too, so wait for our own tables and data plane.
        let mut tables = network.changes();
        tables
            .wait_until(|()| network.is_known_everywhere(id))
            .await;
        network.data_plane.sync().await;
    };

    if timeout(CONFIRMATION_TIMEOUT, confirmed).await.is_err() {
        tracing::warn!(workload = %id, "some nodes have not confirmed a new workload; their services with allow-from drop its packets until they catch up");
    }
}

fn nodes_with_protected_servers(
    assignment: &Assignment,
    networks: &[NetworkId],
) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();

    let protected = assignment
        .services
        .iter()
        .filter(|service| service.access.lists_services());
    for task in protected.flat_map(|service| &service.tasks) {
        if task
            .networks
            .iter()
            .any(|interface| networks.contains(&interface.network_id))
        {
            nodes.insert(task.node);
        }
    }

    for member in &assignment.attachments {
        let service = member.service_id.and_then(|id| assignment.service(id));
        let is_protected = member.has_own_allow_from()
            || assignment.is_closed(member.interface.network_id)
            || service.is_some_and(|service| service.access.lists_services());
        if is_protected && member.is_active() && networks.contains(&member.interface.network_id) {
            nodes.insert(member.node_id);
        }
    }
    nodes
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use swarm_io::files;

    use super::*;

    #[test]
    fn a_client_waits_for_the_node_of_an_attachment_with_its_own_policy() {
        let saved =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.3/assignment.json");
        let mut assignment: Assignment = files::sync::load(&saved).unwrap().unwrap();
        let networks: Vec<NetworkId> = assignment
            .networks
            .iter()
            .map(|network| network.id)
            .collect();
        assert!(nodes_with_protected_servers(&assignment, &networks).is_empty());

        let server = Arc::make_mut(&mut assignment.attachments[0]);
        server.report.has_allow_from = true;
        let expected = BTreeSet::from([server.node_id]);
        assert_eq!(
            nodes_with_protected_servers(&assignment, &networks),
            expected
        );
        assert!(nodes_with_protected_servers(&assignment, &[]).is_empty());
    }
}
