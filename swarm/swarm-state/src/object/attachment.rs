//! Attachments: workloads that are connected to a network but not scheduled by the swarm.

use serde::{Deserialize, Serialize};

use super::{AttachmentReport, Meta, NetworkAttachment};
use crate::spec::{AccessPolicy, is_default};
use crate::{NetworkId, NodeId, ServiceId, TaskId};

/// A network namespace or virtual machine connected to one attachable network. The node creates and
/// removes attachments, while the managers allocate their addresses and approve their names and
/// services.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct AttachmentGrant {
    /// The attachment's id, which is unique among both attachments and tasks.
    pub id: TaskId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The attachment's node.
    pub node_id: NodeId,
    /// What identifies the workload on its node, such as the id of a container.
    pub owner: String,
    /// The display name.
    pub name: String,
    /// The requested DNS names, including `name`.
    pub requested_names: Vec<String>,
    /// The assigned addresses. The aliases are the `requested_names` that do not already belong to a
    /// service.
    pub interface: NetworkAttachment,
    /// The name of the service that the attachment asked to join. If that service is removed and
    /// recreated, the attachment rejoins it.
    pub service_name: Option<String>,
    /// The service that the attachment currently belongs to.
    pub service_id: Option<ServiceId>,
    /// The policy of the service that the attachment last belonged to. It stays in force so that
    /// removing a service does not expose its members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_access: Option<Box<AccessPolicy>>,
    /// The attachment's address in the ingress network, while that service publishes ports.
    pub ingress: Option<NetworkAttachment>,
    /// The node's latest report on this attachment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub report: AttachmentReport,
    /// Set if the addresses are only being held for the node, and no known workload uses them. Such attachments appear
    /// in assignments, but not in [`State::attachments`](crate::State::attachments).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<Reservation>,
}

/// Why a node holds addresses that no workload uses. The node may start workloads on them without
/// asking a leader, so the managers never revoke them while the node and the network exist.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Reservation {
    /// Kept for a stopped workload, which regains its addresses, names and service when it restarts.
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

impl AttachmentGrant {
    /// The [size](Self::size_of_names) that the names of few attachments exceed.
    pub(crate) const USUAL_NAMES_SIZE: usize = 256;

    /// About how much memory these names take, so that short ones count too.
    pub(crate) fn size_of_names<'n>(names: impl IntoIterator<Item = &'n String>) -> usize {
        names.into_iter().map(|name| name.len() + 32).sum()
    }

    /// Whether a workload uses the attachment, as far as the managers know.
    pub const fn is_active(&self) -> bool {
        self.reservation.is_none()
    }

    /// Whether the attachment has an `allow-from` list of its own, or one left over from a removed service.
    pub fn has_own_allow_from(&self) -> bool {
        let former = self.former_access.as_deref();
        self.report.has_allow_from || former.is_some_and(|access| access.allow_from.is_some())
    }

    /// The attachment's own network, followed by the ingress network if it serves published ports.
    pub fn networks(&self) -> impl Iterator<Item = &NetworkAttachment> + Clone {
        std::iter::once(&self.interface).chain(&self.ingress)
    }

    /// The attachment's addresses in a network.
    pub fn in_network(&self, network: NetworkId) -> Option<&NetworkAttachment> {
        self.networks()
            .find(|interface| interface.network_id == network)
    }
}
