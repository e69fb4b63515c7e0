//! A node that is in a swarm.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use overlay_raft::MemberId;
use swarm_state::{ClusterId, NodeId, RequestError, spec::NodeState};
use tokio::{
    task::AbortHandle,
    time::{sleep, timeout},
};

use super::{autolock, certificate, errors::internal, state_file::StateFile};
use crate::{
    config::NodeConfig,
    credentials::Credentials,
    manager::{LeaderReply, Manager},
    rpc::control::{ControlReply, ControlRequest},
    worker::{self, Worker, WorkerConfig},
};

/// The worker of a node in a swarm, and its manager if it has one.
#[derive(Debug)]
pub(super) struct ActiveNode {
    pub(super) node_id: NodeId,
    pub(super) cluster_id: ClusterId,
    pub(super) addr: IpAddr,
    pub(super) manager: Option<Arc<Manager>>,
    pub(super) worker: Arc<Worker>,
    background: AbortHandle,
}

/// Time for the first assignment and the start of the gossip agent. On a busy host, changes of the
/// data plane take 10 s.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time to leave the Raft group. Without a majority the node leaves the swarm all the same.
const LEAVE_RAFT_TIMEOUT: Duration = Duration::from_secs(5);

impl ActiveNode {
    /// Starts a node that has joined a swarm, and stores its membership when it is ready. After an
    /// error nothing runs.
    pub(super) async fn start_new(
        config: &NodeConfig,
        credentials: Credentials,
        state: &StateFile,
        manager: Option<Arc<Manager>>,
    ) -> Result<Self, RequestError> {
        // Before the node starts, which may replace the identity at once.
        let saved = autolock::save_identity(config, manager.as_deref(), &credentials.identity);
        let node = Self::start(config, credentials, state, manager);
        let stored = async {
            saved.map_err(internal)?;
            node.ready().await?;
            state.save(&config.data_dir).map_err(internal)
        };
        if let Err(rejection) = stored.await {
            node.remove().await;
            return Err(rejection);
        }
        Ok(node)
    }

    /// Starts the worker. `manager` runs already.
    pub(super) fn start(
        config: &NodeConfig,
        credentials: Credentials,
        state: &StateFile,
        manager: Option<Arc<Manager>>,
    ) -> Self {
        let own = manager.iter().map(|_| state.manager_addr());
        let managers: Vec<SocketAddr> = own
            .chain(state.managers.iter().filter_map(|addr| addr.parse().ok()))
            .collect();
        let identity = Arc::clone(&credentials.identity);
        let worker_config = WorkerConfig {
            node: config.clone(),
            addr: state.addr,
            data_path_addr: state.data_path_addr,
        };
        let worker = worker::start(worker_config, credentials, managers);
        let background = {
            let (config, worker, manager) = (config.clone(), Arc::clone(&worker), manager.clone());
            tokio::spawn(async move {
                tokio::join!(
                    connect_gossip(&worker, manager.as_deref()),
                    autolock::maintain(&config, &worker, manager.as_deref()),
                    certificate::maintain(&config, &worker, manager.as_deref())
                );
            })
        };
        Self {
            node_id: identity.subject().node_id,
            cluster_id: identity.subject().cluster_id,
            addr: state.addr,
            manager,
            worker,
            background: background.abort_handle(),
        }
    }

    /// Waits for the first assignment and the gossip agent, and until this node's manager has
    /// applied that it is ready.
    async fn ready(&self) -> Result<(), RequestError> {
        let mut gossip = self.worker.cluster.gossip.subscribe(); // starts after the first assignment
        let started = timeout(READY_TIMEOUT, gossip.wait_for(Option::is_some)).await;
        started.map(drop).map_err(|_| internal(NOT_READY))?;
        if let Some(manager) = &self.manager {
            let _ = timeout(READY_TIMEOUT, async {
                while !self.is_ready(manager) {
                    sleep(Duration::from_millis(5)).await;
                }
            })
            .await; // the other managers know it already
        }
        Ok(())
    }

    /// Whether the manager has applied that this node is ready.
    fn is_ready(&self, manager: &Manager) -> bool {
        manager.read(|state| {
            state
                .node(self.node_id)
                .is_some_and(|node| node.status.state == NodeState::Ready)
        })
    }

    /// If this node leads, lets another manager lead and waits for a session with it. Only the
    /// leader that gets the announcement of a restart waits for the node's return.
    pub(super) async fn hand_over_leadership(&self) {
        let Some(manager) = self.manager.as_ref().filter(|manager| manager.is_leader()) else {
            return;
        };
        let Some(successor) = successor(manager, false) else {
            return;
        };
        let mut sessions = self.worker.cluster.session_started.subscribe();
        manager.raft.transfer_leadership(successor).await;
        let _ = timeout(HANDOVER_TIMEOUT, sessions.changed()).await;
    }

    /// Stops the daemon's part. Tasks and the kernel's networking state stay for the next start.
    pub(super) async fn stop(&self) {
        self.background.abort();
        self.worker.stop().await;
        if let Some(manager) = &self.manager {
            manager.stop().await;
        }
    }

    /// Leaves the Raft group, and removes tasks and networking state.
    pub(super) async fn remove(&self) {
        self.background.abort();
        if let Some(manager) = &self.manager {
            let _ = timeout(LEAVE_RAFT_TIMEOUT, leave_raft(manager)).await;
        }
        self.worker.remove().await;
        if let Some(manager) = &self.manager {
            manager.stop().await;
        }
    }
}

const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
const NOT_READY: &str = "the managers sent no assignment or the gossip agent did not start in time; see the daemon's log for the reason (is the gossip port in use?)";

/// Leaves the Raft group. The leader hands over its leadership first.
async fn leave_raft(manager: &Manager) {
    let Some(successor) = successor(manager, true) else {
        return;
    };
    if manager.is_leader() {
        manager.raft.transfer_leadership(successor).await;
        let mut status = manager.raft.status();
        let _ = status
            .wait_for(|status| status.leader.is_some_and(|leader| leader != status.id))
            .await;
    }
    loop {
        let request = ControlRequest::LeaveRaft { node: manager.node };
        if let LeaderReply::Reply(ControlReply::Done) = manager.ask_leader(&request).await {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Another voter that can take over the leadership: a reachable one, or with `allow_unreachable`
/// any.
pub(super) fn successor(manager: &Manager, allow_unreachable: bool) -> Option<MemberId> {
    let status = manager.raft.status();
    let status = status.borrow();
    let mut others = status
        .voters
        .iter()
        .copied()
        .filter(|voter| *voter != status.id);
    let reachable = others.clone().find(|voter| {
        status
            .reachable
            .get(voter)
            .copied()
            .unwrap_or(allow_unreachable)
    });
    reachable.or_else(|| others.next().filter(|_| allow_unreachable))
}

/// Passes the gossip agent to the manager when it runs.
async fn connect_gossip(worker: &Worker, manager: Option<&Manager>) {
    let Some(manager) = manager else { return };
    let mut gossip = worker.cluster.gossip.subscribe();
    let agent = gossip
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|agent| agent.clone());
    if let Some(agent) = agent {
        manager.set_gossip(agent);
    }
}
