//! The handle of a node, for a daemon, an API server or another embedding program.

mod active;
mod address;
mod advertise;
mod autolock;
mod backup;
mod certificate;
mod data_dir;
mod errors;
mod force_new_cluster;
mod gateway;
mod ingress;
mod init;
mod join;
mod manager;
mod queries;
mod role;
mod state_file;
mod status;
mod stored_log;

use std::{
    fs, io,
    path::Path,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use swarm_state::{Change, NodeId, Operation, Reply, RequestError, State, leader::RoleChange};
use tokio::{
    sync::{self, broadcast},
    task::{AbortHandle, spawn_blocking},
    time::{sleep, timeout},
};

use crate::{
    config::{InitRequest, JoinRequest, NodeConfig},
    credentials::Credentials,
    dataplane,
    manager::Manager,
    runtime::{LaunchSpec, RuntimeError},
    security::{DataKey, store},
};
use active::ActiveNode;
use data_dir::DataDirLock;
pub use data_dir::StartError;
use errors::{
    ALREADY_IN_SWARM, LEAVE_LOCKED, LOCKED, NO_SWARM, NOT_A_MANAGER, NOT_IN_SWARM, cannot_start,
    force_required, internal, unavailable,
};
use join::JoinError;
use state_file::StateFile;
pub use status::{LocalState, LocalStatus, ManagerHealth, NetworkPeer};
pub use stored_log::{ReadLogError, read_log};

/// A node, in a swarm or not. Clones are handles of the same node.
#[derive(Clone, Debug)]
pub struct Node {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    config: NodeConfig,
    changes: broadcast::Sender<Change>,
    membership: Mutex<Membership>,
    /// The key of the manager's files, as soon as it is known. A locked manager needs it to start
    /// again.
    data_key: Mutex<Option<DataKey>>,
    /// Held while the node joins or leaves a swarm or changes its role. Empty after the shutdown.
    transition: sync::Mutex<Option<DataDirLock>>,
}

#[derive(Clone, Debug)]
enum Membership {
    Inactive,
    /// Joins in the background.
    Pending(AbortHandle),
    Active(Arc<ActiveNode>),
    /// The node is a manager whose keys are encrypted, and waits for the unlock key.
    Locked,
    /// The node belongs to a swarm, but could not start; or a join in the background was refused.
    /// With the reason.
    Failed(String),
}

/// Why a stored membership cannot be continued.
enum ResumeError {
    Locked,
    Rejected(RequestError),
}

impl From<RequestError> for ResumeError {
    fn from(rejection: RequestError) -> Self {
        Self::Rejected(rejection)
    }
}

const RESUME_INTERVAL: Duration = Duration::from_secs(1);
const REJOIN_INTERVAL: Duration = Duration::from_secs(5);
const ROLE_CHANGE_INTERVAL: Duration = Duration::from_secs(2);
const ROLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Node {
    /// Starts a node. If the data directory belongs to a member of a swarm, the node continues its
    /// membership.
    ///
    /// If that fails (a damaged log or certificate, a port in use), the node starts nevertheless
    /// and tries again every second. [`Node::local_status`] returns the reason, and `leave` with
    /// `force` ends the membership.
    ///
    /// # Errors
    /// The data directory cannot be used, or another node uses it.
    pub async fn start(config: NodeConfig) -> Result<Self, StartError> {
        create_private_dir(&config.data_dir).map_err(|source| StartError::DataDir {
            path: config.data_dir.clone(),
            source,
        })?;
        let lock = DataDirLock::acquire(&config.data_dir)?;
        let inner = Inner {
            config,
            changes: broadcast::channel(1024).0,
            membership: Mutex::new(Membership::Inactive),
            data_key: Mutex::new(None),
            transition: sync::Mutex::new(Some(lock)),
        };
        let node = Self {
            inner: Arc::new(inner),
        };
        if !node.resume().await {
            tokio::spawn(node.clone().resume_later());
        }
        Ok(node)
    }

    /// Tries again until the node runs: the port may still be in use by an earlier daemon.
    async fn resume_later(self) {
        loop {
            sleep(RESUME_INTERVAL).await;
            let Ok(_transition) = self.begin_transition().await else {
                return;
            };
            if !matches!(self.membership(), Membership::Failed(_)) || self.resume().await {
                return;
            }
        }
    }

    /// Continues the stored membership, if there is one. False if that failed.
    async fn resume(&self) -> bool {
        let membership = match self.start_stored().await {
            Ok(Some(node)) => return self.activate(node),
            Ok(None) => Membership::Inactive,
            Err(ResumeError::Locked) => {
                tracing::warn!("this manager is locked; unlock it with \"docker swarm unlock\"");
                Membership::Locked
            }
            Err(ResumeError::Rejected(rejection)) => {
                let reason = rejection.message;
                if !matches!(self.membership(), Membership::Failed(known) if known == reason) {
                    tracing::error!(
                        reason,
                        "cannot continue the node's membership; trying again every second"
                    );
                }
                Membership::Failed(reason)
            }
        };
        let is_ok = matches!(membership, Membership::Inactive | Membership::Locked);
        self.set_membership(membership);
        is_ok
    }

    async fn start_stored(&self) -> Result<Option<ActiveNode>, ResumeError> {
        let config = &self.inner.config;
        let Some(mut state) = StateFile::load(&config.data_dir).map_err(internal)? else {
            return Ok(None);
        };
        if let Ok(Some(moved)) = advertise::replace_lost(&state) {
            tracing::warn!(former = %state.addr, present = %moved.addr, "the host has another address; the node continues with it");
            moved.save(&config.data_dir).map_err(internal)?;
            state = moved;
        }
        let data_key = if state.raft_id.is_some() {
            self.data_key()?
        } else {
            None
        };
        let identity_dir = state_file::identity_dir(&config.data_dir);
        let identity = store::load_locked(&identity_dir, data_key.as_ref()).map_err(|error| {
            let has_lost_key = state.raft_id.is_some() && data_key.is_none();
            internal(if has_lost_key {
                format!("{error}; {}", errors::LOST_DATA_KEY)
            } else {
                error.to_string()
            })
        })?;
        let identity = identity.ok_or_else(|| internal("the node's certificate is missing"))?;
        let credentials = Credentials::new(identity).map_err(internal)?;
        let changes = self.inner.changes.clone();
        let manager = manager::resume(config, &credentials, &mut state, changes, data_key).await?;
        Ok(Some(ActiveNode::start(
            config,
            credentials,
            &state,
            manager,
        )))
    }

    /// Makes `node` the present membership, and follows what the managers decide about it. Returns
    /// true.
    fn activate(&self, node: ActiveNode) -> bool {
        let node = Arc::new(node);
        self.set_data_key(
            node.manager
                .as_ref()
                .map(|manager| manager.data_key.clone()),
        );
        tracing::info!(node = %node.node_id, cluster = %node.cluster_id, manager = node.manager.is_some(), "node is active");
        self.set_membership(Membership::Active(Arc::clone(&node))); // first: these tasks end if it is another one
        tokio::spawn(self.clone().follow_role(Arc::downgrade(&node)));
        tokio::spawn(self.clone().follow_removal(Arc::downgrade(&node)));
        tokio::spawn(self.clone().follow_address(Arc::downgrade(&node)));
        true
    }

    /// Leaves the swarm when the managers have removed the node.
    async fn follow_removal(self, node: Weak<ActiveNode>) {
        let Some(mut removed) = node.upgrade().map(|node| node.worker.removed.subscribe()) else {
            return;
        };
        if removed.wait_for(|removed| *removed).await.is_err() {
            return;
        }
        let Ok(_transition) = self.begin_transition().await else {
            return;
        };
        if let Some(node) = node.upgrade() {
            self.set_membership(Membership::Inactive);
            node.remove().await;
            state_file::delete_membership(&self.inner.config.data_dir);
        }
    }

    /// Changes the node's role whenever the managers want another one.
    async fn follow_role(self, node: Weak<ActiveNode>) {
        let assignments = node
            .upgrade()
            .map(|node| node.worker.cluster.assignment.subscribe());
        let Some(mut assignments) = assignments else {
            return;
        };
        while let Some(active) = node.upgrade() {
            match role::pending_change(&active) {
                None => {
                    drop(active);
                    // A lost Raft log does not change the assignment.
                    if let Ok(Err(_)) = timeout(ROLE_CHECK_INTERVAL, assignments.changed()).await {
                        return;
                    }
                    continue;
                }
                Some(RoleChange::TransferLeadership) => role::transfer_leadership(&active).await,
                Some(change @ (RoleChange::Promote | RoleChange::Demote)) => {
                    tracing::info!(node = %active.node_id, ?change, "changing the node's role");
                    match self.change_role(&active).await {
                        Ok(()) => return, // `activate` has started another task
                        Err(rejection) => {
                            tracing::warn!(node = %active.node_id, ?change, error = %rejection.message, "cannot change the node's role");
                        }
                    }
                }
            }
            drop(active);
            sleep(ROLE_CHANGE_INTERVAL).await;
        }
    }

    async fn change_role(&self, node: &Arc<ActiveNode>) -> Result<(), RequestError> {
        let _transition = self.begin_transition().await?;
        if matches!(self.membership(), Membership::Active(present) if Arc::ptr_eq(&present, node)) {
            let changed =
                role::change(&self.inner.config, node, self.inner.changes.clone()).await?;
            self.activate(changed);
        }
        Ok(())
    }

    /// Stops the node. Tasks and the kernel's networking state stay for the next start, which may
    /// then use the data directory.
    pub async fn shutdown(&self) {
        let Ok(mut transition) = self.begin_transition().await else {
            return;
        };
        match self.membership() {
            Membership::Active(node) => {
                node.hand_over_leadership().await;
                node.stop().await;
            }
            Membership::Pending(joining) => joining.abort(),
            Membership::Inactive | Membership::Locked | Membership::Failed(_) => {}
        }
        *transition = None;
    }

    /// Waits until no other change of the membership runs. Fails after the shutdown: another node
    /// may have the data directory.
    async fn begin_transition(
        &self,
    ) -> Result<sync::MutexGuard<'_, Option<DataDirLock>>, RequestError> {
        let transition = self.inner.transition.lock().await;
        if transition.is_some() {
            Ok(transition)
        } else {
            Err(unavailable("the node has been shut down"))
        }
    }

    /// Creates a swarm with this node as its first manager, or continues one: see
    /// [`InitRequest::force_new_cluster`].
    ///
    /// # Errors
    /// The node is already in a swarm, or the host has no such address. The texts are Docker's.
    pub async fn init(&self, request: InitRequest) -> Result<NodeId, RequestError> {
        let node = self.clone();
        run_to_completion(async move {
            let _transition = node.begin_transition().await?;
            if request.force_new_cluster && !matches!(node.membership(), Membership::Inactive) {
                return node.force_new_cluster(&request).await;
            }
            node.check_not_in_swarm()?;
            let active =
                init::init(&node.inner.config, &request, node.inner.changes.clone()).await?;
            let id = active.node_id;
            node.activate(active);
            Ok(id)
        })
        .await
    }

    /// Joins a swarm. If no manager can be reached, returns an error and tries again in the
    /// background.
    ///
    /// # Errors
    /// The token is wrong, no manager answers, or the node is already in a swarm. The texts are
    /// Docker's.
    pub async fn join(&self, request: JoinRequest) -> Result<(), RequestError> {
        let node = self.clone();
        run_to_completion(async move {
            let _transition = node.begin_transition().await?;
            node.check_not_in_swarm()?;
            match join::join(&node.inner.config, &request, node.inner.changes.clone()).await {
                Ok(active) => {
                    node.activate(active);
                    Ok(())
                }
                Err(error) => {
                    if matches!(error, JoinError::Unreachable) {
                        let joining = tokio::spawn(node.clone().join_later(request)).abort_handle();
                        node.set_membership(Membership::Pending(joining));
                    }
                    Err(error.into())
                }
            }
        })
        .await
    }

    async fn join_later(self, request: JoinRequest) {
        loop {
            sleep(REJOIN_INTERVAL).await;
            let Ok(_transition) = self.begin_transition().await else {
                return;
            };
            match join::join(&self.inner.config, &request, self.inner.changes.clone()).await {
                Ok(active) => {
                    self.activate(active);
                    return;
                }
                Err(error) if error.is_temporary() => {}
                Err(error) => {
                    let reason = RequestError::from(error).message;
                    tracing::error!(error = reason, "cannot join the swarm");
                    return self.set_membership(Membership::Failed(reason));
                }
            }
        }
    }

    /// Leaves the swarm: stops the node's tasks and removes its networking state. Managers require
    /// `force`.
    ///
    /// # Errors
    /// The node is in no swarm, or it is a manager and `force` is not set. The texts are Docker's.
    pub async fn leave(&self, force: bool) -> Result<(), RequestError> {
        let node = self.clone();
        run_to_completion(async move { node.leave_now(force).await }).await
    }

    async fn leave_now(&self, force: bool) -> Result<(), RequestError> {
        // Waits for a running attempt to join: if it was aborted, its manager would go on.
        let _transition = self.begin_transition().await?;
        match self.membership() {
            Membership::Inactive => return Err(unavailable(NOT_IN_SWARM)),
            Membership::Pending(joining) => joining.abort(),
            Membership::Locked if !force => return Err(unavailable(LEAVE_LOCKED)),
            Membership::Failed(reason)
                if !force && state_file::raft_dir(&self.inner.config.data_dir).exists() =>
            {
                return Err(cannot_start(&reason));
            }
            Membership::Locked | Membership::Failed(_) => self.remove_leftovers().await,
            Membership::Active(node) => {
                if let (Some(manager), false) = (&node.manager, force) {
                    return Err(force_required(manager.raft.status().borrow().voters.len()));
                }
                node.remove().await;
            }
        }
        state_file::delete_membership(&self.inner.config.data_dir);
        self.set_membership(Membership::Inactive);
        tracing::info!("the node has left the swarm");
        Ok(())
    }

    /// Whether this node's runtime knows an image. It may still be unable to start it.
    #[must_use]
    pub fn knows_image(&self, image: &str) -> bool {
        let launch = LaunchSpec {
            image: image.to_owned(),
            ..LaunchSpec::default()
        };
        !matches!(
            self.inner.config.task_runtime().check(&launch),
            Err(RuntimeError::NoSuchImage { .. })
        )
    }

    /// Stops the tasks and removes the networking state of a membership that could not be
    /// continued.
    async fn remove_leftovers(&self) {
        let config = &self.inner.config;
        let tasks = config.data_dir.join("tasks");
        let runtime = config.task_runtime();
        for found in runtime.adopt() {
            runtime
                .stop(&found.launch.task, "SIGTERM", Duration::from_secs(2))
                .await;
            runtime.remove(&found.launch.task);
        }
        let _ = spawn_blocking(dataplane::remove_everything).await;
        let _ = fs::remove_dir_all(tasks);
    }

    /// Reads the cluster's state as this manager has applied it. It can be old: see
    /// [`read_barrier`](Self::read_barrier).
    ///
    /// # Errors
    /// This node is not a manager. The text is Docker's.
    pub fn read<R>(&self, read: impl FnOnce(&State) -> R) -> Result<R, RequestError> {
        Ok(self.manager()?.read(read))
    }

    /// Waits until [`read`](Self::read) returns everything that any manager has confirmed before
    /// this call.
    ///
    /// # Errors
    /// There is no leader, or this node is not a manager. The texts are Docker's.
    pub async fn read_barrier(&self) -> Result<(), RequestError> {
        self.manager()?.read_barrier().await
    }

    /// Changes the cluster's state, on a follower through the leader. After it returns,
    /// [`read`](Self::read) sees the change, unless this follower does not get it within 20 s.
    ///
    /// # Errors
    /// The state rejects the operation, there is no leader, or this node is not a manager.
    pub async fn propose(&self, operation: Operation) -> Result<Reply, RequestError> {
        self.manager()?.propose(operation).await
    }

    fn manager(&self) -> Result<Arc<Manager>, RequestError> {
        match self.membership() {
            Membership::Active(node) => node
                .manager
                .clone()
                .ok_or_else(|| unavailable(NOT_A_MANAGER)),
            Membership::Locked => Err(unavailable(LOCKED)),
            Membership::Inactive | Membership::Pending(_) | Membership::Failed(_) => {
                Err(unavailable(NO_SWARM))
            }
        }
    }

    fn check_not_in_swarm(&self) -> Result<(), RequestError> {
        match self.membership() {
            Membership::Failed(reason)
                if state_file::has_membership(&self.inner.config.data_dir) =>
            {
                Err(cannot_start(&reason))
            }
            Membership::Locked => Err(unavailable(LOCKED)),
            Membership::Inactive | Membership::Failed(_) => Ok(()),
            Membership::Pending(_) | Membership::Active(_) => Err(unavailable(ALREADY_IN_SWARM)),
        }
    }

    fn membership(&self) -> Membership {
        self.inner
            .membership
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn set_membership(&self, membership: Membership) {
        if matches!(membership, Membership::Inactive) {
            self.set_data_key(None);
        }
        *self
            .inner
            .membership
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = membership;
    }
}

/// Creates a directory that only its owner can read, because it contains private keys.
fn create_private_dir(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))
}

/// Runs the future to completion even if the caller is cancelled: a half-finished join cannot be
/// resumed.
async fn run_to_completion<T: Send + 'static>(
    future: impl Future<Output = Result<T, RequestError>> + Send + 'static,
) -> Result<T, RequestError> {
    tokio::spawn(future)
        .await
        .unwrap_or_else(|error| Err(internal(error)))
}
