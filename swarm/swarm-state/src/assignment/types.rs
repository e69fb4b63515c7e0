//! What an assignment consists of.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use overlay_core::Vni;
use overlay_ipam::Subnet;
use serde::{Deserialize, Serialize};

use super::CowList;
use crate::object::{
    AttachmentGrant, Config, DataPlaneMode, EngineNetwork, Epoch, GossipKey, Keyring,
    NetworkAttachment, Secret, Task, VirtualIp,
};
use crate::spec::{
    AccessPolicy, Availability, EndpointMode, Labels, LbPolicy, NodeRole, PolicyDefault,
    PortConfig, PublishOn, RegistryAuth, is_default,
};
use crate::{
    DetachedNetwork, NetworkId, NodeId, QuarantinedAddress, ServiceId, State, TaskId, Timestamp,
};

/// Everything that a worker needs to know. It is always complete and replaces the previous
/// assignment.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    /// The node.
    pub node: NodeId,
    /// The node's desired role.
    pub desired_role: NodeRole,
    /// The node's observed role.
    pub role: NodeRole,
    /// Whether the node runs tasks.
    pub availability: Availability,
    /// The node's own addresses, by network.
    pub addresses: BTreeMap<NetworkId, Vec<IpNet>>,
    /// The node's tasks with their desired states, by id. Other tasks must not run.
    pub tasks: CowList<AssignedTask>,
    /// The attachments and reservations of all nodes in its networks, by id.
    pub attachments: Vec<Arc<AttachmentGrant>>,
    /// The ingress network, and the networks of its own tasks and attachments, by id.
    pub networks: Vec<Arc<AssignedNetwork>>,
    /// The services in those networks, and all services whose ports the routing mesh publishes.
    pub services: Vec<Arc<AssignedService>>,
    /// The secrets that those tasks may read.
    pub secrets: CowList<Arc<Secret>>,
    /// The configs that those tasks may read.
    pub configs: CowList<Arc<Config>>,
    /// The addresses of the managers.
    pub managers: Vec<(NodeId, SocketAddr)>,
    /// All nodes, this one included.
    pub nodes: CowList<AssignedNode>,
    /// The certificate authority that the node trusts, in PEM.
    pub trust_root: String,
    /// The certificate authority from which the node needs a certificate, in PEM. While
    /// `trust_root` is being replaced, this is its successor.
    pub certificate_issuer: String,
    /// The gossip encryption keys. The node encrypts with the first and accepts all of them.
    pub gossip_keys: Vec<GossipKey>,
    /// The UDP port for VXLAN.
    pub data_path_port: u16,
    /// Whether the heartbeat period is longer than the default, in which case a failed node can take
    /// more than 15 s to be marked as down.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_long_heartbeat: bool,
    /// The oldest released addresses that the node has yet to acknowledge, up to 1,024.
    pub quarantined: Vec<QuarantinedAddress>,
    /// Networks that were detached from the node and that it has not acknowledged.
    pub detached_networks: Vec<DetachedNetwork>,
    /// The release sequence to acknowledge once the node's tables contain nothing from `quarantined`
    /// and `detached_networks`, if anything is pending.
    pub release_seq: Option<u64>,
    /// While the node is being promoted, a log index at which it was not a manager.
    #[serde(default, skip_serializing_if = "is_default")]
    pub worker_at: Option<u64>,
    /// The epoch of the managers that have made this assignment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: Epoch,
    /// The addresses of managers from previous epochs that may not have heard of the current one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaced_managers: BTreeSet<SocketAddr>,
    /// See [`State::engine_networks`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub engine_networks: Vec<Arc<EngineNetwork>>,
}

impl Assignment {
    /// Whether this node's Raft member `raft_id` was removed from the group at some point after
    /// `own_state`, its local copy of the state.
    ///
    /// A manager that was demoted and promoted again while it was off has to find out this way, because
    /// it may not know any current member that could tell it.
    pub fn excludes_member(&self, own_state: &State, raft_id: u64) -> bool {
        let Some(worker_at) = self.worker_at else {
            return false;
        };

        // The member's state may already contain the entry at which the node was a worker.
        if worker_at <= own_state.index() {
            return false;
        }

        let manager = own_state
            .node(self.node)
            .and_then(|node| node.manager.as_ref());
        manager.is_some_and(|manager| manager.raft_id == raft_id)
    }

    /// Whether the assignment was made for a node at this address. If a saved one was not, this host may be a
    /// clone, and the original may still be using the assignment.
    pub fn is_for(&self, addr: IpAddr) -> bool {
        let own = self.own_node().and_then(|node| node.addr);
        own.is_none_or(|own| own == addr)
    }

    /// Returns the part that a worker keeps on its disk. Secrets, registry credentials and configs are left
    /// out, because only the start of a task needs them, and a saved assignment starts none.
    #[must_use]
    pub fn to_saved(&self) -> Self {
        let mut copy = Self {
            secrets: CowList::default(),
            configs: CowList::default(),
            ..self.clone()
        };
        for task in &mut copy.tasks {
            task.registry_auth = None;
        }
        copy
    }

    /// Returns the task with this id.
    pub fn task(&self, id: TaskId) -> Option<&AssignedTask> {
        let at = self
            .tasks
            .binary_search_by_key(&id, |assigned| assigned.task.id)
            .ok()?;
        self.tasks.get(at)
    }

    /// Returns the attachment with this id, whichever node it is on.
    pub fn attachment(&self, id: TaskId) -> Option<&Arc<AttachmentGrant>> {
        let at = self
            .attachments
            .binary_search_by_key(&id, |attachment| attachment.id)
            .ok()?;
        self.attachments.get(at)
    }

    /// Returns the network with this id, if the node is in it.
    pub fn network(&self, id: NetworkId) -> Option<&AssignedNetwork> {
        let at = self
            .networks
            .binary_search_by_key(&id, |network| network.id)
            .ok()?;
        self.networks.get(at).map(|network| &**network)
    }

    /// The attachments and reservations of this node.
    pub fn own_attachments(&self) -> impl Iterator<Item = &Arc<AttachmentGrant>> {
        self.attachments
            .iter()
            .filter(|attachment| attachment.node_id == self.node)
    }

    /// Whether the node is in this network only because it has reservations there.
    pub fn has_only_reservations_in(&self, network: NetworkId) -> bool {
        let mut own = self
            .own_attachments()
            .filter(|attachment| attachment.interface.network_id == network)
            .peekable();
        own.peek().is_some()
            && own.all(|task| !task.is_active())
            && self
                .tasks
                .iter()
                .all(|assigned| assigned.task.attachment(network).is_none())
    }

    /// Whether this is one of the node's networks, and is closed by default.
    pub fn is_closed(&self, id: NetworkId) -> bool {
        self.network(id)
            .is_some_and(|network| PolicyDefault::is_closed(&network.labels))
    }

    /// Returns the service with this id.
    pub fn service(&self, id: ServiceId) -> Option<&AssignedService> {
        let at = self
            .services
            .binary_search_by_key(&id, |service| service.id)
            .ok()?;
        self.services.get(at).map(|service| &**service)
    }

    pub(super) fn own_node(&self) -> Option<&AssignedNode> {
        self.nodes.iter().find(|node| node.id == self.node)
    }

    /// Whether both are equal except for their lists, addresses and pending releases.
    pub(super) fn has_same_settings(&self, other: &Self) -> bool {
        // Without `..`, so that a new field cannot be forgotten here.
        let Self {
            node,
            desired_role,
            role,
            availability,
            addresses: _,
            tasks: _,
            attachments: _,
            networks: _,
            services: _,
            secrets: _,
            configs: _,
            managers,
            nodes: _,
            trust_root,
            certificate_issuer,
            gossip_keys,
            data_path_port,
            has_long_heartbeat,
            quarantined: _,
            detached_networks: _,
            release_seq: _,
            worker_at,
            epoch,
            replaced_managers,
            engine_networks,
        } = self;

        *node == other.node
            && *desired_role == other.desired_role
            && *role == other.role
            && *availability == other.availability
            && *managers == other.managers
            && *trust_root == other.trust_root
            && *certificate_issuer == other.certificate_issuer
            && *gossip_keys == other.gossip_keys
            && *data_path_port == other.data_path_port
            && *has_long_heartbeat == other.has_long_heartbeat
            && *worker_at == other.worker_at
            && *epoch == other.epoch
            && *replaced_managers == other.replaced_managers
            && *engine_networks == other.engine_networks
    }
}

/// A task, along with what its node needs to know about its service.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AssignedTask {
    /// The task: spec, addresses, desired state.
    pub task: Task,
    /// The service's name.
    pub service_name: String,
    /// The service's labels.
    pub service_labels: Labels,
    /// The service's policy, as [`State::access_of`] returns it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access: AccessPolicy,
    /// The service's credentials for the registry.
    pub registry_auth: Option<RegistryAuth>,
    /// The context in which the task starts. Reset to the default once it is running.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rollout: Rollout,
}

/// What the start of a task means for its service.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    /// Whether other tasks of the service are running and can take connections until this one listens.
    pub others_serve: bool,
    /// Whether one of those tasks may be stopped as soon as this one is running.
    pub replaces_others: bool,
    /// Whether the task may run beside an earlier one of its slot, because the order is `start-first`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub may_overlap: bool,
    /// Set if failing an update over a closed port would protect nothing, because there is no update,
    /// or it has no old task left and does not roll back.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tolerates_closed_ports: bool,
    /// The monitor time of the service's updates.
    pub monitor: Duration,
}

/// What a worker needs to know about a network.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AssignedNetwork {
    /// The network's id.
    pub id: NetworkId,
    /// The network's name.
    pub name: String,
    /// When the network was created.
    pub created_at: Timestamp,
    /// The network's labels.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
    /// The VNI of its frames.
    pub vni: Vni,
    /// The network's subnets.
    pub subnets: Vec<Subnet>,
    /// Driver options, including the VNIs.
    pub options: Labels,
    /// Whether this is the ingress network.
    pub ingress: bool,
    /// Whether the network is isolated from the outside.
    pub internal: bool,
    /// Whether the network accepts attachments.
    pub attachable: bool,
    /// The data plane that forwards its frames.
    pub data_plane: DataPlaneMode,
    /// The network's keys, if it is encrypted.
    pub keyring: Option<Keyring>,
}

/// What a worker needs to know about a service.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AssignedService {
    /// The service's id.
    pub id: ServiceId,
    /// The service's name.
    pub name: String,
    /// What its name resolves to.
    pub mode: EndpointMode,
    /// The service's virtual IPs; none with `dnsrr`.
    pub virtual_ips: Vec<VirtualIp>,
    /// The published ports. A host-mode port has the number 0 if each node picks its own.
    pub ports: Vec<PortConfig>,
    /// The service's additional names, by network.
    pub aliases: BTreeMap<NetworkId, Vec<String>>,
    /// Where its published ports are open on each node.
    pub publish_on: PublishOn,
    /// How its VIPs and published ports distribute connections.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lb_policy: LbPolicy,
    /// The service's unfinished tasks. Nodes take addresses only from here, never from what other nodes
    /// publish.
    pub tasks: Vec<ServiceTask>,
    /// The stack that it belongs to.
    pub stack: Option<String>,
    /// The service's policy, as [`State::access_of`] returns it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access: AccessPolicy,
    /// Set if the service no longer exists, and is listed only so that its tasks keep their networks,
    /// names and permissions while they stop. It publishes no ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_removed: bool,
}

/// A task, as other nodes need to know it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ServiceTask {
    /// The task's id.
    pub id: TaskId,
    /// The name of its container.
    pub container_name: String,
    /// The task's host name, with templates filled; `None` means [`Task::default_hostname`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// The node that runs it.
    pub node: NodeId,
    /// The task's attachments to the networks of the assignment.
    pub networks: Vec<NetworkAttachment>,
}

/// A node of the swarm, as other nodes need to know it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AssignedNode {
    /// The node's id, which is also its member name in gossip.
    pub id: NodeId,
    /// The node's host name.
    pub hostname: String,
    /// The node's address.
    pub addr: Option<IpAddr>,
    /// The address of its VXLAN tunnels.
    pub data_path_addr: Option<IpAddr>,
    /// The node's address in the ingress network.
    pub ingress: Option<IpNet>,
    /// Whether the node is down, or still joining.
    pub down: bool,
    /// The node's labels.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
}
