//! Commands: the entries of the replicated log.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::object::{
    AttachmentReport, Cluster, Epoch, GossipKey, Hold, HostNetworks, JoinTokens, KeyBytes, Renewal,
    StoredCa, TaskState, TaskStatus, UpdateStatus,
};
use crate::spec::{
    Availability, ConfigSpec, IpamConfig, Labels, NetworkSpec, NodeDescription, NodeRole, NodeSpec,
    NodeState, PolicyDefault, SecretSpec, ServiceSpec, SwarmSpec,
};
use crate::store::{Batch, Sequence};
use crate::{AttachRequest, ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId, Timestamp};

/// An entry of the replicated log, in JSON.
///
/// A command carries every input that is not deterministic (time, ids and random bytes), so that all
/// managers compute the same result from it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The leader's clock when it proposed the command. See [`State::time_at`](crate::State::time_at).
    pub at: Timestamp,
    /// The change.
    pub operation: Operation,
    /// [`Operation::random_blocks`] blocks of 32 random bytes, for new keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub random: Vec<KeyBytes>,
}

impl Command {
    /// Returns how many of the leading `items` fit into one command of 512 KiB, but at least one. Log
    /// entries are limited in size, so lists that grow with the cluster are split into batches.
    #[must_use]
    pub fn batch_len<T: Serialize>(items: &[T]) -> usize {
        let mut total = 0;
        let fitting = items.iter().take_while(|item| {
            total += serde_json::to_vec(item).map_or(0, |json| json.len() + 1);
            total <= 512 << 10
        });

        // Always take at least one item, or a caller that splits a list would loop forever on an oversized one.
        fitting.count().max(1).min(items.len())
    }

    /// Adds random bytes, if the operation creates keys.
    #[must_use]
    pub fn with_random(mut self, mut draw: impl FnMut() -> [u8; 32]) -> Self {
        self.random = (0..self.operation.random_blocks())
            .map(|_| KeyBytes(draw().to_vec()))
            .collect();
        self
    }

    /// Encodes the command as an entry of the log.
    ///
    /// # Errors
    ///
    /// One of the unknown fields that specifications preserve is nested too deeply, or
    /// contains a number that does not survive a round trip through JSON.
    pub fn to_entry(&self) -> Result<Vec<u8>, CommandError> {
        let json = self.to_json();
        if nesting(&json) > MAX_NESTING {
            return Err(CommandError::TooNested);
        }

        // Decode the entry before it is committed: a manager that cannot read an entry has to stop.
        Self::from_json(&json)?;
        Ok(json)
    }

    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default() // all keys are strings and all numbers finite
    }

    /// Reads an entry of the log.
    ///
    /// # Errors
    ///
    /// The command was written by a newer version and has parts that this one does not understand.
    /// Ignoring them would make the managers' states diverge.
    pub fn from_json(bytes: &[u8]) -> Result<Self, CommandError> {
        let command: Self =
            serde_json::from_slice(bytes).map_err(|error| CommandError::Unknown { error })?;

        // serde ignores unknown fields. To notice them, encode the command again and compare.
        let known = command.to_json();
        if known == bytes {
            return Ok(command);
        }

        // The bytes also differ if the writer has left out a field that has a default. That is harmless.
        if let Ok(written) = serde_json::from_slice::<Value>(bytes)
            && let Ok(known) = serde_json::from_slice::<Value>(&known)
            && let Some(part) = lost_part("", &written, &known)
        {
            return Err(CommandError::UnknownPart { part });
        }

        Ok(command)
    }
}

/// Why a command cannot be encoded or decoded. A manager that cannot decode a committed entry must
/// stop.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum CommandError {
    #[error("unknown command: {error}")]
    Unknown { error: serde_json::Error },
    #[error("unknown part of a command: {part}")]
    UnknownPart { part: String },
    #[error("the request has more than {MAX_NESTING} levels of nested values")]
    TooNested,
}

/// The maximum depth of nested arrays and objects in JSON.
fn nesting(json: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut in_string = false;
    let mut is_escaped = false;

    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }

    deepest
}

/// `serde_json` gives up beyond 127 levels. This leaves room for snapshots and assignments, which nest
/// a command's values a few levels deeper.
const MAX_NESTING: usize = 100;

/// Returns the path of the first value in `written` that is missing or different in `known`. The value
/// itself is not included, because it may be a secret.
fn lost_part(path: &str, written: &Value, known: &Value) -> Option<String> {
    match (written, known) {
        (Value::Object(written), Value::Object(known)) => {
            written.iter().find_map(|(key, value)| {
                let path = format!("{path}/{key}");
                match known.get(key) {
                    Some(known) => lost_part(&path, value, known),
                    None if value.is_null() => None,
                    None => Some(path),
                }
            })
        }
        (Value::Array(written), Value::Array(known)) if written.len() == known.len() => written
            .iter()
            .zip(known)
            .enumerate()
            .find_map(|(i, (written, known))| lost_part(&format!("{path}/{i}"), written, known)),
        _ if written == known => None,
        _ => Some(path.to_owned()),
    }
}

/// A change to the cluster state.
///
/// Every manager must compute the same result, so a new operation, field or rule has to wait for the
/// [`ClusterVersion`](crate::ClusterVersion) of the release that adds it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are named as those of the objects")]
pub enum Operation {
    /// Creates the cluster with its first manager and the ingress network.
    InitCluster {
        cluster: Box<Cluster>,
        node: NewNode,
        ingress: NetworkId,
    },
    /// Changes the cluster's settings, and replaces the join tokens if `tokens` is set.
    UpdateCluster {
        version: u64,
        spec: Box<SwarmSpec>,
        tokens: Option<JoinTokens>,
    },
    /// Replaces the key that unlocks restarted managers.
    RotateUnlockKey {},
    /// Replaces the gossip encryption keys.
    SetGossipKeys {
        keys: Vec<GossipKey>,
    },
    /// Starts rotating the certificate authority, abandoning any rotation in progress.
    StartRootRotation {
        successor: Box<StoredCa>,
    },
    /// Makes the successor with this certificate the certificate authority, once all nodes have a
    /// certificate from it. This also replaces the join tokens, which contain the certificate's digest,
    /// and the network and gossip keys, which past managers may still have.
    FinishRootRotation {
        certificate: String,
        tokens: JoinTokens,
    },
    /// Adds a node after its certificate was issued. Has no effect if the node exists.
    JoinNode {
        node: NewNode,
    },
    /// Removes a node, unless it is no longer [joining](crate::object::Node::is_joining).
    AbandonJoin {
        id: NodeId,
    },
    /// Marks a node as ready after its worker has connected.
    RegisterNode {
        id: NodeId,
        description: Box<NodeDescription>,
        addr: IpAddr,
        data_path_addr: Option<IpAddr>,
    },
    /// Changes the observed state of nodes.
    SetNodeStatus {
        nodes: Vec<NodeStatusUpdate>,
    },
    /// Sets whether the leader [suspects](crate::object::NodeStatus::is_suspected) a node.
    SetNodeSuspected {
        node: NodeId,
        is_suspected: bool,
    },
    /// Changes labels, availability or the desired role.
    UpdateNode {
        id: NodeId,
        version: u64,
        spec: NodeSpec,
    },
    /// Replaces the networks that a node's host uses outside of the swarm. New subnets avoid them.
    /// Default routes, loopback, link-local and multicast networks are ignored.
    ReportRoutes {
        node: NodeId,
        networks: HostNetworks,
    },
    /// Records, for each node, the release sequence up to which it no longer uses any released address.
    /// See [`Assignment::release_seq`](crate::Assignment::release_seq) and
    /// [`State::acks_to_commit`](crate::State::acks_to_commit).
    AckAddresses {
        acks: BTreeMap<NodeId, u64>,
    },
    /// Removes a node permanently. Its certificate is no longer accepted.
    RemoveNode {
        id: NodeId,
        force: bool,
    },
    /// Records that a node has exchanged one certificate for another.
    RenewCertificate {
        node: NodeId,
        renewal: Renewal,
    },
    /// The node has joined the Raft group.
    SetManager {
        node: NodeId,
        raft_id: u64,
        addr: SocketAddr,
    },
    /// The node has left the Raft group.
    UnsetManager {
        node: NodeId,
    },
    /// Makes the node the cluster's only manager after quorum was lost. The other managers become
    /// workers, and nodes that were ready are in an unknown state until they register again.
    ///
    /// A node that does not exist is added. For a `rehearsal`, the cluster takes the id, CA, tokens and
    /// gossip keys of the given one and forgets where its other nodes are, so that it cannot meet the original.
    ForceNewCluster {
        node: NodeId,
        raft_id: u64,
        addr: SocketAddr,
        epoch: Epoch,
        rehearsal: Option<Box<Cluster>>,
    },
    /// Like `JoinNode`, for a node that an operator brings over from another epoch.
    ReadmitNode {
        node: NewNode,
    },
    /// Records why a node stays on its old assignment. It gets no new tasks until it registers.
    HoldNode {
        node: NodeId,
        hold: Hold,
    },
    CreateNetwork {
        id: NetworkId,
        spec: Box<NetworkSpec>,
    },
    /// Adds addresses to a network. A subnet that contains one of the network's subnets replaces
    /// it, and no address changes; any other subnet is added.
    GrowNetwork {
        id: NetworkId,
        subnet: Box<IpamConfig>,
    },
    /// Closes or opens a network.
    SetPolicyDefault {
        id: NetworkId,
        default: PolicyDefault,
    },
    RemoveNetwork {
        id: NetworkId,
    },
    /// Starts rotating the keys of an encrypted network. `grace` is the time between steps, and
    /// defaults to [`KeyRotation::DEFAULT_GRACE`](crate::object::KeyRotation::DEFAULT_GRACE).
    RotateNetworkKeys {
        id: NetworkId,
        grace: Option<Duration>,
    },
    CreateService {
        id: ServiceId,
        spec: Box<ServiceSpec>,
    },
    /// Updates a service. With `rollback`, it reverts to its previous specification and `spec` is
    /// ignored.
    UpdateService {
        id: ServiceId,
        version: u64,
        spec: Box<ServiceSpec>,
        rollback: bool,
    },
    RemoveService {
        id: ServiceId,
    },
    /// Applies a node's task reports, skipping outdated states and unknown tasks.
    UpdateTaskStatuses {
        node: NodeId,
        updates: Vec<TaskStatusUpdate>,
    },
    /// Applies the result of [`reconcile::plan`](crate::reconcile::plan), skipping steps that have
    /// become outdated.
    Plan {
        steps: Vec<PlanStep>,
    },
    /// Removes attachments of a node, and then creates others. Ids that the node does not have are
    /// skipped. Answered by [`ReplyValue::Refused`](crate::ReplyValue::Refused).
    UpdateAttachments {
        node: NodeId,
        detach: Vec<TaskId>,
        attach: Vec<AttachRequest>,
    },
    /// Turns attachments of a node into [reservations](crate::object::Reservation) and allocates spares
    /// with new ids, skipping whatever cannot be granted. Reservations are activated and released by
    /// `UpdateAttachments`.
    Reserve {
        node: NodeId,
        dormant: Vec<TaskId>,
        spares: Vec<(TaskId, NetworkId)>,
    },
    /// Stores what a node reports about its own attachments. Other ids are skipped.
    ReportAttachments {
        node: NodeId,
        reports: Vec<(TaskId, AttachmentReport)>,
    },
    CreateSecret {
        id: SecretId,
        spec: SecretSpec,
    },
    /// Changes the labels.
    UpdateSecret {
        id: SecretId,
        version: u64,
        labels: Labels,
    },
    RemoveSecret {
        id: SecretId,
    },
    CreateConfig {
        id: ConfigId,
        spec: ConfigSpec,
    },
    /// Changes the labels.
    UpdateConfig {
        id: ConfigId,
        version: u64,
        labels: Labels,
    },
    RemoveConfig {
        id: ConfigId,
    },
    /// Changes the embedding program's store for `node`. Each batch succeeds or fails on its own.
    WriteStore {
        node: NodeId,
        sequence: Sequence,
        batches: Vec<Batch>,
    },
    /// Advances the state's clock.
    Tick {},
}

impl Operation {
    /// Wraps the operation in a command with this timestamp. Operations that create keys also need
    /// [`Command::with_random`].
    pub const fn at(self, at: Timestamp) -> Command {
        Command {
            at,
            operation: self,
            random: Vec::new(),
        }
    }

    /// The number of blocks of random bytes that the command needs.
    pub fn random_blocks(&self) -> usize {
        self.own_keys() + usize::from(self.may_encrypt_ingress())
    }

    /// The number of keys that the operation itself may create.
    #[expect(clippy::wildcard_enum_match_arm, reason = "few operations create keys")]
    fn own_keys(&self) -> usize {
        match self {
            Self::CreateNetwork { .. }
            | Self::RotateNetworkKeys { .. }
            | Self::RotateUnlockKey {} => 1,
            Self::UpdateCluster { spec, .. } => {
                usize::from(spec.encryption_config.auto_lock_managers)
            }
            Self::Plan { steps } => steps.iter().filter(|step| step.creates_key()).count(),
            _ => 0,
        }
    }

    /// Whether the ingress network may need its first key afterwards, because the operation can change the
    /// specification of a service or raise the cluster version. [`State::audit`](crate::State::audit) notices an omission.
    fn may_encrypt_ingress(&self) -> bool {
        if let Self::Plan { steps } = self {
            return steps
                .iter()
                .any(|step| matches!(step, PlanStep::Rollback { .. }));
        }

        matches!(
            self,
            Self::CreateService { .. }
                | Self::UpdateService { .. }
                | Self::RegisterNode { .. }
                | Self::RemoveNode { .. }
                | Self::AbandonJoin { .. }
        )
    }
}

/// The fields of [`Operation::JoinNode`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct NewNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's role.
    pub role: NodeRole,
    /// Whether the node runs tasks.
    pub availability: Availability,
    /// The node's host name, if known.
    pub hostname: String,
    /// The node's address, if known.
    pub addr: Option<IpAddr>,
    /// The networks that the node's host uses outside the swarm, as far as they are known.
    pub networks: Box<HostNetworks>,
}

/// A change of a node's observed state.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct NodeStatusUpdate {
    /// The node.
    pub id: NodeId,
    /// The node's state.
    pub state: NodeState,
    /// The reason.
    pub message: String,
    /// Whether the node is down because it has left the swarm.
    pub has_left: bool,
}

/// A node's report about one task.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct TaskStatusUpdate {
    /// The task.
    pub task: TaskId,
    /// The task's status.
    pub status: TaskStatus,
}

/// One step of a plan.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are named as those of the task")]
pub enum PlanStep {
    /// Creates a task from the service's current specification, unless the slot is already filled.
    Create(CreateTask),
    /// Allocates the addresses of a task for which none were free when it was created.
    Allocate { task: TaskId },
    /// Assigns a pending task to a node.
    Assign { task: TaskId, node: NodeId },
    /// Advances a task's desired state.
    SetDesired { task: TaskId, state: TaskState },
    /// Sets the status of a task that no node reports on, to explain why it is waiting or to terminate
    /// it. With `state: None`, only the messages change.
    SetStatus {
        task: TaskId,
        state: Option<TaskState>,
        message: String,
        err: String,
    },
    /// Deletes a task that has ended or was never assigned.
    Remove { task: TaskId },
    /// Sets the progress of an update, unless the service has changed since `spec_version`.
    SetUpdateStatus {
        service: ServiceId,
        spec_version: u64,
        status: Option<UpdateStatus>,
    },
    /// Returns to the previous specification, unless the service has changed since `spec_version`.
    /// The failed specification is discarded, so that `docker service rollback` cannot start it
    /// again.
    Rollback {
        service: ServiceId,
        spec_version: u64,
        message: String,
    },
    /// Takes the next step of a network's key rotation, unless one was taken after `since`.
    StepNetworkKeys {
        network: NetworkId,
        since: Timestamp,
    },
    /// Takes the next step of the gossip key rotation, unless one was taken after `since`.
    StepGossipKeys { since: Timestamp },
}

impl PlanStep {
    const fn creates_key(&self) -> bool {
        matches!(
            self,
            Self::StepNetworkKeys { .. } | Self::StepGossipKeys { .. }
        )
    }
}

/// The fields of [`PlanStep::Create`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CreateTask {
    /// The new id.
    pub task: TaskId,
    /// The service.
    pub service: ServiceId,
    /// Index of the state for which this was planned. If another plan was applied since, the step
    /// is skipped.
    pub base_index: u64,
    /// The service's `spec_version` when this was planned. If it has changed, the step is skipped.
    pub spec_version: u64,
    /// The number of the replica; 0 for global services.
    pub slot: u64,
    /// The node, for global services.
    pub node: Option<NodeId>,
    /// The desired state: [`TaskState::Running`], or [`TaskState::Ready`] if the task has to wait.
    pub desired: TaskState,
    /// The task does not run before this time.
    pub not_before: Timestamp,
    /// The previous task of the slot, if it continues until the new one runs.
    pub runs_alongside: Option<TaskId>,
}
