//! A manager: a member of the Raft group, the server of port 2377 and, while it leads, the driver
//! of [`Leader`](swarm_state::leader::Leader).
//!
//! ```text
//!   node ── propose, read ──▶ Manager ──▶ Raft<ReplicatedState> ── raft_transport ──▶ other managers
//!   port 2377 ── server ─┬─ session ──▶ swarm_state::leader::Leader ◀── leader: state, gossip
//!                        └─ control: requests of other managers
//! ```

mod control;
mod diagnosis;
mod fence;
mod leader;
mod logs;
mod node_requests;
mod peers;
mod questions;
mod raft_member;
mod raft_transport;
mod relay;
mod root_rotation;
mod server;
mod session;
mod state_machine;
mod trace;
mod worker_requests;

use std::sync::Arc;

use overlay_raft::tokio::StartError;

pub(crate) use raft_member::{LeaderReply, Manager, ManagerConfig};
pub(crate) use server::{issue_certificate, renew_own_certificate};
pub(crate) use state_machine::{MemberContext, ReplicatedState, snapshot_to_json};

/// Starts a manager and its background tasks, which run until [`Manager::stop`].
pub(crate) fn start(config: ManagerConfig) -> Result<Arc<Manager>, StartError> {
    let (manager, outgoing, listener) = Manager::new(config)?;
    manager.record_address(manager.node, manager.credentials().addresses.manager_addr());

    manager.spawn(raft_transport::run(Arc::clone(&manager), outgoing));
    manager.spawn(server::run(Arc::clone(&manager), listener));
    manager.spawn(leader::run(Arc::clone(&manager)));
    manager.spawn(leader::log_changes(Arc::clone(&manager)));
    manager.spawn(fence::run(Arc::clone(&manager)));
    manager.spawn(root_rotation::run(Arc::clone(&manager)));
    manager.spawn(Arc::clone(&manager).apply_snapshot_settings());

    Ok(manager)
}
