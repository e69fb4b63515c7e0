//! Starts this node's manager: in a new Raft group, in an existing one, or again after a restart.

use std::{error::Error, fmt::Display, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use overlay_raft::{
    MemberId, RedbLog, ResumeError, Role, StoreError,
    tokio::{FatalError, Start, StartError},
};
use swarm_diagnosis::wording::wording;
use swarm_io::files;
use swarm_state::{RequestError, RequestErrorKind, worker::ManagerState};
use tokio::time::sleep;

use super::{
    Manager, ManagerConfig,
    registration::{self, RaftMember},
    store_freshness,
};
use crate::{
    clock,
    config::NodeConfig,
    credentials::Credentials,
    errors::{cannot, cause, internal, listen_error, unavailable},
    kind::kind_of,
    launch::Launch,
    manager,
    rpc::{
        Listener,
        control::{ControlReply, ControlRequest},
        messages::Hello,
    },
    security::{CertRole, DataKey, DataKeyError},
    state_file::{StateFile, raft_dir},
    worker,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const LOG_RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const LOG_RELEASE_INTERVAL: Duration = Duration::from_millis(20);
const MAX_REQUESTS: usize = 20;
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// Binds the manager port.
pub(crate) async fn listen(
    credentials: &Credentials,
    state: &StateFile,
) -> Result<Listener, RequestError> {
    let addr = state.addresses.listen;
    Listener::bind(addr, Arc::clone(&credentials.server))
        .await
        .map_err(|error| listen_error(&addr.to_string(), error))
}

/// Why a manager failed to start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartManagerError {
    #[error("the key of the Raft log cannot be used: {0}")]
    Key(#[from] DataKeyError),
    #[error(transparent)]
    Raft(#[from] StartError),
}

impl StartManagerError {
    /// Whether the log is missing or corrupt, so that it can only be recovered from the other managers.
    fn is_log_lost(&self) -> bool {
        match self {
            Self::Raft(StartError::Store(error)) => error.is_damaged(),
            Self::Raft(StartError::Resume(error)) => {
                matches!(error, ResumeError::Inconsistent { .. })
            }
            Self::Raft(error) => matches!(error, StartError::LogLost),
            Self::Key(error) => error.is_damaged(),
        }
    }
}

/// An error that may come from Raft's storage, which has its I/O error in a field instead of a source.
pub(super) trait LogError: Error + Send + Sync + 'static {
    fn store_error(&self) -> Option<&StoreError>;
}

impl LogError for StoreError {
    fn store_error(&self) -> Option<&StoreError> {
        Some(self)
    }
}

impl LogError for DataKeyError {
    fn store_error(&self) -> Option<&StoreError> {
        let Self::Log(error) = self else { return None };
        Some(error)
    }
}

impl LogError for StartManagerError {
    fn store_error(&self) -> Option<&StoreError> {
        match self {
            Self::Raft(StartError::Store(error)) => Some(error),
            Self::Raft(_) => None,
            Self::Key(error) => error.store_error(),
        }
    }
}

/// The error for a Raft log that cannot be used.
pub(super) fn log_error(error: impl LogError) -> RequestError {
    let error = match error.store_error() {
        Some(StoreError::Open { error: io, .. } | StoreError::Io { error: io }) => {
            cause(&error, Some(io.kind()))
        }
        Some(_) | None => error.into(),
    };
    cannot("use the Raft log")(error)
}

/// Opens or creates the encrypted Raft log, loading the data key unless it is given. Blocks on disk I/O.
pub(crate) fn open_log(
    data_dir: &Path,
    data_key: Option<DataKey>,
) -> Result<(DataKey, RedbLog), StartManagerError> {
    let dir = raft_dir(data_dir);
    let data_key = match data_key {
        Some(key) => key,
        None => DataKey::open(&dir, None)?,
    };

    // Retry briefly. A previous node whose tokio runtime was shut down could not wait for its Raft thread,
    // which may still have the log open.
    let deadline = clock::instant() + LOG_RELEASE_TIMEOUT;
    loop {
        match data_key.open_log(&dir) {
            Ok(log) => return Ok((data_key, log)),
            Err(StoreError::Open { .. }) if clock::instant() < deadline => {}
            Err(error) => return Err(StartError::from(error).into()),
        }
        std::thread::sleep(LOG_RELEASE_INTERVAL);
    }
}

/// Starts the manager. `data_key` is the key of its log, if it is known already.
pub(crate) async fn start(
    launch: &Launch,
    credentials: &Credentials,
    listener: Listener,
    member: RaftMember,
    start: Start,
    data_key: Option<DataKey>,
) -> Result<Arc<Manager>, StartManagerError> {
    let config = &launch.config;
    let (data_key, log) = files::with(&config.data_dir, |dir| {
        let (data_key, mut log) = open_log(dir, data_key)?;
        store_freshness::check_shown_revision(dir, &mut log);
        Ok::<_, StartManagerError>((data_key, log))
    })
    .await?;
    let config = ManagerConfig {
        node: credentials.identity.subject().node_id,
        raft_id: member.id,
        addr: member.addr,
        log,
        data_key,
        start,
        credentials: credentials.clone(),
        listener,
        changes: launch.changes.clone(),
    };
    Ok(manager::start(config, &launch.alarm, launch.config.span()).await?)
}

/// Restarts the manager from its stored log. If the log is lost, the node falls back to being a worker and
/// then rejoins the Raft group as a new member.
pub(crate) async fn resume(
    launch: &Launch,
    credentials: &Credentials,
    state: &mut StateFile,
    data_key: Option<DataKey>,
) -> Result<Option<Arc<Manager>>, RequestError> {
    let Some(raft_id) = state.raft_id else {
        // A crash during a demotion leaves the log behind, and with it the swarm's secrets.
        if credentials.identity.subject().role == CertRole::Worker {
            files::discard(&raft_dir(&launch.config.data_dir)).await;
        }
        return Ok(None);
    };
    let member = RaftMember {
        id: MemberId::new(raft_id).map_err(cannot("start the manager"))?,
        addr: state.manager_addr(),
    };
    let listener = listen(credentials, state).await?;

    let started = start(
        launch,
        credentials,
        listener,
        member,
        Start::Resume,
        data_key,
    );
    match started.await {
        Ok(manager) => {
            manager.spawn("registration", |core| registration::complete(core, member));
            Ok(Some(manager))
        }
        Err(error) if error.is_log_lost() => {
            continue_as_worker(&launch.config, credentials, state, &error).await?;
            Ok(None)
        }
        Err(error) => Err(log_error(error)),
    }
}

/// Abandons a lost Raft log. Fails if there is no other manager to recover it from.
async fn continue_as_worker(
    config: &NodeConfig,
    credentials: &Credentials,
    state: &mut StateFile,
    error: &StartManagerError,
) -> Result<(), RequestError> {
    let dir = raft_dir(&config.data_dir);
    let node = credentials.identity.subject().node_id;

    // Prefer the saved assignment, because the state file only lists the managers from when the node joined.
    let has_others = worker::knows_other_managers(&config.data_dir, node)
        .await
        .unwrap_or_else(|| state.has_other_managers());
    if !has_others {
        return Err(unavailable(wording().lost_raft_log(&dir.display(), &error)));
    }

    tracing::error!(
        dir = %dir.display(),
        %error,
        "the Raft log is missing or damaged; this node joins the other managers again"
    );

    // Save the private key unencrypted, because the data key is deleted before the node becomes a manager
    // again.
    state.raft_id = None;
    state
        .save_with_identity(&config.data_dir, &credentials.identity)
        .await
}

/// Starts a manager and adds it to the Raft group of the manager at `peer`. On error, the group does not
/// depend on this node's vote.
///
/// The certificate and the new Raft id are persisted before the group learns of that id. Otherwise, after a
/// crash, a node that didn't know it was a voter would delete its log, which could cost the group its quorum.
pub(crate) async fn join(
    launch: &Launch,
    credentials: &Credentials,
    peer: SocketAddr,
    state: &mut StateFile,
) -> Result<Arc<Manager>, RequestError> {
    // A failed attempt may have left a log.
    files::discard(&raft_dir(&launch.config.data_dir)).await;

    let joined = try_join(launch, credentials, peer, state).await;
    if joined.is_err() {
        state.raft_id = None;
        leave_raft(credentials, peer).await;
    }
    joined
}

/// Asks to be removed from the Raft group, where a stopped member would still count towards the quorum.
/// Returns whether the leader confirmed the removal.
pub(crate) async fn leave_raft(credentials: &Credentials, peer: SocketAddr) -> bool {
    let node = credentials.identity.subject().node_id;
    let reply = request(credentials, peer, &ControlRequest::LeaveRaft { node }).await;
    matches!(reply, Some(ControlReply::Done))
}

async fn try_join(
    launch: &Launch,
    credentials: &Credentials,
    peer: SocketAddr,
    state: &mut StateFile,
) -> Result<Arc<Manager>, RequestError> {
    // Change nothing unless the group can be reached.
    let greeted = credentials.dial(peer, &Hello::Greet).await;
    greeted.map_err(|error| unavailable(error.to_string()))?;

    let listener = listen(credentials, state).await?;
    let member = RaftMember::new(state)?;
    let started = start(launch, credentials, listener, member, Start::Join, None);
    let manager = started.await.map_err(log_error)?;

    // Persist the id before asking to join; see `join` for what would happen otherwise.
    state.raft_id = Some(member.id.get());
    if let Err(error) = state
        .save_with_identity(&launch.config.data_dir, &credentials.identity)
        .await
    {
        manager.stop().await;
        return Err(error);
    }

    let joined = join_raft(&manager, credentials, peer, member);
    if let Err(error) = launch.unless_interrupted(joined).await {
        if withdraw(&manager, credentials, peer).await {
            manager.stop().await;
            return Err(error);
        }

        // The others may need this vote for their next leader, so the manager keeps running and
        // completes its registration later.
        manager.spawn("registration", |core| registration::complete(core, member));
    }

    Ok(manager)
}

/// Withdraws a join request. Returns whether it is safe to stop this manager.
async fn withdraw(manager: &Manager, credentials: &Credentials, peer: SocketAddr) -> bool {
    if manager.has_vote() {
        return false;
    }

    // Once a member has acknowledged the log, the group may count its vote without telling it.
    leave_raft(credentials, peer).await
        || manager.state() == ManagerState::Excluded
        || manager.status().commit == 0
}

/// Adds this node to the Raft group and waits until it has caught up and become a voter.
async fn join_raft(
    manager: &Manager,
    credentials: &Credentials,
    peer: SocketAddr,
    member: RaftMember,
) -> Result<(), RequestError> {
    let join = ControlRequest::JoinRaft {
        node: manager.node,
        raft_id: member.id.get(),
        addr: member.addr,
    };
    request_membership(credentials, peer, &join).await?;

    manager.catching_up.note();
    tokio::select! {
        result = become_voter(manager, member) => result,
        () = manager.join_stalled() => Err(unavailable(format!(
            "no more of the log arrives from the other managers; can they reach this node at {}?",
            member.addr
        ))),
    }
}

async fn become_voter(manager: &Manager, member: RaftMember) -> Result<(), RequestError> {
    // A proposal could expire while the snapshot is installed. If Raft stops instead, the proposal says why.
    let mut status = manager.watch_raft();
    let _ = status
        .try_wait_until(|status| status.applied > 0 || status.role == Role::Removed)
        .await;
    manager.propose(member.set_manager(manager.node)).await?;

    status
        .try_wait_until(|status| status.voters.contains(&status.id) || status.role == Role::Removed)
        .await
        .map_err(|_| match manager.raft.fatal_error() {
            Some(FatalError::Store(error)) => log_error(error),
            Some(_) | None => internal("the new manager has stopped"),
        })?;

    if !manager.has_vote() {
        return Err(unavailable("this node was demoted while it was joining"));
    }
    Ok(())
}

async fn request_membership(
    credentials: &Credentials,
    peer: SocketAddr,
    join: &ControlRequest,
) -> Result<(), RequestError> {
    let mut reason = "the managers did not answer".to_owned();
    for _ in 0..MAX_REQUESTS {
        match request(credentials, peer, join).await {
            Some(ControlReply::Done) => return Ok(()),
            Some(ControlReply::Rejected(error)) => reason = wording().message(&error),
            _ => {}
        }
        sleep(REQUEST_INTERVAL).await;
    }
    Err(RequestError::rpc(RequestErrorKind::Unavailable, reason))
}

/// Sends a request to the manager at `peer`. Without a reply, it may or may not have been carried out.
async fn request(
    credentials: &Credentials,
    peer: SocketAddr,
    request: &ControlRequest,
) -> Option<ControlReply> {
    let log_failure = |error: &dyn Display| {
        tracing::debug!(%peer, request = kind_of(request), %error, "no reply from a manager");
    };

    let dialed = credentials.dial(peer, &Hello::Control).await;
    let mut connection = dialed.inspect_err(|error| log_failure(error)).ok()?;

    let exchange = async {
        connection.send(request).await?;
        connection.recv(REQUEST_TIMEOUT).await
    };
    exchange.await.inspect_err(|error| log_failure(error)).ok()
}
