//! Nodes: join, register, update, remove.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::address::{ingress_network, node_owner, task_owner};
use super::{change, check_version, not_found};
use crate::object::{ManagerStatus, Meta, Node, NodeStatus, TaskState};
use crate::spec::{NodeDescription, NodeRole, NodeSpec, NodeState};
use crate::{
    Change, ChangeEvent, NewNode, NodeId, NodeStatusUpdate, ObjectKind, ReplyValue, RequestError,
    RequestErrorKind, State, TaskId, Timestamp,
};

/// The addresses of a node.
#[derive(Clone, Copy)]
pub(super) struct NodeAddrs {
    pub(super) addr: IpAddr,
    pub(super) data: Option<IpAddr>,
}

impl State {
    pub(super) fn join_node(
        &mut self,
        changes: &mut Vec<Change>,
        node: &NewNode,
    ) -> Result<ReplyValue, RequestError> {
        if self.removed_nodes.contains(&node.id) {
            let text = format!("node {} was removed from the swarm", node.id);
            return Err(RequestError::rpc(RequestErrorKind::PermissionDenied, text));
        }
        if self.nodes.contains_key(&node.id) {
            return Ok(ReplyValue::Done);
        }
        let spec = NodeSpec {
            role: node.role,
            availability: node.availability,
            ..NodeSpec::default()
        };
        let description = NodeDescription {
            hostname: node.hostname.clone(),
            ..NodeDescription::default()
        };
        let status = NodeStatus {
            addr: node.addr,
            since: self.now,
            ..NodeStatus::default()
        };
        let joined = Node {
            id: node.id,
            meta: Meta::new(self.index, self.now),
            spec,
            role: node.role,
            description,
            status,
            manager: None,
            attachments: BTreeMap::new(),
            data_path_addr: node.addr,
            renewed_certificate: Timestamp::default(),
        };
        self.nodes.insert(node.id, joined);
        let ingress: Vec<_> = ingress_network(self)
            .map(|network| network.id)
            .into_iter()
            .collect();
        if let Err(denied) = self.attach_node(node.id, &ingress) {
            self.nodes.remove(&node.id);
            let text = format!(
                "the ingress network has no address for the node: {}",
                self.describe(&denied)
            );
            return Err(RequestError::rpc(RequestErrorKind::ResourceExhausted, text));
        }
        changes.push(change(
            ObjectKind::Node,
            node.id,
            &node.hostname,
            ChangeEvent::Created,
        ));
        Ok(ReplyValue::Done)
    }

    pub(super) fn register_node(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        description: &NodeDescription,
        addrs: NodeAddrs,
    ) -> Result<ReplyValue, RequestError> {
        let (index, now) = (self.index, self.now);
        let node = self
            .nodes
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;
        node.description = description.clone();
        node.status.addr = Some(addrs.addr);
        node.data_path_addr = addrs.data.or(Some(addrs.addr));
        node.meta.update(index, now);
        let mut update = change(
            ObjectKind::Node,
            id,
            &node.description.hostname,
            ChangeEvent::Updated,
        );
        update
            .details
            .extend(set_state(node, NodeState::Ready, "", now));
        changes.push(update);
        Ok(ReplyValue::Done)
    }

    pub(super) fn set_node_status(
        &mut self,
        changes: &mut Vec<Change>,
        updates: &[NodeStatusUpdate],
    ) -> Result<ReplyValue, RequestError> {
        let (index, now) = (self.index, self.now);
        for update in updates {
            let Some(node) = self.nodes.get_mut(&update.id) else {
                continue;
            };
            if node.status.state == update.state && node.status.message == update.message {
                continue;
            }
            let details = set_state(node, update.state, &update.message, now);
            node.meta.update(index, now);
            let mut updated = change(
                ObjectKind::Node,
                node.id,
                &node.description.hostname,
                ChangeEvent::Updated,
            );
            updated.details.extend(details);
            changes.push(updated);
        }
        Ok(ReplyValue::Done)
    }

    pub(super) fn update_node(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        version: u64,
        spec: &NodeSpec,
    ) -> Result<ReplyValue, RequestError> {
        let node = self
            .nodes
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;
        check_version(version, node.meta)?;
        if node.spec.role == NodeRole::Manager
            && spec.role == NodeRole::Worker
            && !self.has_other_manager(id)
        {
            let text = "attempting to demote the last manager of the swarm";
            return Err(RequestError::rpc(
                RequestErrorKind::FailedPrecondition,
                text,
            ));
        }
        let mut updated = change(
            ObjectKind::Node,
            id,
            &node.description.hostname,
            ChangeEvent::Updated,
        );
        updated.details.extend(detail(
            "availability",
            node.spec.availability,
            spec.availability,
        ));
        updated
            .details
            .extend(detail("role", node.spec.role, spec.role));
        let (index, now) = (self.index, self.now);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.spec = spec.clone();
            node.meta.update_spec(index, now);
        }
        changes.push(updated);
        Ok(ReplyValue::Done)
    }

    pub(super) fn remove_node(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        force: bool,
    ) -> Result<ReplyValue, RequestError> {
        let node = self
            .nodes
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;
        let refusal = if node.manager.is_some() {
            Some(
                "is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal",
            )
        } else if !force && node.status.state == NodeState::Ready {
            Some("is not down and can't be removed")
        } else {
            None
        };
        if let Some(reason) = refusal {
            let text = format!("node {id} {reason}");
            return Err(RequestError::rpc(
                RequestErrorKind::FailedPrecondition,
                text,
            ));
        }
        let name = node.description.hostname.clone();
        let on_node = self.tasks_on(id).filter(|task| !task.has_ended());
        let tasks: Vec<TaskId> = on_node.map(|task| task.id).collect();
        for task in tasks {
            self.end_task(
                changes,
                task,
                TaskState::Orphaned,
                "Task belonged to a node that has been deleted",
            );
        }
        self.detach_containers_of(changes, id);
        self.release_all(node_owner(id));
        self.set_excluded_routes(id, &[]);
        self.detached_networks.remove(&id);
        self.nodes.remove(&id);
        self.removed_nodes.insert(id);
        self.revoke_keys();
        changes.push(change(ObjectKind::Node, id, &name, ChangeEvent::Removed));
        Ok(ReplyValue::Done)
    }

    pub(super) fn renew_certificate(
        &mut self,
        id: NodeId,
        valid_since: Timestamp,
    ) -> Result<ReplyValue, RequestError> {
        let node = self
            .nodes
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;
        node.renewed_certificate = node.renewed_certificate.max(valid_since);
        Ok(ReplyValue::Done)
    }

    pub(super) fn set_manager(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        raft_id: u64,
        addr: &str,
    ) -> Result<ReplyValue, RequestError> {
        let manager = ManagerStatus {
            raft_id,
            addr: addr.to_owned(),
        };
        self.change_role(changes, id, NodeRole::Manager, Some(manager))
    }

    pub(super) fn unset_manager(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
    ) -> Result<ReplyValue, RequestError> {
        self.change_role(changes, id, NodeRole::Worker, None)
    }

    pub(super) fn force_new_cluster(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        raft_id: u64,
        addr: &str,
    ) -> Result<ReplyValue, RequestError> {
        if !self.nodes.contains_key(&id) {
            return Err(not_found(ObjectKind::Node, id));
        }
        let (index, now) = (self.index, self.now);
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            let manager = (node == id).then(|| ManagerStatus {
                raft_id,
                addr: addr.to_owned(),
            });
            let role = if node == id {
                NodeRole::Manager
            } else {
                NodeRole::Worker
            };
            if let Some(node) = self
                .nodes
                .get_mut(&node)
                .filter(|node| node.spec.role != role)
            {
                node.spec.role = role;
                node.meta.update_spec(index, now);
            }
            self.change_role(changes, node, role, manager)?;
        }
        Ok(ReplyValue::Done)
    }

    fn change_role(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        role: NodeRole,
        manager: Option<ManagerStatus>,
    ) -> Result<ReplyValue, RequestError> {
        let (index, now) = (self.index, self.now);
        let node = self
            .nodes
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;
        if node.role != role || node.manager != manager {
            if let Some(cluster) = self
                .cluster
                .as_mut()
                .filter(|_| node.manager.is_some() != manager.is_some())
            {
                cluster.root_ca.set_former_manager(id, manager.is_none());
            }
            node.role = role;
            node.manager = manager;
            node.meta.update(index, now);
            changes.push(change(
                ObjectKind::Node,
                id,
                &node.description.hostname,
                ChangeEvent::Updated,
            ));
        }
        Ok(ReplyValue::Done)
    }

    /// Ends a task whose node does not report its end, and releases its addresses.
    pub(super) fn end_task(
        &mut self,
        changes: &mut Vec<Change>,
        id: TaskId,
        state: TaskState,
        message: &str,
    ) {
        let (index, now) = (self.index, self.now);
        let name = self.tasks.update(&id, |task| {
            task.status.state = task.status.state.max(state);
            task.status.timestamp = now;
            task.ended_at = Some(now);
            message.clone_into(&mut task.status.message);
            task.networks.clear();
            task.meta.update(index, now);
            task.name.clone()
        });
        let Some(name) = name else { return };
        changes.push(change(ObjectKind::Task, id, &name, ChangeEvent::Updated));
        self.release_all(task_owner(id));
    }

    /// Whether another member of the Raft group stays a manager.
    fn has_other_manager(&self, node: NodeId) -> bool {
        let mut others = self.nodes.values().filter(|other| other.id != node);
        others.any(|other| other.spec.role == NodeRole::Manager && other.manager.is_some())
    }
}

fn set_state(
    node: &mut Node,
    state: NodeState,
    message: &str,
    now: Timestamp,
) -> Option<(String, String, String)> {
    let before = node.status.state;
    message.clone_into(&mut node.status.message);
    if before != state {
        node.status.state = state;
        node.status.since = now;
    }
    detail("state", before, state)
}

fn detail<T: PartialEq + ToString>(
    what: &str,
    before: T,
    after: T,
) -> Option<(String, String, String)> {
    (before != after).then(|| (what.to_owned(), before.to_string(), after.to_string()))
}
