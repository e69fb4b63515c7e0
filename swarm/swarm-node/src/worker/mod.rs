//! A worker: runs the tasks that the leader assigns, connects attachments, publishes their endpoints, and programs the
//! kernel's networking.
//!
//! ```text
//!   leader ◀── session ──▶ assignment ──▶ task_supervisor ──▶ runtime
//!                 ▲            │               │ publish
//!                 │            ▼               ▼
//!              reports      gossip ◀──────▶ network ──▶ overlay_dataplane
//! ```

pub(crate) mod attachments;
pub(crate) mod catalog_copy;
mod cluster;
mod config;
mod declarations;
mod incremental_file;
mod interface;
mod leader_requests;
mod name_files;
pub(crate) mod network;
mod no_runtime;
mod recovery;
mod reports;
mod saved;
mod seen_history;
mod session;
mod standby;
#[cfg(feature = "unstable")]
mod standby_drain;
mod store_copy;
#[cfg(feature = "unstable")]
pub(crate) mod tasks;
#[cfg(not(feature = "unstable"))]
#[path = "without_tasks.rs"]
pub(crate) mod tasks;
#[cfg(feature = "unstable")]
mod workload_network;

use std::{fmt, net::SocketAddr, path::Path, sync::Arc};

use futures_util::FutureExt;
use overlay_dataplane::DataPlaneFailure;
use swarm_diagnosis::{
    Diagnostics, LocalNode,
    checks::{certificate_check, port_probes},
};
use swarm_io::{Alarm, Publisher, TaskGroup, blocking};
use swarm_state::{Assignment, NodeId};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use self::{
    attachments::Attachments,
    cluster::{ClusterWatch, GossipPublishers, SessionPublishers},
    declarations::Declarations,
    leader_requests::LeaderRequests,
    network::{NodeNetwork, gossip, host_routes, release_acks, retries, saved_endpoints},
    recovery::{StartWorkerError, recover},
    reports::ReportSenders,
    seen_history::SeenHistory,
    session::{Session, clock_check, managers::ManagerAccess},
    store_copy::StoreCopy,
};
pub(crate) use self::{
    config::WorkerConfig,
    session::{manager_addresses, managers::RenewError},
    standby::Standby,
    tasks::HealthChanges,
};
use crate::{config::NodeConfig, credentials::Credentials, model::Role};

/// A running worker. Dropping it stops its background tasks, gossip agent and data plane.
///
/// The background tasks never see this struct. Each receives the handles that it reads and writes.
pub(crate) struct Worker {
    cluster: ClusterWatch,
    managers: Arc<ManagerAccess>,
    leader: LeaderRequests,
    network: Arc<NodeNetwork>,
    attachments: Arc<Attachments>,
    diagnostics: Arc<Diagnostics>,
    reports: Arc<ReportSenders>,
    store: Arc<StoreCopy>,
    declarations: Declarations,
    /// `None` if the node has no runtime.
    tasks: Option<Arc<tasks::Tasks>>,
    group: TaskGroup,
    /// Whether the node had never saved an assignment when this worker started.
    pub(crate) is_new_node: bool,
}

/// The last assignment of this node; `None` if there is none, or if it cannot be loaded.
pub(crate) async fn load_assignment(data_dir: &Path, node: NodeId) -> Option<Assignment> {
    saved::load(data_dir, node).await.ok()?
}

/// Whether the saved assignment lists any manager besides this node, or `None` if it is missing or lists no
/// managers.
#[cfg(feature = "manager")]
pub(crate) async fn knows_other_managers(data_dir: &Path, node: NodeId) -> Option<bool> {
    let managers = load_assignment(data_dir, node).await?.managers;
    (!managers.is_empty()).then(|| managers.iter().any(|(id, _)| *id != node))
}

/// Starts a worker, taking over the previous daemon's assignment, workloads and kernel state. If a background
/// task fails, it raises `alarm`.
pub(crate) async fn start(
    mut config: WorkerConfig,
    credentials: Credentials,
    mut managers: Vec<SocketAddr>,
    role: Role,
    health_changes: HealthChanges,
    alarm: &Alarm,
) -> Result<Arc<Worker>, StartWorkerError> {
    let node = credentials.identity.subject().node_id;

    // A missing file means that this node has never had any networks. An unreadable one tells us nothing, so
    // it must not make the node look new.
    let loaded = saved::load(&config.node.data_dir, node).await;
    let is_new_node = matches!(loaded, Ok(None));
    let saved = loaded.unwrap_or_else(|error| {
        tracing::warn!(%error, "workloads and networks stay as they are until a leader sends the assignment");
        None
    });

    // The managers in the assignment of another epoch are lost, so the given ones come first.
    let is_returning = saved
        .as_ref()
        .is_some_and(|saved| saved.epoch != credentials.epochs.own());
    let suggested = if is_returning {
        managers.clone()
    } else {
        Vec::new()
    };

    // The gateway bridge is recreated after a reboot, and must also avoid networks that the swarm has added
    // since we joined.
    let saved = saved.map(Arc::new);
    if let Some(saved) = &saved {
        config
            .swarm_networks
            .extend(host_routes::networks_of(saved));
        managers.extend(manager_addresses(saved));
    }

    let recovered = recover(&config, node, saved.as_ref()).await?;
    let history = SeenHistory::load(&config.node.data_dir, node, credentials.epochs.own()).await;
    let managers = ManagerAccess::new(managers, credentials, history);
    managers.suggest(suggested);
    let leader = LeaderRequests::default();
    let store = StoreCopy::open(&config.node.data_dir, node, role, leader.clone()).await;
    let (cluster, publishers) = ClusterWatch::new(saved);
    let mut worker = Worker::new(
        cluster,
        managers,
        leader,
        store,
        recovered.network,
        is_new_node,
        alarm,
    );

    attachments::spawn(&worker.group, &worker.attachments, recovered.attachments);
    if let Some(adopted) = recovered.tasks {
        worker.tasks = Some(adopted.supervise(&worker, health_changes, alarm));
    } else {
        no_runtime::warn_about_former_tasks(&config.node.data_dir).await;
        let rejections =
            no_runtime::reject_tasks(worker.cluster.clone(), Arc::clone(&worker.reports));
        worker.group.spawn_loop("task rejection", rejections);
    }

    let probes = worker.spawn_network(publishers.gossip, publishers.saved_assignment);
    worker.spawn_checks(probes);
    worker.spawn_session(publishers.session);

    Ok(Arc::new(worker))
}

/// Stops the tasks and removes the networking state of a membership that could not be continued. No
/// worker or standby network may be running.
pub(crate) async fn remove_leftovers(config: &NodeConfig) -> Vec<DataPlaneFailure> {
    tasks::remove_leftovers(config).await;
    remove_state(config).await
}

/// Returns what could not be removed from the kernel.
async fn remove_state(config: &NodeConfig) -> Vec<DataPlaneFailure> {
    let data_dir = &config.data_dir;

    // Whatever a test node would find in the kernel belongs to a real node on the same host.
    let mut failures = Vec::new();
    if !config.is_test_node {
        let state_dir = data_dir.to_owned();
        failures = blocking(move || overlay_dataplane::remove_all(&state_dir)).await;
        for failure in &failures {
            tracing::warn!(%failure, "cannot remove the swarm's networking state");
        }
    }

    saved::delete(data_dir).await;
    seen_history::delete(data_dir).await;
    store_copy::delete(data_dir).await;
    saved_endpoints::delete(data_dir).await;
    failures
}

impl Worker {
    /// Stops the worker, and waits until its background tasks are gone. Workloads and the kernel's
    /// networking state stay for the next start. The caller stops the data plane afterwards.
    pub(crate) async fn stop(&self) {
        // Announce the restart to the leader before stopping the group, because the session is one of its
        // tasks.
        self.reports.wait_for_starts().await;
        self.reports.restart.send().await;
        self.group.stop().await;

        // The loops that normally save these files batch their writes, and may have been stopped with one
        // pending.
        saved::save(
            &mut saved::file(self.data_dir()),
            self.assignment().as_ref(),
        )
        .await;
        saved_endpoints::save(&mut saved_endpoints::file(self.data_dir()), &self.network).await;
        self.managers.history.save().await;
        self.store.purge().await;
        if let Some(agent) = self.cluster.gossip() {
            agent.shutdown().await;
        }
    }

    /// Stops the worker and its tasks, and removes their state from the kernel and the data directory.
    pub(crate) async fn remove(&self) -> Vec<DataPlaneFailure> {
        // Stop everything that writes to the kernel or starts tasks first, so that nothing is recreated
        // afterwards.
        self.group.stop().await;
        self.network.data_plane.stop().await;
        if let Some(agent) = self.cluster.gossip() {
            agent.leave().await;
            agent.shutdown().await;
        }

        if let Some(tasks) = &self.tasks {
            tasks.remove_all().await;
        }

        remove_state(&self.network.config.node).await
    }

    /// Runs a call as a background task, which is aborted if this future is dropped. `None` if the
    /// worker has stopped first.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let caller = CancellationToken::new();
        let _aborts_call = caller.clone().drop_guard();
        self.group
            .spawn(
                "call",
                caller.run_until_cancelled_owned(call.in_current_span()),
            )
            .await?
    }

    pub(crate) fn store(&self) -> &StoreCopy {
        &self.store
    }

    pub(crate) fn declarations(&self) -> &Declarations {
        &self.declarations
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.group.has_stopped()
    }

    fn new(
        cluster: ClusterWatch,
        managers: ManagerAccess,
        leader: LeaderRequests,
        store: StoreCopy,
        network: Arc<NodeNetwork>,
        is_new_node: bool,
        alarm: &Alarm,
    ) -> Self {
        let group = TaskGroup::new(alarm, network.config.node.span());
        let attachments = Attachments::new(cluster.clone(), Arc::clone(&network), leader.clone());
        let diagnostics = Diagnostics::new(LocalNode {
            data_plane: Arc::clone(&network.data_plane),
            assignments: cluster.assignment.subscribe(),
            addresses: network.config.addresses,
            gossip_port: network.config.node.gossip_port,
        });

        Self {
            declarations: Declarations::new(&network.config.node.data_dir),
            cluster,
            managers: Arc::new(managers),
            leader,
            network,
            attachments: Arc::new(attachments),
            diagnostics: Arc::new(diagnostics),
            reports: Arc::default(),
            store: Arc::new(store),
            tasks: None,
            group,
            is_new_node,
        }
    }

    /// Starts gossip and the loops that save and report the node's network. Returns the peers' port probes.
    fn spawn_network(
        &self,
        publishers: GossipPublishers,
        saved_assignment: Publisher<Option<Arc<Assignment>>>,
    ) -> mpsc::Receiver<port_probes::Message> {
        let group = &self.group;
        let cluster = || self.cluster.clone();
        let network = || Arc::clone(&self.network);
        let data_dir = || self.data_dir().to_owned();

        let (probe_sender, probes) = mpsc::channel(gossip::MAX_WAITING_MESSAGES);
        let duplicates = Arc::clone(&self.diagnostics.duplicates);
        group.spawn_loop(
            "gossip",
            gossip::run(cluster(), publishers, network(), probe_sender, duplicates),
        );

        group.spawn_loop(
            "assignment file",
            saved::run(data_dir(), cluster(), saved_assignment),
        );
        group.spawn_loop(
            "endpoints file",
            saved_endpoints::save_changes(data_dir(), network()),
        );
        group.spawn(
            "endpoint expiry",
            saved_endpoints::expire(cluster(), network()),
        );

        let reports = || Arc::clone(&self.reports);
        group.spawn_loop("host routes", host_routes::run(network(), reports()));
        group.spawn_loop("workload retries", retries::run(network()));

        let epoch = self.credentials().epochs.own();
        group.spawn_loop(
            "release acks",
            release_acks::run(cluster(), network(), epoch, reports()),
        );
        probes
    }

    /// Starts the checks of the certificate, the peers' ports and the clock.
    fn spawn_checks(&self, probes: mpsc::Receiver<port_probes::Message>) {
        let diagnostics = Arc::clone(&self.diagnostics);
        let managers = Arc::clone(&self.managers);
        self.group.spawn_loop("certificate check", async move {
            let contact = Arc::clone(&managers.contact);
            let validity = || managers.credentials().identity.subject().validity();
            certificate_check::run(contact, validity, &diagnostics.certificate).await;
        });

        let diagnostics = Arc::clone(&self.diagnostics);
        let contact = Arc::clone(&self.managers.contact);
        let cluster = self.cluster.clone();
        self.group.spawn_loop("port probes", async move {
            let agent = cluster.wait_for_gossip().await;
            let Diagnostics { node, links, .. } = &*diagnostics;
            port_probes::run(node, &agent, &contact, probes, links).await;
        });

        let diagnostics = Arc::clone(&self.diagnostics);
        let leader = self.leader.clone();
        let pace = self.network.data_plane.pace().clone();
        self.group.spawn_loop("clock check", async move {
            clock_check::run(leader, pace, &diagnostics.clock).await;
        });
    }

    fn spawn_session(&self, publishers: SessionPublishers) {
        let session = Session {
            cluster: self.cluster.clone(),
            publishers,
            managers: Arc::clone(&self.managers),
            leader: self.leader.clone(),
            network: Arc::clone(&self.network),
            reports: Arc::clone(&self.reports),
            store: Arc::clone(&self.store),
            diagnostics: Arc::clone(&self.diagnostics),
            attachments: Arc::clone(&self.attachments),
            spawner: self.group.spawner(),
            watches: Arc::default(),
            machine: session::machine(&self.cluster, &self.managers),
            is_new_node: self.is_new_node,
        };
        self.group.spawn_loop(
            "position file",
            Arc::clone(&self.managers.history).save_changes(),
        );
        self.group.spawn("session", session.keep_up());

        self.group
            .spawn_loop("store file", Arc::clone(&self.store).purge_when_due());
    }

    fn data_dir(&self) -> &Path {
        &self.network.config.node.data_dir
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.group.abort();

        // Stop these two explicitly, because the manager or a blocking thread may still hold handles to them.
        // One poll is enough to send the stop request.
        if let Some(agent) = self.cluster.gossip() {
            agent.shutdown().now_or_never();
        }
        self.network.data_plane.stop().now_or_never();
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("addresses", &self.network.config.addresses)
            .finish_non_exhaustive()
    }
}
