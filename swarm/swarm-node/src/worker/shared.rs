//! The state that the background tasks of a worker share.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ipnet::IpNet;
use tokio::{sync::watch, task::JoinSet};

use super::{
    cluster::ClusterView, drain::Drains, managers::ManagerAccess, network::NodeNetwork,
    reports::Reports,
};
use crate::{addresses::NodeAddresses, config::NodeConfig, runtime::TaskRuntime};

/// Settings of a worker.
#[derive(Clone)]
pub(crate) struct WorkerConfig {
    pub(crate) node: NodeConfig,
    pub(crate) addresses: NodeAddresses,
    /// Networks of the swarm and of other nodes, which the gateway bridge avoids.
    pub(crate) swarm_networks: Vec<IpNet>,
}

/// A running worker.
pub(crate) struct Worker {
    pub(super) config: WorkerConfig,
    pub(super) runtime: Arc<dyn TaskRuntime>,
    pub(crate) cluster: ClusterView,
    pub(crate) managers: ManagerAccess,
    pub(super) reports: Reports,
    pub(crate) network: NodeNetwork,
    pub(super) drains: Drains,
    /// Whether the managers have removed the node from the swarm.
    pub(crate) removed: watch::Sender<bool>,
    /// They end with the worker.
    pub(super) background_tasks: Mutex<JoinSet<()>>,
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("addresses", &self.config.addresses)
            .finish_non_exhaustive()
    }
}

impl Worker {
    pub(super) fn background_tasks(&self) -> MutexGuard<'_, JoinSet<()>> {
        self.background_tasks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
