//! Problems of this node that need the operator's attention.
//!
//! Findings are computed from the node's current state and never stored, so they disappear when the problem
//! does. `Node::findings` lists their sources.

pub mod addresses;
pub mod cni;
pub(crate) mod data_plane;
pub mod disk;
pub mod duplicates;
pub mod gateway;
pub mod host;
pub mod leader_contact;
pub(crate) mod links;
pub mod listening;
pub mod log;
pub mod status_message;
pub mod swarm;

pub use overlay_dataplane::Severity;
use serde::{Deserialize, Serialize};

use crate::untrusted_text::printable;

/// A problem of a node or of the swarm, with its remedy.
///
/// It has the same fields as the findings of the data plane, but more [causes](Cause).
pub type Finding = overlay_dataplane::Finding<Cause>;

/// The kind of a [`Finding`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cause {
    /// No tunnel packets get through between two nodes. A firewall is only one possible reason.
    BlockedTunnel,
    /// Gossip does not get through between two nodes.
    BlockedGossip,
    /// This node cannot connect to a manager's port.
    BlockedManagerPort,
    /// The network between two nodes drops packets that their interfaces allow.
    SmallPathMtu,
    /// The tunnel to another node loses real traffic, or test packets that look like it.
    LossyTunnel,
    /// Part of the network could not be configured, or another program is in the way.
    DataPlaneFailure,
    /// The node advertises an address that its host does not have.
    UnconfirmedAddress,
    /// The leader has marked nodes as down.
    NodeDown,
    /// Nodes that are not marked as down respond neither to a diagnosis nor to probes.
    SilentNode,
    /// Other nodes have findings.
    OtherNodes,
    /// The failure of one more manager would cost the quorum.
    QuorumAtRisk,
    /// Tasks of a service cannot start, or keep failing.
    MissingReplicas,
    /// The update or rollback of a service has stopped after a failure, or finds no node for its new task.
    PausedUpdate,
    /// A replica has moved to another node, and left the content of a local volume behind.
    EmptyVolume,
    /// A network has no free address.
    FullNetwork,
    /// A subnet of the swarm overlaps with a network of a host.
    RouteConflict,
    /// Former managers may have the key of the certificate authority.
    SharedAuthorityKey,
    /// Nodes that are down delay the replacement of the certificate authority.
    DelayedRotation,
    /// The node reaches no manager, or those that it reaches have no leader.
    NoLeader,
    /// The node and the managers do not accept each other's certificates.
    RejectedCertificate,
    /// The node is too old or too new for its swarm.
    IncompatibleVersion,
    /// The nodes run different versions.
    MixedVersions,
    /// The file system of the data directory is full.
    FullDisk,
    /// The file system of the data directory is read-only.
    ReadOnlyDisk,
    /// A recovery has replaced this node's manager, whose log is kept until an operator deletes it.
    FormerManager,
    /// The cluster was recovered although other managers are alive, and an operator has to choose.
    RecoveryConflict,
    /// The managers' state is older than a node, or than what it runs or has seen. Its workloads keep running.
    CannotReturn,
    /// Two hosts have the identity of one node.
    DuplicateNode,
    /// Writes to the data directory take long or do not finish.
    SlowDisk,
    /// The manager does not apply committed changes.
    StuckManager,
    /// The node was promoted, but cannot become a manager.
    StuckPromotion,
    /// Sockets may not stay open while the daemon restarts. Lasts until that restart.
    SocketsNotKept,
    /// Gossip has reached its limit for the records or members that other nodes announce.
    FullGossip,
    /// The file system of the data directory will soon be full.
    NearlyFullDisk,
    /// The host's firewall drops traffic of the swarm, or has a rule for Docker's bridge that misses it.
    HostFirewall,
    /// The host's firewall closes published ports for local tasks, but not for those of other nodes.
    OpenMeshPorts,
    /// The firewall that the host loads at boot will not load, and the node cannot remove its tables from it.
    SavedFirewall,
    /// The host does not route the packets of a device.
    ForwardingDisabled,
    /// The conntrack table of the host or of a workload is full, or nearly.
    FullConntrack,
    /// The host's table of ARP or IPv6 neighbours overflows.
    FullNeighbourTable,
    /// The daemon has nearly reached its limit of file descriptors.
    TooManyOpenFiles,
    /// Another machine answers ARP or neighbour discovery for an address of the host.
    DuplicateAddress,
    /// The host's clock differs from that of the leader.
    ClockSkew,
    /// The node's certificate is not valid, or will soon expire, and is not renewed.
    ExpiringCertificate,
    /// The node's container engine does not work.
    FailedEngine,
    /// The node's container engine is also a node of a swarm of its own.
    EngineSwarmMode,
    /// Tasks do not listen on the target of a published port.
    ClosedTargetPort,
    /// Tasks listen only on a loopback address.
    LoopbackOnly,
    /// Only reported by a manager of version 0.3: services of encrypted networks publish ports through an ingress
    /// network that is not encrypted. It gets keys once all nodes are upgraded.
    UnencryptedIngress,
    /// The access policy of a service names a service that does not exist.
    UnknownClient,
    /// Another network of a workload, such as a container engine's bridge, bypasses its access policy.
    BypassedPolicy,
    /// The host ports of containers do not work with the CNI configuration that they use.
    CniConfiguration,
    /// A published port is limited to interfaces or addresses that the host does not have.
    UnknownInterface,
    /// A node with a newer version reported a cause that this version does not have.
    #[serde(other)]
    Other,
}

/// Converts a finding of the data plane.
pub(crate) fn from_data_plane(finding: overlay_dataplane::Finding) -> Finding {
    use overlay_dataplane::Cause as DataPlaneCause;

    finding.map_cause(|cause| match cause {
        DataPlaneCause::BlockedTunnel => Cause::BlockedTunnel,
        DataPlaneCause::SmallPathMtu => Cause::SmallPathMtu,
        DataPlaneCause::LossyTunnel => Cause::LossyTunnel,
        DataPlaneCause::HostFirewall => Cause::HostFirewall,
        DataPlaneCause::OpenMeshPorts => Cause::OpenMeshPorts,
        DataPlaneCause::SavedFirewall => Cause::SavedFirewall,
        DataPlaneCause::ForwardingDisabled => Cause::ForwardingDisabled,
        DataPlaneCause::FullConntrack => Cause::FullConntrack,
        DataPlaneCause::FullNeighbourTable => Cause::FullNeighbourTable,
        DataPlaneCause::TooManyOpenFiles => Cause::TooManyOpenFiles,
        DataPlaneCause::DuplicateAddress => Cause::DuplicateAddress,
        DataPlaneCause::UnknownInterface => Cause::UnknownInterface,
        // The enum is non-exhaustive. Clippy rejects this arm as soon as it matches a known cause.
        _ => Cause::DataPlaneFailure,
    })
}

/// Truncates a finding from another node and strips its control characters.
pub fn sanitize(finding: &mut Finding) {
    for text in [
        &mut finding.object,
        &mut finding.problem,
        &mut finding.remedy,
    ] {
        *text = printable(text, MAX_TEXT_LEN);
    }
}

const MAX_TEXT_LEN: usize = 1000;
