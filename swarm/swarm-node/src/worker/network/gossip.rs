//! Runs the gossip agent: joins the nodes and networks of the assignment, and reads the endpoints
//! of those networks.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use overlay_dataplane::health::Pace;
use overlay_gossip::{
    Config, Event, NetworkId, NodeName, Profile,
    tokio::{Agent, Events},
};
use swarm_diagnosis::{checks::port_probes, findings::duplicates::Duplicates};
use swarm_io::{Pacer, Subscriber, is_new_failure, tick};
use swarm_state::{
    AssignedNetwork, Assignment, ListChanges, NodeId, TaskId,
    worker::{EndpointPhase, batch_interval},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{NodeNetwork, liveness, publish_endpoints, seeds};
use crate::{
    clock,
    errors::listen_error,
    gossip::{check_port, keys},
    worker::{
        cluster::{ClusterWatch, GossipPublishers},
        saved,
    },
};

const START_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Changes within this time are read together.
const CHANGE_DEBOUNCE: Duration = Duration::from_millis(2);
/// How long to wait for a peer before enabling the data plane without remote endpoints.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time allowed for receiving the first peer's tables and republishing adopted tasks.
const TABLE_SYNC_TIME: Duration = Duration::from_millis(300);
/// Far more than a swarm has, because nodes that have failed or were removed are remembered for a day.
const MAX_MEMBERS: usize = 4096;
/// Queue length for peers' reports and probes. Overflow is dropped, since the senders repeat them.
pub(in crate::worker) const MAX_WAITING_MESSAGES: usize = 1024;

/// Waits for an assignment, then runs the agent until the worker stops.
///
/// Peers' port probes are passed to `probes`, and evidence of a clone of this node to `duplicates`.
pub(in crate::worker) async fn run(
    cluster: ClusterWatch,
    publishers: GossipPublishers,
    network: Arc<NodeNetwork>,
    probes: mpsc::Sender<port_probes::Message>,
    duplicates: Arc<Duplicates>,
) {
    let config = &network.config;
    let mut assignments = cluster.assignment.subscribe();
    let first = assignments.wait_until(Option::is_some).await;
    let first = first.expect("that was the condition");

    let (agent, events) = start_when_possible(&network, &first).await;
    if config.owns(&first) {
        withdraw_lost_workloads(&network, &agent, &first);
    }
    publishers.agent.set(Some(agent.clone()));

    let (report_sender, reports) = mpsc::channel(MAX_WAITING_MESSAGES);

    // The branches end only if the agent's task is gone, and the worker cannot continue without it.
    tokio::select! {
        biased;
        Err(error) = agent.stopped() => tracing::error!(%error, "the gossip agent has failed"),
        () = follow_assignment(&network, &agent, assignments) => {}
        () = handle_events(&network, &first, events, report_sender, probes, &duplicates) => {}
        () = network.follow_profiles() => {}
        () = share_slowdown(&network, &agent) => {}
        () = seeds::run(&cluster, &agent) => {}
        () = liveness::run(&cluster, &publishers.absent, &network, &agent, reports) => {}
        () = network.confirmations.send_queries(&agent, &network) => {}
        () = network.confirmations.answer_queries(&agent, &network) => {}
    }
}

/// Keeps trying to start the agent, and publishes the reason as the node's obstacle while that fails.
async fn start_when_possible(network: &NodeNetwork, assignment: &Assignment) -> (Agent, Events) {
    let config = &network.config;
    let listen = SocketAddr::new(config.addresses.control.local, config.node.gossip_port);

    loop {
        let error = match start(network, assignment, listen).await {
            Ok(started) => {
                network.obstacle.set_if_different(None);
                return started;
            }
            Err(error) => error,
        };

        let obstacle = match check_port(listen).await {
            Err(taken) => taken,
            Ok(_) => listen_error(&format!("{listen} for gossip"), error),
        };
        network.obstacle.set_if_different(Some(obstacle));
        sleep(START_RETRY_INTERVAL).await;
    }
}

/// `listen` must be a specific address. With a wildcard, the routing table would pick each datagram's source
/// and peers might not recognize it. Nothing is lost, as they only send to the advertised address.
async fn start(
    network: &NodeNetwork,
    assignment: &Assignment,
    listen: SocketAddr,
) -> io::Result<(Agent, Events)> {
    let config = &network.config;
    let name = NodeName::new(assignment.node.as_str())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error.to_string()))?;
    let mut gossip = Config::new(name, Profile::Fast);
    gossip.generation = saved::next_generation(&config.node.data_dir, clock::now()).await;
    gossip.keys = keys(assignment);
    gossip.user_messages = true;
    gossip.max_members = MAX_MEMBERS;

    gossip.advertise = SocketAddr::new(config.addresses.control.advertised, listen.port());
    let agent = Agent::bind(gossip, listen);
    network.gossip_thread.run(agent).await
}

/// Withdraws the records of workloads that did not survive the restart, for example after a reboot. Peers
/// would otherwise keep using the previous daemon's records.
fn withdraw_lost_workloads(network: &NodeNetwork, agent: &Agent, assignment: &Assignment) {
    let mut assigned = networks_by_workload(assignment);
    for adopted in network.workloads() {
        assigned.remove(&adopted);
    }

    for (id, networks) in assigned {
        publish_endpoints(agent, id, &networks, EndpointPhase::Gone, None);
    }
}

/// The networks in which each of this node's workloads has a record.
pub(in crate::worker) fn networks_by_workload(
    assignment: &Assignment,
) -> BTreeMap<TaskId, Vec<swarm_state::NetworkId>> {
    let mut assigned: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for task in assignment.tasks.iter().map(|assigned| &assigned.task) {
        let networks = task.networks.iter().map(|interface| interface.network_id);
        assigned.insert(task.id, networks.collect());
    }
    for attachment in assignment.own_attachments() {
        let networks = attachment.networks().map(|interface| interface.network_id);
        assigned.insert(attachment.id, networks.collect());
    }

    for networks in assigned.values_mut() {
        networks.retain(|network| {
            assignment
                .networks
                .iter()
                .any(|assigned| assigned.id == *network)
        });
    }
    assigned
}

async fn follow_assignment(
    network: &NodeNetwork,
    agent: &Agent,
    mut assignments: Subscriber<Option<Arc<Assignment>>>,
) {
    let mut records = agent.changed();
    let mut reports = network.data_plane.reports();
    let mut joined = Vec::new();
    let mut pacer = Pacer::default();
    let mut applied_keys = Vec::new();

    loop {
        let Some(assignment) = assignments.latest() else {
            return;
        };
        records.mark_unchanged();
        reports.mark_unchanged();

        if applied_keys != assignment.gossip_keys {
            applied_keys.clone_from(&assignment.gossip_keys);
            agent.set_keys(keys(&assignment));
        }

        // All of these are idempotent, so they simply run again whichever input has changed.
        if network.config.owns(&assignment) {
            join_networks(agent, &assignment, &mut joined);
            network.publish_profile(agent, &assignment);
        }
        network.read_gossip(agent);
        network.confirmations.check_records(network);

        tokio::select! {
            () = assignments.changed() => {}
            changed = records.changed() => if changed.is_err() { return },
            changed = reports.changed() => if changed.is_err() { return },
        }

        sleep(CHANGE_DEBOUNCE).await;
        pacer.wait(batch_interval(assignment.nodes.len())).await;
    }
}

/// Gossip notices when a node of a large swarm is short of CPU time. The host's other checks back off with it.
async fn share_slowdown(network: &NodeNetwork, agent: &Agent) {
    loop {
        tick(Pace::ROUND).await;
        network
            .data_plane
            .pace()
            .set_slowdown(agent.stats().slowdown);
    }
}

/// Joins newly assigned networks and leaves those that are no longer assigned.
fn join_networks(agent: &Agent, assignment: &Assignment, joined: &mut Vec<Arc<AssignedNetwork>>) {
    let changes = ListChanges::between(joined, &assignment.networks);
    for id in changes.ids() {
        let Ok(network) = NetworkId::new(id.as_str()) else {
            continue;
        };

        if assignment.network(id).is_none() {
            agent.leave_network(network);
        } else if joined.binary_search_by_key(&id, |known| known.id).is_err() {
            agent.join_network(network);
        }
    }
    changes.apply(joined);
}

/// Enables the data plane once remote endpoints have had time to arrive.
///
/// After a restart our tables are empty. Programming the kernel from them would delete the entries of all remote
/// endpoints and interrupt running workloads, so this waits for a peer first.
async fn enable_data_plane(network: &NodeNetwork, assignment: &Assignment, events: &mut Events) {
    let has_peers = assignment
        .nodes
        .iter()
        .any(|peer| !peer.down && peer.id != assignment.node);

    if has_peers {
        let _ = timeout(PEER_TIMEOUT, async {
            while let Some(event) = events.recv().await {
                if matches!(event, Event::Joined { .. }) {
                    return;
                }
            }
        })
        .await;
    }

    sleep(TABLE_SYNC_TIME).await;
    network.enable();
}

/// Enables the data plane, then dispatches messages from peers.
async fn handle_events(
    network: &NodeNetwork,
    assignment: &Assignment,
    mut events: Events,
    reports: mpsc::Sender<NodeId>,
    probes: mpsc::Sender<port_probes::Message>,
    duplicates: &Duplicates,
) {
    // That of a new node is enabled with its first assignment.
    if !network.is_enabled() {
        enable_data_plane(network, assignment, &mut events).await;
    }

    while let Some(event) = events.recv().await {
        if let Event::Message { payload } = event {
            // Several protocols share gossip's user messages, and are told apart by which parser accepts
            // them.
            if let Some(node) = liveness::parse_report(&payload) {
                let _ = reports.try_send(node);
            } else if let Ok(probe) = serde_json::from_slice(&payload) {
                let _ = probes.try_send(probe);
            } else {
                network.confirmations.handle_message(network, &payload);
            }
        } else if let Event::NameProbed { from } = event {
            duplicates.record(assignment.node, from.ip());
        } else if let Event::Lagged { missed } = event {
            // No state is lost: we read members and records from the agent's snapshot, and the
            // messages above are datagrams, whose senders expect loss.
            if is_new_failure(assignment.node, "lagged") {
                tracing::warn!(missed, "dropped gossip events that arrived too fast");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::assert_gossip_is_kept;

    #[test]
    fn the_port_probes_of_version_0_3_lose_no_field() {
        assert_gossip_is_kept::<port_probes::Message>("0.3", "PortProbe");
    }

    #[test]
    fn the_port_probes_of_version_0_4_lose_no_field() {
        assert_gossip_is_kept::<port_probes::Message>("0.4", "PortProbe");
    }
}
