//! Containers outside of services, in attachable networks.

use overlay_ipam::AddressRequest;

use super::address::{TaskNetwork, attachments, network_key, task_owner};
use super::not_found;
use crate::object::{AttachedContainer, Meta};
use crate::table::Key;
use crate::{
    AttachContainer, Change, NodeId, ObjectKind, ReplyValue, RequestError, RequestErrorKind, State,
    TaskId,
};

impl State {
    pub(super) fn attach_container(
        &mut self,
        changes: &mut Vec<Change>,
        attach: &AttachContainer,
    ) -> Result<ReplyValue, RequestError> {
        let network = self
            .networks
            .get(&attach.network)
            .ok_or_else(|| not_found(ObjectKind::Network, attach.network))?;
        let name = network.spec.name.clone();
        if !network.spec.attachable {
            let text = format!("network {name} not manually attachable");
            return Err(RequestError::rpc(RequestErrorKind::PermissionDenied, text));
        }
        if !self.nodes.contains_key(&attach.node) {
            return Err(not_found(ObjectKind::Node, attach.node));
        }
        if self.containers.contains_key(&attach.id) || self.tasks.contains_key(&attach.id) {
            let text = format!("task {} already exists", attach.id);
            return Err(RequestError::rpc(RequestErrorKind::AlreadyExists, text));
        }

        // One request for the container and its node, so that both get an address or none does.
        let owner = task_owner(attach.id);
        let mut requests = vec![AddressRequest {
            network: network_key(attach.network),
            owner: owner.clone(),
            addr: attach.address,
        }];
        requests.extend(self.node_requests(attach.node, &[attach.network]));
        let mut leases = self.acquire(requests).map_err(|error| {
            let container = &attach.name;
            let reason = self.describe(&error);
            let text = format!(
                "failed to allocate network IP for container {container} network {name}: {reason}"
            );
            RequestError::rpc(RequestErrorKind::ResourceExhausted, text)
        })?;
        let node_changed = self.store_attachments(attach.node, &[attach.network], &leases);

        leases.retain(|lease| lease.owner == owner);
        let network = TaskNetwork {
            id: attach.network,
            aliases: attach.aliases.clone(),
        };
        let Some(attachment) = attachments(vec![network], &leases).pop() else {
            return Err(not_found(ObjectKind::Network, attach.network));
        };

        let container = AttachedContainer {
            id: attach.id,
            meta: Meta::new(self.index, self.now),
            node_id: attach.node,
            container: attach.container.clone(),
            name: attach.name.clone(),
            attachment,
        };
        self.containers.insert(attach.id, container);

        changes.push(Change::created(ObjectKind::Task, attach.id, &attach.name));
        if node_changed {
            self.push_node_change(changes, attach.node);
        }

        Ok(ReplyValue::Done)
    }

    pub(super) fn detach_container(&mut self, changes: &mut Vec<Change>, id: TaskId) -> ReplyValue {
        let Some(container) = self.containers.remove(&id) else {
            return ReplyValue::Done;
        };

        self.release_all(task_owner(id));
        changes.push(Change::removed(ObjectKind::Task, id, &container.name));
        if self.detach_node(container.node_id) {
            self.push_node_change(changes, container.node_id);
        }

        ReplyValue::Done
    }

    /// Detaches all containers of a node that is removed.
    pub(super) fn detach_containers_of(&mut self, changes: &mut Vec<Change>, node: NodeId) {
        let ids: Vec<TaskId> = self
            .containers
            .find(&Key::Node(node))
            .map(|container| container.id)
            .collect();
        for id in ids {
            self.detach_container(changes, id);
        }
    }

    /// Reports that a node got or lost an address.
    pub(super) fn push_node_change(&self, changes: &mut Vec<Change>, node: NodeId) {
        let name = self
            .nodes
            .get(&node)
            .map_or("", |node| node.description.hostname.as_str());
        changes.push(Change::updated(ObjectKind::Node, node, name));
    }
}
