//! An attachment: a workload in a network that is not a task.

use serde::{Deserialize, Serialize};

use super::{AttachmentReport, Meta, NetworkAttachment};
use crate::spec::{AccessPolicy, is_default};
use crate::{NetworkId, NodeId, ServiceId, TaskId};

/// A network namespace or a virtual machine of a node in one attachable network. Its node creates
/// and removes it; the managers give it addresses and confirm its names and its service.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    /// Its id. No task has the same.
    pub id: TaskId,
    /// Version and times.
    pub meta: Meta,
    /// Its node.
    pub node_id: NodeId,
    /// What identifies the workload on its node, such as the id of a container.
    pub owner: String,
    /// Its name for people.
    pub name: String,
    /// The DNS names that it has asked for, `name` included.
    pub requested_names: Vec<String>,
    /// Its addresses. The aliases are those of `requested_names` that no service had first.
    pub interface: NetworkAttachment,
    /// The name of the service that it has asked to join. It joins again if that service is removed
    /// and created again.
    pub service_name: Option<String>,
    /// The service that it is a member of at present.
    pub service_id: Option<ServiceId>,
    /// The policy of the service that it was a member of. Removing a service must not open its members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_access: Option<Box<AccessPolicy>>,
    /// Its address in the ingress network, while that service publishes ports.
    pub ingress: Option<NetworkAttachment>,
    /// The last report of its node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub report: AttachmentReport,
    /// Set if the managers know of no workload that uses the addresses, and only keep them for the
    /// node. Such attachments appear in assignments, but not in
    /// [`State::attachments`](crate::State::attachments).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<Reservation>,
}

/// Why a node holds addresses without a workload. It can start workloads on them without a leader,
/// so the managers never take them away while the node and the network exist.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Reservation {
    /// The workload has stopped. It gets its addresses, names and service back if it starts again.
    Dormant,
    /// Addresses without names, for a workload that the node has not run before.
    Spare,
    /// The managers need the addresses, and have asked the node to release them.
    Recalled,
}

impl Reservation {
    /// The number of spares that a node keeps in each network in which it has attachments.
    pub const SPARES_PER_NETWORK: usize = 4;
}

impl Attachment {
    /// Whether the managers know of a workload that uses it.
    pub const fn is_active(&self) -> bool {
        self.reservation.is_none()
    }

    /// Its network, followed by the ingress network if it is in that.
    pub fn networks(&self) -> impl Iterator<Item = &NetworkAttachment> + Clone {
        std::iter::once(&self.interface).chain(&self.ingress)
    }

    /// Its addresses in a network.
    pub fn in_network(&self, network: NetworkId) -> Option<&NetworkAttachment> {
        self.networks().find(|it| it.network_id == network)
    }
}
