//! The manager role. A manager is a member of the Raft group, serves port 2377 and, while it is the leader,
//! drives the [`Leader`](swarm_state::leader::Leader) state machine.
//!
//! ```text
//!   node ── propose, read ──▶ Manager ──▶ Raft<ReplicatedState> ── raft_transport ──▶ other managers
//!   port 2377 ── server ─┬─ session ──▶ swarm_state::leader::Leader ◀── leader: state, gossip
//!                        └─ control: requests of other managers
//! ```
//!
//! | to | see |
//! |---|---|
//! | become a manager, or stop being one | `bootstrap`, `raft_group`, `role` |
//! | decide who may join and connect | `access`, `joins`, `certificates` |
//! | serve the node that it runs on | `running`, `temporary_states` |
//! | protect its files | `autolock`, `unlock` |
//! | recover from a disaster | `backup`, `edited_file`, `sole_member`, `forced_options`, `greeting`, `returns`, `stored_log` |
//!
//! Without the `manager` feature, `absent.rs` replaces this module.

mod access;
mod autolock;
pub(crate) mod backup;
pub(crate) mod bootstrap;
mod catalog_cache;
mod catalog_feed;
mod certificates;
mod control;
mod diagnosis;
pub(crate) mod edited_file;
pub(crate) mod forced_options;
mod greeting;
mod joins;
mod leader;
#[cfg(feature = "unstable")]
mod log_reader;
mod logs;
mod nat;
mod node_requests;
mod node_throttle;
mod peers;
mod questions;
mod raft_group;
pub(crate) mod raft_health;
mod raft_member;
mod raft_transport;
mod rate_limiter;
mod registration;
mod relay;
mod returns;
mod role;
mod root_rotation;
mod running;
mod server;
mod session;
pub(crate) mod sole_member;
mod state_machine;
mod store;
mod store_feed;
mod store_freshness;
mod store_throttle;
#[cfg(feature = "unstable")]
pub(crate) mod stored_log;
pub(crate) mod temporary_states;
#[cfg(feature = "unstable")]
pub(crate) mod unlock;
mod worker_requests;

use std::{ops::Deref, sync::Arc};

use overlay_raft::tokio::StartError;
use swarm_io::{Alarm, TaskGroup, blocking_in};
use tracing::Span;

pub(crate) use autolock::open_data_key;
pub(crate) use certificates::renew_own_certificate;
pub(crate) use raft_group::{join, resume};
pub(crate) use raft_member::{LeaderReply, ManagerConfig, ManagerCore};
pub(crate) use role::{prepare_new_role, wait_for_new_role};
pub(crate) use state_machine::{MemberContext, ReplicatedState};
pub(crate) use temporary_states::ROLE_CHANGE_TIMEOUT;

/// Owns a running manager's background tasks. Dropping it aborts them, which closes the port and the Raft log
/// shortly afterwards. Use [`stop`](Self::stop) to wait for that.
///
/// The tasks share the [`ManagerCore`]. They must never hold this type, or they would keep
/// themselves alive.
#[derive(Debug)]
pub(crate) struct Manager {
    core: Arc<ManagerCore>,
    tasks: TaskGroup,
}

/// Reads the Raft log and starts the manager's tasks. If one of them panics, it raises `alarm`.
pub(crate) async fn start(
    config: ManagerConfig,
    alarm: &Alarm,
    span: Span,
) -> Result<Arc<Manager>, StartError> {
    let tasks = TaskGroup::new(alarm, span.clone());
    let spawner = tasks.spawner();
    let (core, outgoing, listener) =
        blocking_in(span, move || ManagerCore::new(config, spawner)).await?;
    core.record_address(core.node, core.credentials().addresses.manager_addr());

    tasks.spawn_loop("manager port", server::run(Arc::clone(&core), listener));
    tasks.spawn_loop("Raft monitor", Arc::clone(&core).monitor_raft());
    tasks.spawn_loop(
        "snapshot settings",
        Arc::clone(&core).apply_snapshot_settings(),
    );

    // Unlike the loops above, these tasks may return, which they do when Raft stops. The Raft monitor reports it if
    // that was unexpected.
    tasks.spawn(
        "Raft transport",
        raft_transport::run(Arc::clone(&core), outgoing),
    );
    tasks.spawn("leader", leader::run(Arc::clone(&core)));
    tasks.spawn("store checks", Arc::clone(&core).check_store());
    tasks.spawn("leader changes", leader::log_changes(Arc::clone(&core)));
    tasks.spawn("root rotation", root_rotation::run(Arc::clone(&core)));

    Ok(Arc::new(Manager { core, tasks }))
}

impl Manager {
    /// Runs a job until it returns or the manager stops.
    pub(crate) fn spawn<F>(&self, name: &'static str, job: impl FnOnce(Arc<ManagerCore>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.spawn(name, job(Arc::clone(&self.core)));
    }

    /// Returns when all tasks are gone, the port is closed and the log is on disk.
    pub(crate) async fn stop(&self) {
        self.tasks.stop().await;
        self.raft.shutdown().await;
    }
}

impl Deref for Manager {
    type Target = Arc<ManagerCore>;

    fn deref(&self) -> &Self::Target {
        &self.core
    }
}

/// Prefix length of the subnets from the default pools. As in Docker.
const DEFAULT_SUBNET_SIZE: u8 = 24;
