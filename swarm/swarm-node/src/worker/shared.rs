//! The state that the background tasks of a worker share.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ipnet::IpNet;
use tokio::{sync::watch, task::JoinSet};

use super::{
    attachments::Attachments, cluster::ClusterView, drain::Drains, health::HealthTable,
    leader_requests::LeaderRequests, managers::ManagerAccess, network::NodeNetwork,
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
    pub(crate) health: HealthTable,
    pub(crate) leader: LeaderRequests,
    pub(crate) attachments: Attachments,
    /// Whether the managers have removed the node from the swarm.
    pub(crate) removed: watch::Sender<bool>,
    /// They end with the worker. `None` when it has stopped.
    pub(super) background_tasks: Mutex<Option<JoinSet<()>>>,
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("addresses", &self.config.addresses)
            .finish_non_exhaustive()
    }
}

impl Worker {
    /// Runs the future until the worker stops. Drops it if that has happened.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *self.background_tasks() {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(future);
        }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.background_tasks().is_none()
    }

    pub(super) fn abort_background_tasks(&self) {
        self.background_tasks().take();
    }

    fn background_tasks(&self) -> MutexGuard<'_, Option<JoinSet<()>>> {
        self.background_tasks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
