//! Relays the session of a node that reaches this manager, but not the leader.
//!
//! ```text
//!   worker ── Hello::RelayedSession ──▶ follower ── Hello::SessionOf { node } ──▶ leader
//! ```
//!
//! The follower has verified the node's certificate, and the leader trusts managers. Frames pass
//! unchanged, so the timeouts of both ends cover the whole path.

use std::{sync::Arc, time::Duration};

use swarm_io::is_new_failure;
use swarm_state::{
    NodeId,
    worker::{MAX_ROUND_TRIP, session_timeout},
};

use super::{raft_member::ManagerCore, session};
use crate::rpc::{
    Connection, FrameError, FrameReader, FrameWriter, messages::Hello, session::LeaderMessage,
};

/// Relays a session until either end closes it or the leader changes.
pub(super) async fn serve(manager: Arc<ManagerCore>, mut worker: Connection, node: NodeId) {
    if manager.is_leader() {
        return session::serve(manager, worker, node).await;
    }

    let mut status = manager.watch_raft();
    let leader_id = status.get().leader;
    let leader_changed = async move {
        let _ = status
            .try_wait_until(|status| status.leader != leader_id)
            .await;
    };
    tokio::pin!(leader_changed);

    let leader = tokio::select! {
        leader = dial_leader(&manager, node) => leader,
        () = &mut leader_changed => None,
    };
    let Some(leader) = leader else {
        let _ = worker.send(&LeaderMessage::Redirect { leader: None }).await;
        return;
    };

    if is_new_failure((manager.node, node), "relayed") {
        tracing::info!(%node, "relaying the session of a node that cannot reach the leader");
    }
    let (from_worker, to_worker) = worker.split();
    let (from_leader, to_leader) = leader.split();
    let timeout = manager.read(|state| session_timeout(state.nodes().len(), MAX_ROUND_TRIP));
    let reason = tokio::select! {
        Err(error) = copy_frames(from_worker, to_leader, Some(timeout)) => error.to_string(),
        Err(error) = copy_frames(from_leader, to_worker, None) => error.to_string(),
        () = leader_changed => "the leader has changed".to_owned(),
    };
    if is_new_failure((manager.node, node), &reason) {
        tracing::info!(%node, %reason, "stopped relaying a session");
    }
}

async fn dial_leader(manager: &ManagerCore, node: NodeId) -> Option<Connection> {
    let hello = Hello::SessionOf { node };
    manager.dial(&manager.leader()?, &hello).await
}

async fn copy_frames(
    mut from: FrameReader,
    mut to: FrameWriter,
    timeout: Option<Duration>,
) -> Result<!, FrameError> {
    loop {
        to.send_frame(from.recv_frame(timeout).await?).await?;
    }
}
