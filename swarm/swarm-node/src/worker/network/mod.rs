//! Describes the swarm to the data plane.
//!
//! ```text
//!   assignment ──────────▶ hosts, networks, services ─┐
//!   gossip records ──────▶ endpoints, host profiles ──┼─▶ overlay_dataplane::State
//!   namespaces of tasks ─▶ workloads ─────────────────┘
//! ```

mod describe;
mod endpoints;
mod profiles;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use overlay_dataplane::{Config, DataPlane, NetNs, Phase, StartError, State, UpdateError};
use overlay_gossip::tokio::Agent;
use swarm_state::{Assignment, NodeId, TaskId};
use tokio::sync::watch;

pub(super) use self::{describe::host_ports, endpoints::publish_endpoints};
use self::{endpoints::Endpoints, profiles::Profiles};
use super::{host_routes, shared::WorkerConfig};

/// The data plane of this node, and what it has been told.
pub(crate) struct NodeNetwork {
    pub(crate) data_plane: DataPlane,
    config: WorkerConfig,
    described: Mutex<Described>,
    /// Changes whenever endpoints or the assignment have changed.
    changes: watch::Sender<()>,
    /// Whether the data plane may change the kernel.
    is_enabled: watch::Sender<bool>,
}

/// The sources of the data plane's present state.
#[derive(Default)]
struct Described {
    assignment: Option<Arc<Assignment>>,
    endpoints: Endpoints,
    profiles: Profiles,
    /// The namespaces of the local tasks.
    tasks: BTreeMap<TaskId, Arc<NetNs>>,
}

impl NodeNetwork {
    /// Starts the data plane. It leaves the kernel alone until [`enable`](Self::enable) is called.
    pub(super) fn start(config: &WorkerConfig, node: NodeId) -> Result<Self, StartError> {
        let source = config.addresses.data_path.local;
        let mut settings = Config::new(node.as_str(), source, &config.node.data_dir);
        settings.gateway = Some(host_routes::select_gateway(config));
        settings.dns_servers.clone_from(&config.node.upstream_dns);
        settings.check_interval = config.node.resync_interval;
        settings.is_paused = true;
        settings.trusts_clock = false; // the leader sends its time with each session

        Ok(Self {
            data_plane: DataPlane::start(settings)?,
            config: config.clone(),
            described: Mutex::default(),
            changes: watch::Sender::default(),
            is_enabled: watch::Sender::new(false),
        })
    }

    /// Lets the data plane change the kernel. Call it when the description is complete: a restarted
    /// daemon would otherwise remove what it does not know yet.
    pub(super) fn enable(&self) {
        self.data_plane.resume();
        self.is_enabled.send_replace(true);
    }

    pub(super) async fn wait_until_enabled(&self) {
        let _ = self.is_enabled.subscribe().wait_for(|it| *it).await;
    }

    /// Notifies about changes of the endpoints and of the assignment.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Describes what differs from the last assignment.
    pub(super) fn set_assignment(&self, assignment: &Arc<Assignment>) {
        let mut described = self.described();
        self.data_plane
            .update(|state| described.set_assignment(state, assignment, &self.config));
        self.changes.send_replace(());
    }

    /// Describes the records of the gossip that have changed since the last call.
    pub(super) fn read_gossip(&self, agent: &Agent) {
        let mut described = self.described();
        let Some(assignment) = described.assignment.clone() else {
            return;
        };

        let records = described.endpoints.read(agent);
        let has_new_profiles = described.profiles.read(agent, &assignment);
        if records.is_empty() && !has_new_profiles {
            return;
        }

        self.data_plane.update(|state| {
            if has_new_profiles {
                describe::set_hosts(state, &assignment, &described.profiles, &self.config);
            }
            described.endpoints.apply(state, records);
        });
        self.changes.send_replace(());
    }

    /// Tells the other nodes what the data plane has found out about this host.
    pub(super) fn publish_profile(&self, agent: &Agent, assignment: &Assignment) {
        let report = Arc::clone(&self.data_plane.reports().borrow());
        if let Some(profile) = &report.profile {
            profiles::publish(agent, assignment, profile);
        }
    }

    /// Connects the namespace of a task with the task's networks.
    pub(super) fn attach(&self, task: TaskId, netns: &Arc<NetNs>) -> Result<(), UpdateError> {
        let mut described = self.described();
        let workload = describe::workload(described.assignment.as_deref(), task, netns);
        self.data_plane
            .update(|state| state.set_workload(task.as_str(), workload))?;

        described.tasks.insert(task, Arc::clone(netns));
        Ok(())
    }

    pub(super) fn detach(&self, task: TaskId) {
        if self.described().tasks.remove(&task).is_some() {
            self.data_plane
                .update(|state| state.remove_workload(task.as_str()));
        }
    }

    /// The attached tasks.
    pub(super) fn tasks(&self) -> Vec<TaskId> {
        self.described().tasks.keys().copied().collect()
    }

    /// The namespace of a task; `None` if it is not attached.
    pub(super) fn netns(&self, task: TaskId) -> Option<Arc<NetNs>> {
        self.described().tasks.get(&task).cloned()
    }

    /// Whether a task of any node gets new connections in any network.
    pub(super) fn is_ready(&self, task: TaskId) -> bool {
        self.data_plane.read(|state| {
            state
                .networks()
                .filter_map(|(network, _)| state.endpoint(task.as_str(), network))
                .any(|endpoint| endpoint.phase == Phase::Ready)
        })
    }

    fn described(&self) -> MutexGuard<'_, Described> {
        self.described
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Described {
    fn set_assignment(
        &mut self,
        state: &mut State,
        assignment: &Arc<Assignment>,
        config: &WorkerConfig,
    ) {
        let former = self.assignment.replace(Arc::clone(assignment));

        // Most assignments differ only in the tasks of a few services.
        let former_with_same_rest = former
            .as_ref()
            .filter(|it| it.eq_ignore_services(assignment));
        if let Some(former) = former_with_same_rest {
            self.endpoints
                .set_services(state, &former.services, assignment);
            return;
        }

        // Endpoints and workloads refer to hosts and networks, so these come first.
        describe::set_ports(state, assignment, config);
        describe::set_hosts(state, assignment, &self.profiles, config);
        describe::set_networks(state, assignment);

        let former_services = former.as_ref().map_or(&[][..], |it| &it.services);
        self.endpoints.set_networks(assignment);
        self.endpoints
            .set_services(state, former_services, assignment);

        // Records were ignored while their node had no address.
        if former.is_some_and(|former| former.nodes != assignment.nodes) {
            self.endpoints.apply_all(state);
        }

        for (task, netns) in &self.tasks {
            let workload = describe::workload(Some(assignment), *task, netns);
            if let Err(error) = state.set_workload(task.as_str(), workload) {
                tracing::warn!(%task, %error, "the data plane refuses a task");
            }
        }
    }
}

#[cfg(test)]
mod tests;
