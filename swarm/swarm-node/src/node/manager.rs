//! Starts this node's manager: in a new Raft group, in an existing one, or again after a restart.

use std::{fs, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use overlay_raft::{
    MemberId, RedbLog, ResumeError,
    tokio::{Start, StartError},
};
use swarm_state::{
    Change, NodeId, Operation, RequestError, RequestErrorKind, State, spec::NodeRole,
};
use tokio::{
    sync::broadcast,
    time::{sleep, timeout},
};

use super::{
    errors::{internal, unavailable},
    state_file::{StateFile, identity_dir, raft_dir},
};
use crate::{
    clock,
    config::NodeConfig,
    credentials::Credentials,
    manager::{self, Manager, ManagerConfig},
    rpc::{
        Listener,
        control::{ControlReply, ControlRequest},
        messages::Hello,
    },
    security::{DataKey, DataKeyError, store},
    worker,
};

/// Time for a new manager to receive the log and its vote.
const JOIN_RAFT_TIMEOUT: Duration = Duration::from_secs(15);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_REQUESTS: usize = 20;
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);
/// Pause between two attempts to register a new address.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the port of the manager.
pub(super) async fn listen(
    credentials: &Credentials,
    state: &StateFile,
) -> Result<Listener, RequestError> {
    let listener = Listener::bind(state.listen, Arc::clone(&credentials.server)).await;
    listener.map_err(|error| internal(format!("listen on {}: {error}", state.listen)))
}

/// Why a manager does not start.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartManagerError {
    #[error("the key of the Raft log cannot be used: {0}")]
    Key(#[from] DataKeyError),
    #[error(transparent)]
    Raft(#[from] StartError),
}

impl StartManagerError {
    /// Whether the log is missing or damaged. Then only the other managers have its content.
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

/// Opens or creates the encrypted Raft log. `data_key` is its key, if that is known already.
pub(super) fn open_log(
    data_dir: &Path,
    data_key: Option<DataKey>,
) -> Result<(DataKey, RedbLog), StartManagerError> {
    let dir = raft_dir(data_dir);
    let data_key = data_key.map_or_else(|| DataKey::open(&dir, None), Ok)?;
    let log = data_key.open_log(&dir).map_err(StartError::from)?;
    Ok((data_key, log))
}

/// This node as a member of the Raft group.
#[derive(Clone, Copy, Debug)]
pub(super) struct RaftMember {
    pub(super) id: MemberId,
    /// The advertised address.
    pub(super) addr: SocketAddr,
}

/// Starts the manager. `data_key` is the key of its log, if it is known already.
pub(super) fn start(
    config: &NodeConfig,
    credentials: &Credentials,
    listener: Listener,
    member: RaftMember,
    start: Start,
    changes: broadcast::Sender<Change>,
    data_key: Option<DataKey>,
) -> Result<Arc<Manager>, StartManagerError> {
    let (data_key, log) = open_log(&config.data_dir, data_key)?;
    let config = ManagerConfig {
        node: credentials.identity.subject().node_id,
        raft_id: member.id,
        addr: member.addr,
        log,
        data_key,
        tick: config.raft_tick,
        start,
        credentials: credentials.clone(),
        listener,
        changes,
    };
    Ok(manager::start(config)?)
}

/// Continues with the stored log. If it is lost, this node becomes a worker, and the other managers
/// make it a manager again.
pub(super) async fn resume(
    config: &NodeConfig,
    credentials: &Credentials,
    state: &mut StateFile,
    changes: broadcast::Sender<Change>,
    data_key: Option<DataKey>,
) -> Result<Option<Arc<Manager>>, RequestError> {
    let Some(raft_id) = state.raft_id else {
        return Ok(None);
    };
    let raft_id = MemberId::new(raft_id).map_err(internal)?;
    let listener = listen(credentials, state).await?;
    let member = RaftMember {
        id: raft_id,
        addr: state.manager_addr(),
    };
    match start(
        config,
        credentials,
        listener,
        member,
        Start::Resume,
        changes,
        data_key,
    ) {
        Ok(manager) => {
            manager.spawn(announce_address(Arc::clone(&manager), member));
            Ok(Some(manager))
        }
        Err(error) if error.is_log_lost() => {
            let dir = raft_dir(&config.data_dir);
            let node = credentials.identity.subject().node_id;
            let has_others =
                worker::knows_other_managers(&config.data_dir, node).unwrap_or_else(|| {
                    state.managers.iter().any(|addr| {
                        addr.parse()
                            .is_ok_and(|addr: SocketAddr| addr != state.manager_addr())
                    })
                });
            if !has_others {
                return Err(unavailable(format!(
                    "the Raft log of the swarm's only manager is missing or damaged in {} ({error}); restore this directory, or a backup with `swarm-bin restore`",
                    dir.display()
                )));
            }
            tracing::error!(dir = %dir.display(), %error, "the Raft log is missing or damaged; this node joins the other managers again");
            // The key with which the identity may be encrypted is deleted before the node becomes a
            // manager again.
            store::save(&identity_dir(&config.data_dir), &credentials.identity)
                .map_err(internal)?;
            state.raft_id = None;
            state.save(&config.data_dir).map_err(internal)?;
            Ok(None)
        }
        Err(error) => Err(internal(error)),
    }
}

/// Registers this manager's address if the Raft group or the state has another one, or none.
async fn announce_address(manager: Arc<Manager>, RaftMember { id, addr }: RaftMember) {
    let (node, raft_id, text) = (manager.node, id.get(), addr.to_string());
    while manager
        .members()
        .iter()
        .any(|member| member.node == node && member.addr != text)
    {
        let others = manager
            .members()
            .into_iter()
            .filter(|member| member.node != node);
        let others = others.filter_map(|member| member.addr.parse().ok());
        let join = ControlRequest::JoinRaft {
            node,
            raft_id,
            addr: text.clone(),
        };
        for peer in others.chain([addr]).collect::<Vec<SocketAddr>>() {
            if let Some(ControlReply::Done) = request(&manager.credentials(), peer, &join).await {
                tracing::info!(%addr, "the managers know the new address of this one");
                break;
            }
        }
        sleep(ANNOUNCE_INTERVAL).await;
    }
    while !manager.read(|state| is_announced(state, node, raft_id, &text)) {
        let set_manager = Operation::SetManager {
            node,
            raft_id,
            addr: text.clone(),
        };
        if let Err(error) = manager.propose(set_manager).await {
            tracing::warn!(%addr, error = %error.message, "cannot store the new address of this manager; trying again");
            sleep(ANNOUNCE_INTERVAL).await;
        }
    }
}

/// Whether the state has this Raft id and address of a manager, or does not need them.
fn is_announced(state: &State, node: NodeId, raft_id: u64, addr: &str) -> bool {
    state.node(node).is_none_or(|node| match &node.manager {
        Some(manager) => manager.raft_id == raft_id && manager.addr == addr,
        None => node.spec.role == NodeRole::Worker,
    })
}

/// Starts a manager in the Raft group that the manager at `peer` belongs to. After an error this
/// node is not a member of the group.
pub(super) async fn join(
    config: &NodeConfig,
    credentials: &Credentials,
    peer: SocketAddr,
    state: &mut StateFile,
    changes: broadcast::Sender<Change>,
) -> Result<Arc<Manager>, RequestError> {
    let _ = fs::remove_dir_all(raft_dir(&config.data_dir)); // of a failed attempt
    let joined = try_join(config, credentials, peer, state, changes).await;
    if joined.is_err() {
        leave_raft(credentials, peer).await;
    }
    joined
}

/// Undoes [`join`].
pub(super) async fn abandon(manager: &Manager, credentials: &Credentials, peer: SocketAddr) {
    leave_raft(credentials, peer).await; // may need its vote
    manager.stop().await;
}

/// A member that does not run would still count for the majority.
async fn leave_raft(credentials: &Credentials, peer: SocketAddr) {
    let node = credentials.identity.subject().node_id;
    let _ = request(credentials, peer, &ControlRequest::LeaveRaft { node }).await;
}

async fn try_join(
    config: &NodeConfig,
    credentials: &Credentials,
    peer: SocketAddr,
    state: &mut StateFile,
    changes: broadcast::Sender<Change>,
) -> Result<Arc<Manager>, RequestError> {
    let listener = listen(credentials, state).await?;
    let raft_id = MemberId::new(clock::random_raft_id()).map_err(internal)?;
    let member = RaftMember {
        id: raft_id,
        addr: state.manager_addr(),
    };
    let manager = start(
        config,
        credentials,
        listener,
        member,
        Start::Join,
        changes,
        None,
    )
    .map_err(internal)?;
    if let Err(rejection) =
        join_raft(&manager, credentials, peer, raft_id, state.manager_addr()).await
    {
        if !manager.raft.status().borrow().voters.contains(&raft_id) {
            manager.stop().await;
            return Err(rejection);
        }
        // The others may need this vote for their next leader.
        manager.spawn(announce_address(Arc::clone(&manager), member));
    }
    state.raft_id = Some(raft_id.get());
    Ok(manager)
}

/// Adds this node to the Raft group. Returns when it has the log and a vote.
async fn join_raft(
    manager: &Manager,
    credentials: &Credentials,
    peer: SocketAddr,
    raft_id: MemberId,
    addr: SocketAddr,
) -> Result<(), RequestError> {
    let (node, raft_id, text) = (manager.node, raft_id.get(), addr.to_string());
    request_membership(
        credentials,
        peer,
        &ControlRequest::JoinRaft {
            node,
            raft_id,
            addr: text.clone(),
        },
    )
    .await?;
    let registered = timeout(JOIN_RAFT_TIMEOUT, async {
        manager
            .propose(Operation::SetManager {
                node,
                raft_id,
                addr: text,
            })
            .await?;
        let mut status = manager.raft.status();
        let voted = status
            .wait_for(|status| status.voters.contains(&status.id))
            .await;
        voted
            .map(drop)
            .map_err(|_| internal("the new manager has stopped"))
    });
    registered.await.unwrap_or_else(|_| {
        Err(unavailable(format!(
            "no log from the other managers; can they reach this node at {addr}?"
        )))
    })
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
            Some(ControlReply::Rejected(rejection)) => reason = rejection.message,
            _ => {}
        }
        sleep(REQUEST_INTERVAL).await;
    }
    Err(RequestError::rpc(RequestErrorKind::Unavailable, reason))
}

async fn request(
    credentials: &Credentials,
    peer: SocketAddr,
    request: &ControlRequest,
) -> Option<ControlReply> {
    let mut connection = credentials.dial(peer, &Hello::Control).await.ok()?;
    connection.send(request).await.ok()?;
    connection.recv(REQUEST_TIMEOUT).await.ok()
}
