//! A node that is in a swarm.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use overlay_dataplane::DataPlaneFailure;
use swarm_io::{Alarm, Publisher, Subscriber, TaskGroup, addresses::NodeAddresses};
use swarm_state::{Assignment, ClusterId, NodeId, RequestError, election::election_and};
use tokio::time::timeout;

use super::{certificate, other_epochs};
use crate::{
    config::NodeConfig,
    credentials::Credentials,
    epoch::Successor,
    errors::{cannot, host_problem},
    launch::Launch,
    manager::Manager,
    model::Role,
    state_file::{StateFile, save_identity},
    worker::{self, Worker},
};

/// The worker of a node in a swarm, and its manager if it has one.
#[derive(Debug)]
pub(crate) struct ActiveNode {
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: ClusterId,
    pub(crate) addresses: NodeAddresses,
    pub(crate) manager: Option<Arc<Manager>>,
    pub(crate) worker: Arc<Worker>,
    /// The membership with which it was started.
    pub(super) state: StateFile,
    /// Raised if a task of the worker or the manager panics.
    pub(super) alarm: Alarm,
    /// Why the last attempt to change its role has failed.
    role_failure: Publisher<Option<String>>,
    upkeep: TaskGroup,
    has_stopped: Publisher<bool>,
}

impl ActiveNode {
    /// Starts a node that has just joined, persists its membership and waits until it is ready. On error, everything
    /// is stopped again.
    pub(super) async fn start_new(
        launch: &Launch,
        credentials: Credentials,
        state: &StateFile,
        manager: Option<Arc<Manager>>,
    ) -> Result<Self, RequestError> {
        // Save the identity first, because the running node may replace it immediately.
        let config = &launch.config;
        let saved = save_identity(
            config,
            manager.as_deref().map(Manager::data_key),
            &credentials.identity,
        )
        .await;

        let started = Self::start_worker(launch, credentials, state, manager.clone()).await;
        if started.is_err()
            && let Some(manager) = &manager
        {
            leave_group(manager).await;
            manager.stop().await;
        }
        let node = started?;

        // The managers keep a node that has registered, so after a crash it has to carry on with its join.
        let stored = async {
            saved.map_err(cannot("save the node's certificate"))?;
            state.save(&config.data_dir).await
        };
        if let Err(error) = stored.await {
            node.remove().await;
            return Err(error);
        }

        let Err(error) = launch.unless_interrupted(node.ready()).await else {
            return Ok(node);
        };

        // The others may need this manager's vote, so it must not delete its log while it is in the group.
        if let Some(manager) = &node.manager
            && !leave_group(manager).await
        {
            tracing::warn!(%error, "the manager stays in the swarm, although it is not ready yet");
            return Ok(node);
        }

        node.upkeep.stop().await;
        node.remove_locally().await;
        Err(error)
    }

    /// Starts the worker. `manager` is already running.
    pub(super) async fn start(
        launch: &Launch,
        credentials: Credentials,
        state: &StateFile,
        manager: Option<Arc<Manager>>,
    ) -> Result<Self, RequestError> {
        let started = Self::start_worker(launch, credentials, state, manager.clone()).await;
        if started.is_err()
            && let Some(manager) = &manager
        {
            manager.stop().await;
        }
        started
    }

    async fn start_worker(
        launch: &Launch,
        credentials: Credentials,
        state: &StateFile,
        manager: Option<Arc<Manager>>,
    ) -> Result<Self, RequestError> {
        // The worker tries the node's own manager first.
        let mut managers = Vec::from_iter(manager.as_ref().map(|_| state.manager_addr()));
        managers.extend(state.managers.clone());

        let role = Role::of(manager.is_some());
        let identity = Arc::clone(&credentials.identity);
        let config = state.worker_config(&launch.config);
        let health_changes = launch.health_changes.clone();
        let started = worker::start(
            config,
            credentials,
            managers,
            role,
            health_changes,
            &launch.alarm,
        );
        let worker = started.await?;

        let upkeep = TaskGroup::new(&launch.alarm, launch.config.span());
        let work = maintain(launch.config.clone(), Arc::clone(&worker), manager.clone());
        upkeep.spawn_loop("upkeep", work);

        Ok(Self {
            node_id: identity.subject().node_id,
            cluster_id: identity.subject().cluster_id,
            addresses: state.addresses,
            manager,
            worker,
            state: state.clone(),
            alarm: launch.alarm.clone(),
            role_failure: Publisher::default(),
            upkeep,
            has_stopped: Publisher::new(false),
        })
    }

    /// Waits until the first assignment has arrived, gossip is running, the host's network is set up, and the
    /// local manager, if any, lists this node as ready.
    async fn ready(&self) -> Result<(), RequestError> {
        let mut assignments = self.assignments();
        let assigned = assignments.wait_until(Option::is_some);
        let started = async {
            self.worker.wait_for_gossip().await;
            self.worker.data_plane().sync().await;
        };
        let progress = self.worker.leader().progress;
        if progress.timeout(READY_TIMEOUT, assigned).await.is_err()
            || timeout(READY_TIMEOUT, started).await.is_err()
        {
            return Err(host_problem(NOT_READY));
        }

        // A timeout is not an error here: the other managers already know that the node is ready.
        if let Some(manager) = &self.manager {
            let _ = timeout(READY_TIMEOUT, manager.wait_until_registered()).await;
        }
        Ok(())
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.worker.credentials()
    }

    /// Returns the managers in the latest assignment, falling back to those saved when the node joined.
    pub(crate) fn manager_addresses(&self) -> Vec<SocketAddr> {
        match self.assignment() {
            Some(assignment) => worker::manager_addresses(&assignment),
            None => self.state.managers.clone(),
        }
    }

    pub(super) fn assignment(&self) -> Option<Arc<Assignment>> {
        self.worker.assignment()
    }

    pub(super) fn assignments(&self) -> Subscriber<Option<Arc<Assignment>>> {
        self.worker.watch_assignment()
    }

    /// Returns when the managers have removed this node from the swarm.
    pub(super) async fn removed(&self) {
        self.worker
            .watch_removed()
            .wait_until(|removed| *removed)
            .await;
    }

    /// Returns when the node has decided to enter another epoch.
    pub(super) async fn superseded(&self) -> Successor {
        let mut successors = self.credentials().epochs.watch_successor();
        loop {
            if let Some(successor) = successors.latest() {
                return successor;
            }
            successors.changed().await;
        }
    }

    pub(super) fn role_change_failed(&self, reason: String) {
        self.role_failure.set(Some(reason));
    }

    pub(super) fn forget_role_failure(&self) {
        self.role_failure.set(None);
    }

    pub(super) fn role_failure(&self) -> Option<String> {
        self.role_failure.get()
    }

    /// Whether `stop` or `remove` has begun.
    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped.get()
    }

    /// Returns when `stop` or `remove` begins.
    pub(super) async fn stopped(&self) {
        self.has_stopped
            .wait_until(|has_stopped| *has_stopped)
            .await;
    }

    /// Waits until the node has got an assignment or has begun to stop after this call.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut assignments = self.assignments();
        let mut has_stopped = self.has_stopped.subscribe();
        async move {
            tokio::select! {
                () = assignments.changed() => {}
                () = has_stopped.changed() => {}
            }
        }
    }

    pub(super) async fn hand_over_leadership(&self) {
        if let Some(manager) = &self.manager {
            manager.hand_over_leadership(&self.worker).await;
        }
    }

    /// Stops the worker and the manager, leaving tasks and kernel state in place for the next start.
    pub(super) async fn stop(&self) {
        self.has_stopped.set(true);
        self.upkeep.stop().await;

        self.worker.stop().await;
        if let Some(manager) = &self.manager {
            manager.stop().await;
        }

        // DNS queries and packets are queued from here on, so this is the last step.
        self.worker.data_plane().stop().await;
    }

    /// Leaves the Raft group, and removes tasks and networking state. Returns what could not be removed.
    pub(super) async fn remove(&self) -> Vec<DataPlaneFailure> {
        self.has_stopped.set(true);
        self.upkeep.stop().await;

        // Detaching and leaving the Raft group both need the leader, so they happen while the worker and the
        // manager are still running.
        worker::attachments::detach_all(&self.worker.attachments()).await;
        if let Some(manager) = &self.manager {
            leave_group(manager).await;
        }
        self.remove_locally().await
    }

    async fn remove_locally(&self) -> Vec<DataPlaneFailure> {
        let failures = self.worker.remove().await;
        if let Some(manager) = &self.manager {
            manager.stop().await;
        }
        failures
    }
}

/// Returns whether the group no longer counts on this manager.
async fn leave_group(manager: &Manager) -> bool {
    let left = timeout(LEAVE_RAFT_TIMEOUT, manager.leave_group()).await;
    if left.is_err() {
        tracing::warn!("no leader has confirmed that this manager left the Raft group");
    }
    left.is_ok()
}

/// The background work of an active node.
async fn maintain(config: NodeConfig, worker: Arc<Worker>, manager: Option<Arc<Manager>>) {
    let manager = manager.as_deref();
    let serve = async {
        if let Some(manager) = manager {
            manager.serve(&config, &worker).await;
        }
    };

    tokio::join!(
        serve,
        other_epochs::watch(&worker, manager),
        other_epochs::call_missing_nodes(&config, &worker, manager),
        certificate::maintain(&config, &worker, manager)
    );
}

/// How long the first assignment may stand still, or take to be applied. It is generous because data plane
/// changes can take 10 s on a busy host.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for leaving the Raft group. Without a quorum, the node leaves the swarm anyway.
const LEAVE_RAFT_TIMEOUT: Duration = election_and(Duration::from_secs(3));

const NOT_READY: &str = "the managers sent no assignment, or the gossip agent or the data plane \
    did not start in time; see the daemon's log for the reason (is the gossip port in use?)";
