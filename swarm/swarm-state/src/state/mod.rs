//! The replicated state and the caches derived from it.

mod clock;
mod detachment;
mod former_attachments;
mod left_data;
pub(crate) mod loads;
mod plan_cache;
mod removed_service;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_ipam::{IdPool, Ipam};
use serde::{Deserialize, Serialize};

pub(crate) use self::detachment::Detachment;
pub(crate) use self::former_attachments::FormerAttachment;
use self::former_attachments::FormerAttachments;
use self::left_data::LeftData;
use self::plan_cache::PlanCache;
pub(crate) use self::removed_service::RemovedService;
use crate::history::{History, HistoryPosition};
use crate::object::{
    AttachmentGrant, Cluster, Config, EngineNetwork, HostNetworks, KeyRotation, Network, Node,
    Secret, Service, Task,
};
use crate::recent_changes::RecentChanges;
use crate::spec::Protocol;
use crate::store::Store;
use crate::stored_tasks;
use crate::table::Table;
use crate::{ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId, Timestamp};

/// The replicated state of a swarm, built by applying the commands of the log in order.
///
/// States that applied the same commands are equal, even if one of them was restored from a
/// snapshot.
///
/// ```
/// use swarm_state::{Operation, State, Timestamp};
///
/// let mut state = State::new();
/// state.apply(1, &Operation::Tick {}.at(Timestamp::from_millis(5)))?;
/// assert_eq!(State::from_json(&state.to_json())?, state);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct State {
    pub(crate) index: u64,
    #[serde(default)]
    pub(crate) history: History,
    pub(crate) now: Timestamp,
    /// The leader's clock when it proposed the last entry.
    pub(crate) leader_clock: Option<Timestamp>,
    /// How far `now` was ahead of the leader's clock before each step back that has not been undone, ascending.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) former_leads: Vec<std::time::Duration>,
    /// The latest spans of time that no leader has seen pass, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) time_jumps: Vec<std::ops::Range<Timestamp>>,
    /// The index of the last applied plan. A plan that was made before it may not create tasks.
    pub(crate) last_plan: u64,
    pub(crate) cluster: Option<Cluster>,
    /// The progress of gossip key rotation.
    pub(crate) gossip_rotation: KeyRotation,
    pub(crate) nodes: Table<NodeId, Node>,
    pub(crate) networks: Table<NetworkId, Network>,
    /// In the order of their creation. They are few, and every assignment has all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) engine_networks: Vec<Arc<EngineNetwork>>,
    pub(crate) services: Table<ServiceId, Service>,
    /// Removed services whose tasks are still stopping.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) removed_services: BTreeMap<ServiceId, RemovedService>,
    #[serde(with = "stored_tasks")]
    pub(crate) tasks: Table<TaskId, Task>,
    /// The node on whose disk each slot of a service has last left data. The task history is too short-lived to tell.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) data_nodes: BTreeMap<ServiceId, BTreeMap<u64, NodeId>>,
    #[serde(default, skip_serializing_if = "LeftData::is_empty")]
    pub(crate) left_data: LeftData,
    pub(crate) attachments: Table<TaskId, AttachmentGrant>,
    /// Attachments with a [`reservation`](AttachmentGrant::reservation). These are kept apart because they
    /// are not workloads: they own no names and belong to no service.
    #[serde(default = "Table::new", skip_serializing_if = "Table::is_empty")]
    pub(crate) reservations: Table<TaskId, AttachmentGrant>,
    pub(crate) former_attachments: FormerAttachments,
    pub(crate) secrets: Table<SecretId, Secret>,
    pub(crate) configs: Table<ConfigId, Config>,
    #[serde(default, skip_serializing_if = "Store::is_unused")]
    pub(crate) store: Store,
    /// Removed nodes, whose certificates are not accepted.
    pub(crate) removed_nodes: BTreeSet<NodeId>,
    /// The addresses and their owners.
    pub(crate) ipam: Ipam,
    /// The networks that each node's host has reported using outside the swarm.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) host_networks: BTreeMap<NodeId, HostNetworks>,
    /// Networks that were detached from nodes, until the nodes have acknowledged it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) detached_networks: BTreeMap<NodeId, BTreeMap<NetworkId, Detachment>>,
    /// A node whose missing acknowledgement holds up every release. Remembering it saves scanning the
    /// others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) blocking_node: Option<NodeId>,
    /// VNIs that are in use or in quarantine.
    pub(crate) vnis: IdPool,
    /// The ports in use within the range for dynamically published ports.
    pub(crate) ports: BTreeMap<Protocol, IdPool>,
    /// Lets the reconciler skip services that have not changed.
    #[serde(skip)]
    pub(crate) plan_cache: PlanCache,
    #[serde(skip)]
    pub(crate) recent_changes: RecentChanges,
    /// The networks that have grown for the command that is being applied. Empty between commands.
    #[serde(skip)]
    pub(crate) growths: Vec<crate::Change>,
}

impl State {
    /// Creates an empty state, without a cluster.
    pub fn new() -> Self {
        Self {
            index: 0,
            history: History::default(),
            now: Timestamp::default(),
            leader_clock: None,
            former_leads: Vec::new(),
            time_jumps: Vec::new(),
            last_plan: 0,
            cluster: None,
            gossip_rotation: KeyRotation::default(),
            nodes: Table::new(),
            networks: Table::new(),
            engine_networks: Vec::new(),
            services: Table::new(),
            removed_services: BTreeMap::new(),
            tasks: Table::new(),
            data_nodes: BTreeMap::new(),
            left_data: LeftData::default(),
            attachments: Table::new(),
            reservations: Table::new(),
            former_attachments: FormerAttachments::default(),
            secrets: Table::new(),
            configs: Table::new(),
            store: Store::default(),
            removed_nodes: BTreeSet::new(),
            ipam: Ipam::default(),
            host_networks: BTreeMap::new(),
            detached_networks: BTreeMap::new(),
            blocking_node: None,
            vnis: IdPool::new(FIRST_VNI..=overlay_core::Vni::MAX.get()),
            ports: BTreeMap::new(),
            plan_cache: PlanCache::default(),
            recent_changes: RecentChanges::default(),
            growths: Vec::new(),
        }
    }

    /// Makes a cheap copy, so that [`to_json`](Self::to_json) can run on another thread. The copy
    /// shares its objects with this state and has no indexes, so lookups by name find nothing.
    #[must_use]
    pub fn to_snapshot(&self) -> Self {
        Self {
            history: self.history.clone(),
            former_leads: self.former_leads.clone(),
            time_jumps: self.time_jumps.clone(),
            cluster: self.cluster.clone(),
            nodes: self.nodes.without_index(),
            networks: self.networks.without_index(),
            engine_networks: self.engine_networks.clone(),
            services: self.services.without_index(),
            removed_services: self.removed_services.clone(),
            tasks: self.tasks.without_index(),
            data_nodes: self.data_nodes.clone(),
            left_data: self.left_data.clone(),
            attachments: self.attachments.without_index(),
            reservations: self.reservations.without_index(),
            former_attachments: self.former_attachments.clone(),
            secrets: self.secrets.without_index(),
            configs: self.configs.without_index(),
            store: self.store.clone(),
            removed_nodes: self.removed_nodes.clone(),
            ipam: self.ipam.clone(),
            host_networks: self.host_networks.clone(),
            detached_networks: self.detached_networks.clone(),
            vnis: self.vnis.clone(),
            ports: self.ports.clone(),
            plan_cache: PlanCache::default(),
            recent_changes: RecentChanges::default(),
            growths: Vec::new(),
            ..*self
        }
    }

    /// Serialises the state as a snapshot.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default() // all keys are strings and all numbers finite
    }

    /// Reads a snapshot.
    ///
    /// # Errors
    ///
    /// The input is not a snapshot.
    pub fn from_json(snapshot: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(snapshot)
    }

    /// A number that grows whenever a network, service, task, attachment or node changes. It belongs to this
    /// copy of the state, and starts again when a snapshot is loaded.
    pub const fn catalog_version(&self) -> u64 {
        self.networks.version()
            + self.services.version()
            + self.tasks.version()
            + self.attachments.version()
            + self.nodes.version()
    }

    /// Index of the last entry that was applied.
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// The position of that entry.
    pub fn position(&self) -> HistoryPosition {
        self.history.end()
    }

    /// Whether this state has passed through a position that a node has seen.
    pub fn has_passed(&self, seen: HistoryPosition) -> bool {
        self.history.contains(seen)
    }

    /// Time of the last entry that was applied.
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// The cluster; `None` before [`crate::Operation::InitCluster`].
    pub const fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    /// The progress of gossip key rotation.
    pub const fn gossip_rotation(&self) -> KeyRotation {
        self.gossip_rotation
    }

    /// All nodes.
    pub fn nodes(&self) -> &Table<NodeId, Node> {
        &self.nodes
    }

    /// The networks that the nodes' container engines provide.
    pub fn engine_networks(&self) -> &[Arc<EngineNetwork>] {
        &self.engine_networks
    }

    /// All overlay networks.
    pub fn networks(&self) -> &Table<NetworkId, Network> {
        &self.networks
    }

    /// All services.
    pub fn services(&self) -> &Table<ServiceId, Service> {
        &self.services
    }

    /// All tasks, including ended ones.
    pub fn tasks(&self) -> &Table<TaskId, Task> {
        &self.tasks
    }

    /// All attachments.
    pub fn attachments(&self) -> &Table<TaskId, AttachmentGrant> {
        &self.attachments
    }

    /// The addresses that nodes hold for workloads that start without a leader.
    pub fn reservations(&self) -> &Table<TaskId, AttachmentGrant> {
        &self.reservations
    }

    /// All secrets.
    pub fn secrets(&self) -> &Table<SecretId, Secret> {
        &self.secrets
    }

    /// All configs.
    pub fn configs(&self) -> &Table<ConfigId, Config> {
        &self.configs
    }

    /// The embedding program's keys and values.
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// The address allocator.
    pub const fn ipam(&self) -> &Ipam {
        &self.ipam
    }

    /// Whether the node was removed, in which case its certificate is no longer accepted.
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.removed_nodes.contains(&node)
    }
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

/// VNIs start at 4096, as in Docker.
const FIRST_VNI: u32 = 4096;
