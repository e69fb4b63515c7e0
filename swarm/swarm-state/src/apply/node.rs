//! Nodes: join, register, update, remove.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::address::{node_owner, task_owner};
use super::{check_version, failed_precondition, not_found};
use crate::object::{
    Hold, HostNetworks, ManagerStatus, Meta, Node, NodeStatus, Renewal, TaskState,
};
use crate::spec::{Availability, NodeDescription, NodeRole, NodeSpec, NodeState};
use crate::{
    Change, NewNode, NodeId, NodeStatusUpdate, ObjectKind, Operation, ReplyValue, RequestError,
    RequestErrorKind, State, TaskId, Timestamp,
};

impl State {
    /// Whether the operation should wait, because it would only be rejected for a promotion or demotion
    /// that is still in progress.
    pub fn awaits_role_change(&self, operation: &Operation) -> bool {
        // A demoted node can be removed as soon as it has left the Raft group.
        if let Operation::RemoveNode { id, .. } = operation {
            let node = self.nodes.get(id);
            return node
                .is_some_and(|node| node.spec.role == NodeRole::Worker && node.manager.is_some());
        }

        // The last manager can be demoted once its successor is in the Raft group.
        let Operation::UpdateNode { id, spec, .. } = operation else {
            return false;
        };
        let has_successor = self.nodes.values().any(|other| {
            let is_ready = other.status.state == NodeState::Ready;
            other.id != *id && other.spec.role == NodeRole::Manager && is_ready
        });
        spec.role == NodeRole::Worker && has_successor && !self.has_other_manager(*id)
    }

    pub(super) fn join_node(
        &mut self,
        changes: &mut Vec<Change>,
        node: &NewNode,
    ) -> Result<ReplyValue, RequestError> {
        if self.removed_nodes.contains(&node.id) {
            let text = format!("node {} was removed from the swarm", node.id);
            return Err(RequestError::rpc(RequestErrorKind::PermissionDenied, text));
        }

        // The id is derived from the join request, so this is a retry after a lost reply.
        if self.nodes.contains_key(&node.id) {
            return Ok(ReplyValue::Done);
        }

        self.check_new_host(&node.networks)?;
        self.check_own_address(node)?;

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
            meta: Meta::new(self.index, self.now, self.leader_clock),
            spec,
            role: node.role,
            description,
            status,
            manager: None,
            attachments: BTreeMap::new(),
            data_path_addr: node.addr,
            renewal: Renewal::default(),
        };
        self.nodes.insert(node.id, joined);

        // Every node is a part of the routing mesh, so it cannot join without an ingress address.
        let ingress = self.ingress().map(|network| network.id);
        if let Err(error) = self.attach_node(node.id, ingress.as_slice()) {
            self.nodes.remove(&node.id);
            let text = format!(
                "the ingress network has no address for the node: {}",
                self.describe(&error)
            );
            return Err(RequestError::rpc(RequestErrorKind::ResourceExhausted, text));
        }

        self.set_host_networks(node.id, &node.networks);
        if let Some(earlier) = self.earlier_join(node) {
            self.abandon_join(changes, earlier)?;
        }

        changes.push(Change::created(ObjectKind::Node, node.id, &node.hostname));
        Ok(ReplyValue::Done)
    }

    /// Finds the node that a failed attempt of the same host has left behind.
    fn earlier_join(&self, new: &NewNode) -> Option<NodeId> {
        let addresses = &self.host_networks(new.id)?.addresses;
        self.nodes
            .values()
            .filter(|node| node.is_joining() && node.id != new.id && node.status.addr == new.addr)
            .map(|node| node.id)
            .find(|id| {
                self.host_networks(*id)
                    .is_some_and(|host| host.addresses == *addresses)
            })
    }

    pub(super) fn abandon_join(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
    ) -> Result<ReplyValue, RequestError> {
        if !self.node(id).is_some_and(Node::is_joining) {
            return Ok(ReplyValue::Done);
        }

        // The leader removes a member from the Raft group once its node is gone.
        self.unset_manager(changes, id)?;
        self.remove_node(changes, id, true)
    }

    /// Rejects a second host behind the public address of a running node, because packets to that
    /// address can reach only one of them.
    fn check_own_address(&self, new: &NewNode) -> Result<(), RequestError> {
        let Some(public) = new.addr else {
            return Ok(());
        };

        for node in self.nodes.values() {
            if node.status.addr != Some(public) || node.status.state != NodeState::Ready {
                continue;
            }

            // A host that has just left and is joining again is still listed as ready. We recognise it by its
            // local addresses, which are the same apart from additions or removals.
            let known = self
                .host_networks(node.id)
                .map_or(&[][..], |host| &host.addresses);
            let addresses = &new.networks.addresses;
            let has_new_address = addresses.iter().any(|addr| !known.contains(addr));
            let lacks_known_address = known.iter().any(|addr| !addresses.contains(addr));
            if has_new_address && lacks_known_address {
                return Err(failed_precondition(format!(
                    "node {} has the address {public} too: each node behind NAT needs its own \
                     public address",
                    node.display_name()
                )));
            }
        }
        Ok(())
    }

    pub(super) fn register_node(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        description: &NodeDescription,
        addr: IpAddr,
        data_path_addr: Option<IpAddr>,
    ) -> Result<ReplyValue, RequestError> {
        // The cluster version may have risen since the leader accepted the node's connection.
        if let Some(installed) = description.installed {
            self.check_cluster_version(installed.version)
                .map_err(failed_precondition)?;
        }

        let is_name_taken = self.owner_of_hostname(&description.hostname, id).is_some();
        let change = self.nodes.update(&id, |node| {
            if !node.owns_hostname(&description.hostname) {
                node.status.has_duplicate_name = is_name_taken;
            }
            node.description = description.clone();
            node.status.addr = Some(addr);
            node.status.has_left = false;
            node.status.is_unconfirmed = false;
            node.status.is_returning = false;
            node.status.is_drained_to_return = false;
            node.status.hold = None;
            node.data_path_addr = data_path_addr.or(Some(addr));
            node.meta.update(self.index, self.now, self.leader_clock);
            set_state(node, NodeState::Ready, "", self.now)
        });

        changes.push(change.ok_or_else(|| not_found(ObjectKind::Node, id))?);
        self.raise_cluster_version();
        self.pass_on_hostnames();

        // A node that registers has learned of the current epoch, so it no longer needs to be told.
        if let Some(cluster) = &mut self.cluster {
            cluster
                .replaced_managers
                .retain(|manager| manager.ip() != addr);
        }
        Ok(ReplyValue::Done)
    }

    pub(super) fn set_node_status(
        &mut self,
        changes: &mut Vec<Change>,
        updates: &[NodeStatusUpdate],
    ) -> Result<ReplyValue, RequestError> {
        for update in updates {
            let Some(node) = self.nodes.get_mut(&update.id) else {
                continue;
            };
            if node.status.state == update.state && node.status.message == update.message {
                continue;
            }

            // For a node that is still missing after a restore, that says more than a heartbeat failure.
            let message = if node.is_unconfirmed() && update.state == NodeState::Down {
                UNCONFIRMED
            } else {
                &update.message
            };
            changes.push(set_state(node, update.state, message, self.now));
            node.status.has_left = update.has_left;
            node.status.hold = None;
            node.meta.update(self.index, self.now, self.leader_clock);
        }

        self.pass_on_hostnames();
        Ok(ReplyValue::Done)
    }

    pub(super) fn suspect(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        is_suspected: bool,
    ) -> ReplyValue {
        if let Some(node) = self.nodes.get_mut(&id)
            && node.may_be_running()
        {
            node.status.is_suspected = is_suspected;
            node.status.since = self.now;
            node.meta.update(self.index, self.now, self.leader_clock);
            changes.push(Change::updated(
                ObjectKind::Node,
                id,
                &node.description.hostname,
            ));
        }
        ReplyValue::Done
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

        let is_demoted = node.spec.role == NodeRole::Manager && spec.role == NodeRole::Worker;
        if is_demoted && !self.has_other_manager(id) {
            let text = "attempting to demote the last manager of the swarm";
            return Err(failed_precondition(text));
        }

        let mut change = Change::updated(ObjectKind::Node, id, &node.description.hostname);
        change.add_detail_if_changed("availability", node.spec.availability, spec.availability);
        change.add_detail_if_changed("role", node.spec.role, spec.role);
        changes.push(change);

        // A new label on a node that the backup has as drained is no order to drain it.
        let is_drained_to_return = node.status.is_returning
            && spec.availability == Availability::Drain
            && (node.status.is_drained_to_return
                || node.spec.availability != Availability::Drain
                || node.spec == *spec);

        // Such a node returns with a copy of the store whose revisions we may have used again.
        if is_drained_to_return && node.status.hold == Some(Hold::MissingHistory) {
            self.store.renumber(self.now);
        }

        // Only the desired role changes here. The observed role follows with the Raft membership.
        if let Some(node) = self.nodes.get_mut(&id) {
            node.spec = spec.clone();
            node.status.is_drained_to_return = is_drained_to_return;
            node.meta
                .update_spec(self.index, self.now, self.leader_clock);
        }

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
        if node.manager.is_some() {
            return Err(failed_precondition(format!(
                "node {id} is a cluster manager and is a member of the raft cluster. \
                 It must be demoted to worker before removal"
            )));
        }
        if !force && (node.status.state == NodeState::Ready || node.status.hold.is_some()) {
            let text = format!("node {id} is not down and can't be removed");
            return Err(failed_precondition(text));
        }
        let name = node.description.hostname.clone();

        // The node will never report the end of its tasks.
        let unfinished = self.tasks_on(id).filter(|task| !task.has_ended());
        let tasks: Vec<TaskId> = unfinished.map(|task| task.id).collect();
        for task in tasks {
            let message = "Task belonged to a node that has been deleted";
            self.end_task(changes, task, TaskState::Orphaned, message);
        }

        self.detach_all_of(changes, id);
        self.release_all(node_owner(id));
        self.set_host_networks(id, &HostNetworks::default());
        self.detached_networks.remove(&id);
        self.store.remove_node(id);
        self.nodes.remove(&id);
        self.raise_cluster_version();
        self.pass_on_hostnames();

        // Lock the node out, since its certificate is still valid and it has the current keys.
        self.removed_nodes.insert(id);
        self.revoke_keys();

        changes.push(Change::removed(ObjectKind::Node, id, &name));
        Ok(ReplyValue::Done)
    }

    pub(super) fn renew_certificate(
        &mut self,
        id: NodeId,
        renewal: Renewal,
    ) -> Result<ReplyValue, RequestError> {
        let node = self
            .nodes
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;
        node.renewal.merge(renewal);
        Ok(ReplyValue::Done)
    }

    pub(super) fn set_manager(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        raft_id: u64,
        addr: SocketAddr,
    ) -> Result<ReplyValue, RequestError> {
        let manager = ManagerStatus { raft_id, addr };
        self.change_role(changes, id, NodeRole::Manager, Some(manager))
    }

    pub(super) fn unset_manager(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
    ) -> Result<ReplyValue, RequestError> {
        self.change_role(changes, id, NodeRole::Worker, None)
    }

    /// Sets the observed role and the Raft membership.
    pub(super) fn change_role(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        role: NodeRole,
        manager: Option<ManagerStatus>,
    ) -> Result<ReplyValue, RequestError> {
        let node = self
            .nodes
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;
        if node.role == role && node.manager == manager {
            return Ok(ReplyValue::Done);
        }

        // A node that leaves the Raft group can keep a copy of the certificate authority's key.
        let joins_or_leaves = node.manager.is_some() != manager.is_some();
        if joins_or_leaves && let Some(cluster) = &mut self.cluster {
            cluster.root_ca.set_former_manager(id, manager.is_none());
        }

        node.role = role;
        node.manager = manager;
        node.meta.update(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(
            ObjectKind::Node,
            id,
            &node.description.hostname,
        ));
        Ok(ReplyValue::Done)
    }

    /// Terminates a task without a report from its node, and releases its addresses.
    pub(super) fn end_task(
        &mut self,
        changes: &mut Vec<Change>,
        id: TaskId,
        state: TaskState,
        message: &str,
    ) {
        let Some(task) = self.tasks.get(&id) else {
            return;
        };
        changes.push(Change::updated(ObjectKind::Task, id, &task.name));

        self.tasks.update(&id, |task| {
            task.status.state = task.status.state.max(state);
            task.status.timestamp = self.leader_clock.unwrap_or(self.now);
            task.status.message = message.to_owned();
            task.ended_at = Some(self.now);
            task.networks.clear();
            task.meta.update(self.index, self.now, self.leader_clock);
        });
        self.release_all(task_owner(id));
    }

    /// Whether another member of the Raft group stays a manager.
    fn has_other_manager(&self, node: NodeId) -> bool {
        self.nodes
            .values()
            .filter(|other| other.id != node)
            .any(|other| other.spec.role == NodeRole::Manager && other.manager.is_some())
    }
}

/// Sets the observed state of a node, and returns the change for the events.
pub(super) fn set_state(
    node: &mut Node,
    state: NodeState,
    message: &str,
    now: Timestamp,
) -> Change {
    let mut change = Change::updated(ObjectKind::Node, node.id, &node.description.hostname);
    change.add_detail_if_changed("state", node.status.state, state);

    node.status.message = message.to_owned();
    if node.status.state != state {
        // The outage of a suspected node began with the suspicion.
        if !node.status.is_suspected {
            node.status.since = now;
        }
        node.status.state = state;
        node.status.is_suspected = false;
    }

    change
}

pub(super) const UNCONFIRMED: &str = "not seen since the swarm was restored or forced to continue";
