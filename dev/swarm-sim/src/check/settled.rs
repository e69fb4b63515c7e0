//! Compares the cluster with its desired state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_gossip::{MemberState, NetworkId, Phase};
use swarm_state::object::{TaskState, UpdateState};
use swarm_state::spec::{NodeRole, NodeState};
use swarm_state::worker::attachments::AttachmentSettings;
use swarm_state::{State, TaskId};

use crate::manager::Manager;
use crate::node::Node;
use crate::{Flaw, NodeIndex};

/// A difference from the desired state.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum Unsettled {
    #[error("there is no leader")]
    NoLeader,
    #[error("{node} has applied the log up to {applied}, not {newest}")]
    Behind {
        node: NodeIndex,
        applied: u64,
        newest: u64,
    },
    #[error("the states of {first} and {second} differ")]
    StatesDiffer { first: NodeIndex, second: NodeIndex },
    #[error("the managers have the state {state} for {node}")]
    NodeState { node: NodeIndex, state: NodeState },
    #[error("{node} should be a {role:?} and is not, or not completely")]
    Role { node: NodeIndex, role: NodeRole },
    #[error("{node} was removed from the swarm and does not know it")]
    Removed { node: NodeIndex },
    #[error("the managers have the address {addr:?} for {node}")]
    Address {
        node: NodeIndex,
        addr: Option<IpAddr>,
    },
    #[error("the gossip of {node} has the state {state:?} for {other}")]
    Membership {
        node: NodeIndex,
        other: NodeIndex,
        state: Option<MemberState>,
    },
    #[error("service {service} has {running} of {expected} tasks on live nodes")]
    Replicas {
        service: String,
        running: u64,
        expected: u64,
    },
    #[error("the update of service {service} has not ended")]
    Updating { service: String },
    #[error("task {task} is outdated, although the update of its service is completed")]
    Outdated { task: TaskId },
    #[error("task {task} should run on {node} and does not")]
    NotRunning { task: TaskId, node: NodeIndex },
    #[error("task {task} runs on {node} and should not")]
    StillRunning { task: TaskId, node: NodeIndex },
    #[error("{node} has calls pending, or its attachments, interfaces and grants differ")]
    Attachments { node: NodeIndex },
    #[error("the table of network {network} on {node} has {rows:?}, not {expected:?}")]
    Table {
        network: String,
        node: NodeIndex,
        rows: BTreeSet<String>,
        expected: BTreeSet<String>,
    },
}

/// The first difference from the desired state.
pub(crate) fn find_unsettled(nodes: &[Node], newest: u64) -> Option<Unsettled> {
    managers(nodes, newest)
        .and_then(|state| {
            node_states(nodes, state)?;
            services(nodes, state)?;
            processes(nodes, state)?;
            attachments(nodes, state)?;
            tables(nodes, state)
        })
        .err()
}

fn managers(nodes: &[Node], newest: u64) -> Result<&State, Unsettled> {
    let managers: Vec<(NodeIndex, &Manager)> = nodes
        .iter()
        .filter_map(|node| Some((node.index, node.manager()?)))
        .collect();
    let (leader, leading) = managers
        .iter()
        .find(|(_, manager)| manager.leads())
        .ok_or(Unsettled::NoLeader)?;

    for (node, manager) in &managers {
        let node = *node;
        let applied = manager.state().index();
        if applied < newest {
            return Err(Unsettled::Behind {
                node,
                applied,
                newest,
            });
        }
        if manager.state() != leading.state() {
            return Err(Unsettled::StatesDiffer {
                first: *leader,
                second: node,
            });
        }
    }

    Ok(leading.state())
}

fn node_states(nodes: &[Node], state: &State) -> Result<(), Unsettled> {
    let leader = nodes
        .iter()
        .filter_map(Node::manager)
        .find(|manager| manager.leads());
    let members: BTreeSet<NodeIndex> = leader
        .map(|leader| leader.raft().status().members)
        .unwrap_or_default()
        .into_keys()
        .filter_map(NodeIndex::of_member)
        .collect();

    for node in nodes {
        if node.is_up() && state.was_removed(node.index.node_id()) {
            return Err(Unsettled::Removed { node: node.index });
        }
        let Some(known) = state.node(node.index.node_id()) else {
            continue;
        };

        let role = known.spec.role;
        let is_member = members.contains(&node.index);
        let runs_manager = if node.is_up() {
            node.manager().is_some()
        } else {
            is_member
        };
        if [known.manager.is_some(), is_member, runs_manager] != [role == NodeRole::Manager; 3] {
            return Err(Unsettled::Role {
                node: node.index,
                role,
            });
        }

        let expected = if node.is_up() {
            NodeState::Ready
        } else {
            NodeState::Down
        };
        if known.status.state != expected {
            return Err(Unsettled::NodeState {
                node: node.index,
                state: known.status.state,
            });
        }

        let addr = node.gossip_addr().map(|addr| addr.ip());
        if addr.is_some() && known.status.addr != addr {
            return Err(Unsettled::Address {
                node: node.index,
                addr: known.status.addr,
            });
        }

        membership(node, nodes)?;
    }
    Ok(())
}

/// Checks that the gossip of a node considers exactly the running nodes alive.
fn membership(node: &Node, nodes: &[Node]) -> Result<(), Unsettled> {
    let Some(gossip) = node.gossip() else {
        return Ok(());
    };

    for other in nodes.iter().filter(|other| other.has_joined()) {
        let state = gossip
            .member(&other.index.name())
            .map(|member| member.state);
        let is_alive = state == Some(MemberState::Alive);
        if is_alive != other.is_up() {
            return Err(Unsettled::Membership {
                node: node.index,
                other: other.index,
                state,
            });
        }
    }
    Ok(())
}

fn services(nodes: &[Node], state: &State) -> Result<(), Unsettled> {
    for service in state.services().values() {
        let schedulable = state
            .nodes()
            .values()
            .filter(|node| node.is_schedulable())
            .count();
        let global = u64::try_from(schedulable).unwrap_or(u64::MAX);
        let expected = service.spec.replicas().unwrap_or(global);

        let update = service.update_status.as_ref().map(|status| status.state);
        if update == Some(UpdateState::Updating) {
            return Err(Unsettled::Updating {
                service: service.spec.name.clone(),
            });
        }

        let mut running = 0;
        for task in state.tasks_of(service.id).filter(|task| task.should_run()) {
            if task.status.state != TaskState::Running {
                continue;
            }

            let node = nodes
                .iter()
                .find(|node| Some(node.index.node_id()) == task.node_id);
            let Some((node, worker)) = node.and_then(|node| Some((node.index, node.worker()?)))
            else {
                continue;
            };
            if !worker.running().any(|id| id == task.id) {
                return Err(Unsettled::NotRunning {
                    task: task.id,
                    node,
                });
            }

            let is_outdated = task.spec.force_update != service.spec.task_template.force_update;
            if is_outdated && update != Some(UpdateState::Paused) {
                return Err(Unsettled::Outdated { task: task.id });
            }
            running += 1;
        }

        if running != expected {
            let service = service.spec.name.clone();
            return Err(Unsettled::Replicas {
                service,
                running,
                expected,
            });
        }
    }
    Ok(())
}

/// Checks that no process runs that should not.
fn processes(nodes: &[Node], state: &State) -> Result<(), Unsettled> {
    for node in nodes {
        for id in node
            .worker()
            .into_iter()
            .flat_map(crate::worker::Worker::processes)
        {
            let expected = state
                .task(id)
                .is_some_and(|task| task.should_run() && !task.has_ended());
            if !expected {
                return Err(Unsettled::StillRunning {
                    task: id,
                    node: node.index,
                });
            }
        }
    }
    Ok(())
}

/// Checks that the endpoint table of each network contains exactly the running tasks, on all its
/// nodes.
/// Each attachment has its interface and an active grant with its report, and nothing else has either.
fn attachments(nodes: &[Node], state: &State) -> Result<(), Unsettled> {
    for (node, worker) in nodes
        .iter()
        .filter_map(|node| Some((node.index, node.worker()?)))
    {
        let attached: BTreeMap<_, _> = worker
            .attached()
            .map(|attached| (attached.id(), attached.settings))
            .collect();

        // An interrupted call may have left a sandbox that the kernel rejects.
        let connectable = attached
            .iter()
            .filter(|(_, sandbox)| sandbox.flaw != Some(Flaw::Unconnectable));
        let interfaces = worker.attachment_host().interfaces.iter();
        let interfaces = interfaces.map(|(id, interface)| (id, &interface.sandbox));
        let grants = state
            .attachments()
            .values()
            .filter(|grant| grant.node_id == node.node_id());
        let reports = attached.iter().map(|(id, sandbox)| (*id, sandbox.report()));

        if !interfaces.eq(connectable)
            || !grants
                .map(|grant| (grant.id, grant.report.clone()))
                .eq(reports)
        {
            return Err(Unsettled::Attachments { node });
        }
    }
    Ok(())
}

fn tables(nodes: &[Node], state: &State) -> Result<(), Unsettled> {
    let mut expected: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for task in state
        .tasks()
        .values()
        .filter(|task| task.status.state == TaskState::Running)
    {
        let Some(owner) = task.node_id else { continue };
        if !nodes
            .iter()
            .any(|node| node.is_up() && node.index.node_id() == owner)
        {
            continue;
        }

        for attachment in &task.networks {
            let value = crate::worker::endpoint_value(attachment);
            let row = row(
                owner.as_str(),
                task.id.as_str(),
                Phase::Ready,
                value.as_bytes(),
            );
            expected
                .entry(attachment.network_id.to_string())
                .or_default()
                .insert(row);
        }
    }

    for node in nodes {
        let (Some(gossip), Some(worker)) = (node.gossip(), node.worker()) else {
            continue;
        };
        for network in worker
            .assignment()
            .into_iter()
            .flat_map(|assignment| &assignment.networks)
        {
            let Ok(id) = NetworkId::new(network.id.as_str()) else {
                continue;
            };

            let records = gossip.records(&id, crate::node::ENDPOINTS);
            let rows: BTreeSet<String> = records
                .into_iter()
                .filter(|record| !record.stale)
                .map(|r| row(r.owner.as_str(), &r.key, r.phase, &r.value))
                .collect();

            let expected = expected
                .get(network.id.as_str())
                .cloned()
                .unwrap_or_default();
            if rows != expected {
                return Err(Unsettled::Table {
                    network: network.name.clone(),
                    node: node.index,
                    rows,
                    expected,
                });
            }
        }
    }
    Ok(())
}

fn row(owner: &str, task: &str, phase: Phase, value: &[u8]) -> String {
    format!(
        "{task} {phase} at {} on {owner}",
        String::from_utf8_lossy(value)
    )
}
