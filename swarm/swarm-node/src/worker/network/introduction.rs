//! Holds a new workload back until it and the other workloads of its networks can reach each other.
//!
//! A host drops packets from an address that it has not heard of, so without this wait a workload's first SYN would
//! be lost, which costs it a second. The other hosts therefore [confirm](super::confirmations) that they have applied
//! our endpoint, and tell us which records of theirs we must have.
//!
//! That also covers two workloads that start at the same time. The node of the later grant knows both, and asks the
//! other node. If that one has published its record by the time it confirms, the first waits for the record. If not,
//! it knows both grants when it does publish, and asks in turn.

use std::{collections::BTreeSet, time::Duration};

use overlay_dataplane::Workload;
use overlay_gossip::tokio::Agent;
use swarm_state::{Assignment, NetworkId, NodeId, TaskId, worker::PeerState};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{NodeNetwork, confirmations::PhaseChange};
use crate::{gossip::members, worker::cluster::ClusterWatch};

/// The other workloads in the networks of a new one.
#[derive(Debug, Default)]
struct Neighbours {
    networks: Vec<NetworkId>,
    /// The nodes that have one, which may include this node.
    nodes: BTreeSet<NodeId>,
}

/// Waits until the workloads that were connected before this one accept its packets, and this host has their
/// addresses and names. The workload's record must have been published.
///
/// Returns immediately if it is alone in its networks, and otherwise within [`TIMEOUT`]. Giving up on a host is safe,
/// because that host keeps dropping packets from the unknown address.
pub(in crate::worker) async fn introduce(
    cluster: &ClusterWatch,
    network: &NodeNetwork,
    id: TaskId,
) {
    let Some((this_node, mut neighbours)) = Neighbours::find(network, id) else {
        return;
    };
    if neighbours.nodes.is_empty() {
        return;
    }
    neighbours.nodes.remove(&this_node);

    let deadline = Instant::now() + PEER_TIMEOUT;
    let introduced = async {
        let mut tables = network.changes();
        tables
            .wait_until(|()| network.is_known_everywhere(id))
            .await;

        if !neighbours.nodes.is_empty() {
            let agent = cluster.wait_for_gossip().await;
            wait_for_peers(cluster, network, &agent, id, &neighbours.nodes, deadline).await;

            // A node of version 0.3 does not tell us its records, but has sent them ahead of its confirmation.
            network.read_gossip(&agent);
        } else if !has_protected_server(network, id, &neighbours.networks) {
            return;
        }
        network.data_plane.sync().await;
    };

    if timeout(TIMEOUT, introduced).await.is_err() {
        tracing::warn!(workload = %id, "this node has not applied the endpoints of a new workload's networks yet");
    }
}

impl Neighbours {
    /// Also returns this node's id. `None` before the first assignment.
    fn find(network: &NodeNetwork, id: TaskId) -> Option<(NodeId, Self)> {
        // We confirm endpoints by this assignment, which the cluster's watch gets a moment later.
        let described = network.described();
        let assignment = described.assignment.as_deref()?;
        let networks = described.shared_networks(id);

        let mut nodes = hosts_of_tasks(assignment, id, &networks);
        for grant in &assignment.attachments {
            let network = grant.interface.network_id;
            if grant.id == id || !networks.contains(&network) {
                continue;
            }

            // Without a leader, a workload runs on a reserved address, and only its record shows that.
            if grant.is_active()
                || described
                    .endpoints
                    .has_record(network, grant.node_id, grant.id)
            {
                nodes.insert(grant.node_id);
            }
        }
        Some((assignment.node, Self { networks, nodes }))
    }
}

/// The nodes that have a task other than `id` in one of these networks.
fn hosts_of_tasks(assignment: &Assignment, id: TaskId, networks: &[NetworkId]) -> BTreeSet<NodeId> {
    let mut hosts = BTreeSet::new();
    for service in &assignment.services {
        let neighbours = service.tasks.iter().filter(|task| {
            task.id != id
                && task
                    .networks
                    .iter()
                    .any(|interface| networks.contains(&interface.network_id))
        });
        let mut of_service: BTreeSet<NodeId> = neighbours.map(|task| task.node).collect();

        // If each replica asked the hosts of all others, starting a large service would take quadratic work.
        let is_own = service.tasks.iter().any(|task| task.id == id);
        if is_own && of_service.len() > MAX_SIBLING_HOSTS && !service.access.lists_services() {
            of_service.retain(|node| *node == assignment.node);
        }
        hosts.append(&mut of_service);
    }
    hosts
}

/// Waits until each peer has confirmed the workload, cannot be expected to, or has missed the deadline.
async fn wait_for_peers(
    cluster: &ClusterWatch,
    network: &NodeNetwork,
    agent: &Agent,
    id: TaskId,
    peers: &BTreeSet<NodeId>,
    deadline: Instant,
) {
    let confirmations = &network.confirmations;
    let request = confirmations.request((id, PhaseChange::Starting), peers.clone());

    let absences_changed = || {
        let members_changed = cluster.members_changed();
        let mut absent = cluster.absent.subscribe();
        async move {
            tokio::select! {
                () = members_changed => {}
                () = absent.changed() => {}
            }
        }
    };
    let confirmed = request.complete_except(
        || absent_peers(cluster, network, agent, request.missing()),
        absences_changed,
    );

    let timed_out = async {
        // A peer that has missed an earlier deadline is still asked, because its answer shows that it is back.
        sleep(OVERDUE_TIMEOUT).await;
        for node in confirmations.overdue() {
            request.excuse(node);
        }
        sleep_until(deadline).await;
    };

    tokio::select! {
        biased;
        () = confirmed => {}
        () = timed_out => {
            let peers = request.missing();
            tracing::warn!(workload = %id, ?peers, "some nodes have not confirmed a new workload, and drop its packets until they catch up");
            confirmations.set_overdue(peers);
        }
    }
}

/// Those of `peers` that are known to be unable to answer.
fn absent_peers(
    cluster: &ClusterWatch,
    network: &NodeNetwork,
    agent: &Agent,
    mut peers: BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let members = members(agent);
    let assignment = cluster.assignment();
    let absent = cluster.absent.get();
    let overdue = network.confirmations.overdue();

    peers.retain(|peer| {
        // A node that is down has no session, through which it could learn of the workload.
        let mut nodes = assignment.iter().flat_map(|assignment| &assignment.nodes);
        let is_down = nodes.any(|node| node.id == *peer && node.down);

        is_down
            || match members.iter().find(|member| member.node == *peer) {
                Some(member) => !member.is_up,
                // One of us has just started, so gossip may find the peer at any moment.
                None => absent.state(*peer) == PeerState::Silent || overdue.contains(peer),
            }
    });
    peers
}

/// Whether another local workload in these networks has `allow_from`. Only the rules of such a server depend on the
/// endpoint of a local client.
fn has_protected_server(network: &NodeNetwork, id: TaskId, networks: &[NetworkId]) -> bool {
    let is_neighbour = |workload: &Workload| {
        workload.interfaces.iter().any(|interface| {
            let name = interface.network.as_str();
            networks.iter().any(|network| network.as_str() == name)
        })
    };

    network.data_plane.read(|state| {
        state.workloads().any(|(other, workload)| {
            // A workload without a policy of its own has that of its service, so assume that there is a list.
            let access = workload.access.as_ref();
            access.is_none_or(|access| access.lists_services())
                && other.as_str() != id.as_str()
                && is_neighbour(workload)
        })
    })
}

/// Longer than gossip takes to declare a frozen daemon dead.
const PEER_TIMEOUT: Duration = Duration::from_secs(4);
/// Leaves time for our own pass after [`PEER_TIMEOUT`].
const TIMEOUT: Duration = Duration::from_millis(4500);
/// Enough for a peer that has recovered, and little to lose if it has not.
const OVERDUE_TIMEOUT: Duration = Duration::from_millis(100);
/// A task does not wait for the other replicas of its service if they run on more hosts than this.
const MAX_SIBLING_HOSTS: usize = 12;

#[cfg(test)]
mod tests;
