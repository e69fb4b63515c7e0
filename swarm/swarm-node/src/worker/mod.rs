//! A worker: runs the tasks that the leader assigns, publishes their endpoints, and programs the
//! kernel's networking.
//!
//! ```text
//!   leader ◀── session ──▶ assignment ──▶ task_supervisor ──▶ runtime
//!                 ▲            │               │ publish
//!                 │            ▼               ▼
//!              reports      gossip ◀──────▶ endpoints ──▶ desired_state ──▶ data plane
//!                                              └────────▶ names, published ports
//! ```

mod cluster;
mod desired_state;
mod drain;
mod endpoints;
mod gossip;
pub(crate) mod host_routes;
mod launch_spec;
mod listening;
mod logs;
mod managers;
mod network_failures;
mod release_acks;
mod reports;
mod sandboxes;
mod saved;
mod seal_session;
mod session;
mod shared;
mod task_supervisor;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use swarm_state::{NodeId, TaskId};
use tokio::{sync::watch, task::spawn_blocking};

use crate::{
    credentials::Credentials,
    dataplane::{self, DataPlane},
};
use cluster::ClusterView;
use drain::Drains;
use managers::ManagerAccess;
pub(crate) use managers::RenewError;
use reports::Reports;
use sandboxes::Sandboxes;
use seal_session::SealSession;
pub(crate) use session::members;
pub(crate) use shared::{Worker, WorkerConfig};

/// Time for tasks to stop when the node leaves the swarm.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Whether the last assignment of this node names other managers; `None` if there is no assignment
/// with managers.
pub(crate) fn knows_other_managers(data_dir: &Path, node: NodeId) -> Option<bool> {
    let managers = saved::load_assignment(data_dir, node)?.managers;
    (!managers.is_empty()).then(|| managers.iter().any(|(id, _)| *id != node))
}

/// Starts a worker. It continues with the assignment, the tasks and the kernel state of an earlier
/// daemon.
pub(crate) fn start(
    config: WorkerConfig,
    credentials: Credentials,
    managers: Vec<SocketAddr>,
) -> Arc<Worker> {
    let data_dir = &config.node.data_dir;
    let runtime = config.node.task_runtime();
    let assignment = saved::load_assignment(data_dir, credentials.identity.subject().node_id);
    let is_new = assignment.is_none();
    let known = assignment
        .iter()
        .flat_map(|assignment| &assignment.managers);
    let managers = managers
        .into_iter()
        .chain(known.filter_map(|(_, addr)| addr.parse().ok()))
        .collect();
    let (kernel_vxlan, seal_session) = (dataplane::supports_vxlan(), SealSession::load(data_dir));
    let gateway = dataplane::gateway_network(data_dir);
    let worker = Arc::new_cyclic(|worker: &Weak<Worker>| {
        let [worker, for_endpoints] = [worker.clone(), worker.clone()];
        Worker {
            runtime,
            cluster: ClusterView::new(assignment),
            managers: ManagerAccess::new(managers, credentials),
            reports: Reports::default(),
            sandboxes: Sandboxes::new(gateway),
            data_plane: DataPlane::start(
                move |interfaces| desired_state::build(&worker, interfaces, kernel_vxlan),
                move || desired_state::endpoint_update(&for_endpoints),
                config.node.resync_interval,
            ),
            drains: Drains::new(),
            seal_session,
            removed: watch::Sender::new(false),
            background_tasks: Mutex::default(),
            config,
        }
    });
    let adopted = task_supervisor::adopt(&worker);
    if is_new {
        worker.data_plane.enable(); // there is no earlier kernel state
    }
    let mut tasks = worker.background_tasks();
    tasks.spawn(gossip::run(Arc::clone(&worker)));
    tasks.spawn(task_supervisor::run(Arc::clone(&worker), adopted));
    tasks.spawn(host_routes::run(Arc::clone(&worker)));
    tasks.spawn(release_acks::run(Arc::clone(&worker)));
    tasks.spawn(session::run(Arc::clone(&worker)));
    tasks.spawn(saved::run(Arc::clone(&worker)));
    drop(tasks);
    worker
}

impl Worker {
    /// Stops the worker. Tasks, their namespaces and the kernel's networking state stay for the
    /// next start.
    pub(crate) async fn stop(&self) {
        self.reports.restart.send().await;
        self.background_tasks().abort_all();
        saved::save_assignment(self);
        self.data_plane.stop().await;
        if let Some(agent) = self.cluster.gossip() {
            agent.shutdown().await;
        }
    }

    /// Stops the worker and its tasks, and removes everything of the swarm from the kernel and the
    /// data directory.
    pub(crate) async fn remove(&self) {
        self.background_tasks().abort_all();
        self.data_plane.stop().await;
        if let Some(agent) = self.cluster.gossip() {
            agent.leave().await;
            agent.shutdown().await;
        }
        // Tasks in the host's network have no sandbox.
        let mut tasks: BTreeSet<TaskId> = self.sandboxes.all().into_keys().collect();
        tasks.extend(self.reports.tasks.borrow().keys());
        join_all(tasks.into_iter().map(|task| async move {
            self.runtime
                .stop(task.as_str(), "SIGTERM", STOP_GRACE)
                .await;
            self.runtime.remove(task.as_str());
            self.sandboxes.remove(task);
        }))
        .await;
        let failures = spawn_blocking(dataplane::remove_everything)
            .await
            .unwrap_or_default();
        for failure in failures {
            tracing::warn!(%failure, "cannot remove the swarm's networking state");
        }
        let data_dir = &self.config.node.data_dir;
        saved::delete_assignment(data_dir);
        let _ = std::fs::remove_dir_all(data_dir.join("tasks"));
    }
}
