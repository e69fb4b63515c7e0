//! Read-only queries of the cluster state.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use crate::object::{
    AttachmentGrant, Cluster, Config, EngineNetwork, Network, Node, Readiness, Secret, Service,
    Task, TaskState,
};
use crate::spec::{
    Dispatcher, NetworkTarget, NodeRole, NodeState, ServiceMode, ServiceSpec, TaskSpec,
};
use crate::table::{Indexed, Key, Table};
use crate::{
    ClusterVersion, ConfigId, Id, NetworkId, NodeId, ObjectKind, RequestError, RequestErrorKind,
    SecretId, ServiceId, State, TaskId, reconcile,
};

/// Task counts for one service.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct TaskCounts {
    /// Tasks that are running.
    pub running: u64,
    /// Tasks that should run.
    pub desired: u64,
    /// Tasks of a job's last run that have completed.
    pub completed: u64,
}

/// An object that uses a network.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum NetworkUser {
    /// A service whose specification contains the network.
    Service(ServiceId),
    /// A task that is attached to the network.
    Task(TaskId),
}

/// The `find_` methods resolve user input as Docker does, with the same error messages: first as an id,
/// then as a name, and finally as a unique id prefix.
impl State {
    /// Finds a node by id or host name.
    ///
    /// # Errors
    ///
    /// No object matches, or several do.
    pub fn find_node(&self, term: &str) -> Result<&Node, RequestError> {
        find(ObjectKind::Node, term, &self.nodes, |table| {
            table
                .values()
                .filter(|node| node.description.hostname == term)
                .collect()
        })
    }

    /// Finds a service.
    ///
    /// # Errors
    ///
    /// No object matches, or several do.
    pub fn find_service(&self, term: &str) -> Result<&Service, RequestError> {
        find(ObjectKind::Service, term, &self.services, |table| {
            named(table, term)
        })
    }

    /// Finds a task.
    ///
    /// # Errors
    ///
    /// No object matches, or several do.
    pub fn find_task(&self, term: &str) -> Result<&Task, RequestError> {
        find(ObjectKind::Task, term, &self.tasks, |table| {
            table.values().filter(|task| task.name == term).collect()
        })
    }

    /// Finds a network.
    ///
    /// # Errors
    ///
    /// No object matches, or several do.
    pub fn find_network(&self, term: &str) -> Result<&Network, RequestError> {
        find(ObjectKind::Network, term, &self.networks, |table| {
            named(table, term)
        })
    }

    /// Finds a secret.
    ///
    /// # Errors
    ///
    /// No object matches, or several do.
    pub fn find_secret(&self, term: &str) -> Result<&Secret, RequestError> {
        find(ObjectKind::Secret, term, &self.secrets, |table| {
            named(table, term)
        })
    }

    /// Finds a config.
    ///
    /// # Errors
    ///
    /// No object matches, or several do.
    pub fn find_config(&self, term: &str) -> Result<&Config, RequestError> {
        find(ObjectKind::Config, term, &self.configs, |table| {
            named(table, term)
        })
    }

    /// The network with exactly this name or id, if it accepts attachments.
    ///
    /// # Errors
    ///
    /// It does not exist, or is not attachable.
    pub fn attachable_network(&self, term: &str) -> Result<&Network, RequestError> {
        let network = find_exactly(ObjectKind::Network, term, &self.networks)?;
        if network.spec.attachable && !network.is_ingress() {
            return Ok(network);
        }

        let name = &network.spec.name;
        let text = format!("network {name} does not accept attachments");
        let error = RequestError::new(RequestErrorKind::PermissionDenied, text);
        Err(error.for_docker(format!(
            "network {name} not manually attachable; use a network that was created with \
             --attachable"
        )))
    }

    /// The service with exactly this name or id, if attachments can join it.
    ///
    /// # Errors
    ///
    /// It does not exist, or lacks the label.
    pub fn attachable_service(&self, term: &str) -> Result<&Service, RequestError> {
        let service = find_exactly(ObjectKind::Service, term, &self.services)?;
        if service.spec.is_attachable() {
            return Ok(service);
        }

        let text = format!(
            "service {} does not accept attachments; on a manager, give it the label {}=true",
            service.spec.name,
            ServiceSpec::ATTACHABLE_LABEL
        );
        Err(RequestError::new(RequestErrorKind::PermissionDenied, text))
    }

    /// The attachments that are members of a service, by id.
    pub fn members_of(&self, service: &Service) -> impl Iterator<Item = &AttachmentGrant> {
        let id = service.id;
        let candidates = self.attachments.find(&Key::Name(service.spec.name.clone()));
        candidates.filter(move |attachment| attachment.service_id == Some(id))
    }

    /// Explains why a member receives none of its service's connections, or returns `None` if it
    /// receives them.
    pub fn member_obstacle(&self, member: &AttachmentGrant) -> Option<&'static str> {
        let node = self.node(member.node_id);
        if node.is_none_or(|node| node.status.state == NodeState::Down) {
            return Some("its node is down");
        }
        if node.is_some_and(Node::is_unconfirmed) {
            return Some("its node has not been seen");
        }

        match member.report.readiness {
            Readiness::Ready => None,
            Readiness::NotReady => Some("drained or not set ready"),
            Readiness::NotListening => Some("not listening on its ports"),
        }
    }

    /// The attachments in a network, by id.
    pub fn attachments_in(&self, network: NetworkId) -> impl Iterator<Item = &AttachmentGrant> {
        self.attachments.find(&Key::Network(network))
    }

    /// Returns the node with this id.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// Returns the service with this id.
    pub fn service(&self, id: ServiceId) -> Option<&Service> {
        self.services.get(&id)
    }

    /// Returns the task with this id.
    pub fn task(&self, id: TaskId) -> Option<&Task> {
        self.tasks.get(&id)
    }

    /// Returns the network with this id.
    pub fn network(&self, id: NetworkId) -> Option<&Network> {
        self.networks.get(&id)
    }

    /// Returns the engine network with exactly this name or id.
    pub fn engine_network(&self, term: &str) -> Option<&EngineNetwork> {
        self.engine_networks
            .iter()
            .map(|network| &**network)
            .find(|network| network.id.as_str() == term || network.spec.name == term)
    }

    /// The first of these networks that container engines provide.
    pub fn engine_network_among(&self, targets: &[NetworkTarget]) -> Option<&EngineNetwork> {
        targets
            .iter()
            .find_map(|network| self.engine_network(&network.target))
    }

    /// Returns the secret with this id.
    pub fn secret(&self, id: SecretId) -> Option<&Secret> {
        self.secrets.get(&id)
    }

    /// Returns the config with this id.
    pub fn config(&self, id: ConfigId) -> Option<&Config> {
        self.configs.get(&id)
    }

    /// Whether any node has a container engine, even if it is down or its engine has failed.
    pub fn has_container_engine(&self) -> bool {
        self.nodes.find(&Key::Engine).next().is_some()
    }

    /// A kind of generic resource of which no node has enough for such a task.
    pub fn missing_generic_resource(&self, spec: &TaskSpec) -> Option<String> {
        let mut wanted = spec.reservations().generic_counts();
        wanted.retain(|kind, count| {
            self.nodes.values().all(|node| {
                let offered = node.description.resources.generic_counts().remove(kind);
                offered.unwrap_or(0) < *count
            })
        });
        wanted.into_keys().next()
    }

    /// Whether any service uses this image in its current or previous specification.
    pub fn needs_image(&self, image: &str) -> bool {
        let specs = self
            .services
            .values()
            .flat_map(|service| std::iter::once(&service.spec).chain(&service.previous_spec));
        specs
            .filter_map(|spec| spec.task_template.container_spec.as_ref())
            .any(|container| container.image == image)
    }

    /// The ingress network.
    pub fn ingress(&self) -> Option<&Network> {
        self.networks.find(&Key::Ingress).next()
    }

    /// All tasks of a service, by id.
    pub fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Task> {
        self.tasks.find(&Key::Service(service))
    }

    /// All tasks on a node, by id.
    pub fn tasks_on(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        self.tasks.find(&Key::Node(node))
    }

    /// All nodes whose desired role is manager.
    pub fn managers(&self) -> impl Iterator<Item = &Node> {
        self.nodes
            .values()
            .filter(|node| node.spec.role == NodeRole::Manager)
    }

    /// How many finished tasks are kept per slot, or `None` if there is no limit.
    pub fn history_limit(&self) -> Option<usize> {
        self.cluster
            .as_ref()
            .map_or(Some(5), |cluster: &Cluster| cluster.spec.history_limit())
    }

    /// The period by which the silence of a node is judged.
    pub(crate) fn heartbeat_period(&self) -> Duration {
        self.cluster()
            .map(|cluster| cluster.spec.dispatcher.heartbeat_period.duration())
            .filter(|period| !period.is_zero())
            .unwrap_or(Dispatcher::DEFAULT_PERIOD.duration())
    }

    /// Whether all nodes have reached a release, so that its rules for applying commands are in force.
    pub(crate) fn has_reached(&self, version: ClusterVersion) -> bool {
        self.cluster()
            .is_some_and(|cluster| cluster.version >= version)
    }

    /// Counts a service's tasks and members as `docker service ls` shows them. A member is considered
    /// running only while it receives connections.
    pub fn replica_counts(&self, service: &Service) -> TaskCounts {
        let mut counts = self.task_counts(service);
        for member in self.members_of(service) {
            counts.desired = counts.desired.saturating_add(1);
            counts.running += u64::from(self.member_obstacle(member).is_none());
        }
        counts
    }

    /// Counts a service's tasks.
    pub fn task_counts(&self, service: &Service) -> TaskCounts {
        let mut counts = TaskCounts::default();
        for task in self.tasks_of(service.id) {
            // Only a job's current run counts. For other services, both sides are `None`.
            if task.job_iteration != service.job_iteration() {
                continue;
            }

            // A completed task's desired state is only updated by the next plan, so don't count it as
            // desired.
            let is_completed =
                service.spec.mode.is_job() && task.status.state == TaskState::Complete;
            if self.is_expected(task) && !is_completed {
                counts.desired += 1;
            }
            if self.is_expected(task) && self.known_state(task) == TaskState::Running {
                counts.running += 1;
            }
            if is_completed {
                counts.completed += 1;
            }
        }

        if service.spec.mode.is_job() {
            counts.completed += service.spec.finished_before_migration().len() as u64;
        }

        // Replicated services specify their desired count; only global ones derive it from their tasks.
        match &service.spec.mode {
            ServiceMode::Replicated(mode) => counts.desired = mode.replicas.unwrap_or(1),
            ServiceMode::ReplicatedJob(mode) => counts.desired = mode.max_concurrent.unwrap_or(1),
            ServiceMode::Global(_) | ServiceMode::GlobalJob(_) => {}
        }

        counts
    }

    /// Whether the task should run, but its node is down. It gets no traffic, and continues only if the node
    /// returns before a replacement runs. On a suspected node, a task is absent while its replacement serves.
    pub fn is_absent(&self, task: &Task) -> bool {
        let Some(node) = task.node_id.and_then(|node| self.node(node)) else {
            return false;
        };

        // The tasks of a global service all have slot 0, and do not replace each other.
        let is_replaced = node.status.is_suspected
            && task.slot != 0
            && self.tasks_of(task.service_id).any(|other| {
                other.slot == task.slot
                    && other.meta.created_at > task.meta.created_at
                    && other.is_serving()
                    && !self.is_suspected(other)
            });
        task.should_run() && (node.status.state == NodeState::Down || is_replaced)
    }

    /// Whether the leader suspects the task's node, so that its last status may no longer be true.
    pub(crate) fn is_suspected(&self, task: &Task) -> bool {
        let node = task.node_id.and_then(|node| self.node(node));
        node.is_some_and(|node| node.status.is_suspected)
    }

    /// Whether the task should run and is not [absent](Self::is_absent).
    pub fn is_expected(&self, task: &Task) -> bool {
        task.should_run() && !self.is_absent(task)
    }

    /// The desired state for task lists. That of an [absent](Self::is_absent) task is `Shutdown`, because proxies
    /// choose their backends by it.
    pub fn listed_desired_state(&self, task: &Task) -> TaskState {
        if self.is_absent(task) {
            TaskState::Shutdown
        } else {
            task.desired_state
        }
    }

    /// Returns the task's state, capped at `Assigned` if its node is [unconfirmed](Node::is_unconfirmed), because that
    /// node's last report may be days old.
    pub fn known_state(&self, task: &Task) -> TaskState {
        let node = task.node_id.and_then(|node| self.node(node));
        let state = task.status.state;
        if state <= TaskState::Running && node.is_some_and(Node::is_unconfirmed) {
            return state.min(TaskState::Assigned);
        }
        state
    }

    /// Whether the task has the current specification of its service (the filter `_up-to-date`).
    pub fn is_up_to_date(&self, task: &Task) -> bool {
        self.services
            .get(&task.service_id)
            .is_some_and(|service| !reconcile::is_dirty(self, service, task))
    }

    /// The services and tasks that use a network.
    pub fn network_users(&self, network: NetworkId) -> Vec<NetworkUser> {
        let key = Key::Network(network);
        let services = self
            .services
            .find(&key)
            .map(|service| NetworkUser::Service(service.id));
        let tasks = self.tasks.find(&key);
        services
            .chain(tasks.map(|task| NetworkUser::Task(task.id)))
            .collect()
    }
}

/// The objects with this name.
fn named<'a, I: Copy + Ord, T: Indexed>(table: &'a Table<I, T>, name: &str) -> Vec<&'a T> {
    table.find(&Key::Name(name.to_owned())).collect()
}

/// Looks up an object by its full id or name. Unlike `find`, this is meant for programs, whose short
/// names must not accidentally match the prefix of another object's id.
fn find_exactly<'a, I, T>(
    kind: ObjectKind,
    term: &str,
    objects: &'a Table<I, T>,
) -> Result<&'a T, RequestError>
where
    I: Copy + FromStr + Ord,
    T: Indexed,
{
    let by_id = term.parse().ok().and_then(|id: I| objects.get(&id));
    by_id.or_else(|| named(objects, term).pop()).ok_or_else(|| {
        let text = format!("{kind} {term} not found; create it on a manager");
        RequestError::new(RequestErrorKind::NotFound, text)
    })
}

/// The objects whose ids start with `prefix`.
fn with_id_prefix<'a, I, T>(table: &'a Table<I, T>, prefix: &str) -> Vec<&'a T>
where
    I: Display + FromStr + Ord,
{
    // The table is sorted by id, so start at the prefix padded with zeros. A prefix that does not parse that way cannot
    // match any id.
    let Ok(first) = format!("{prefix:0<width$}", width = Id::LEN).parse::<I>() else {
        return Vec::new();
    };

    table
        .from(first)
        .take_while(|(id, _)| id.to_string().starts_with(prefix))
        .map(|(_, object)| object)
        .collect()
}

fn find<'a, I, T>(
    kind: ObjectKind,
    term: &str,
    objects: &'a Table<I, T>,
    with_name: impl FnOnce(&'a Table<I, T>) -> Vec<&'a T>,
) -> Result<&'a T, RequestError>
where
    I: Display + FromStr + Ord,
{
    if let Some(found) = term.parse().ok().and_then(|id: I| objects.get(&id)) {
        return Ok(found);
    }

    let mut found = with_name(objects);
    if found.is_empty() && !term.is_empty() {
        found = with_id_prefix(objects, term);
    }

    match found.as_slice() {
        [] => Err(RequestError::new(
            RequestErrorKind::NotFound,
            format!("{kind} {term} not found"),
        )),
        [one] => Ok(one),
        several => {
            let text = format!(
                "{kind} {term} is ambiguous ({} matches found)",
                several.len()
            );
            Err(RequestError::new(RequestErrorKind::InvalidArgument, text))
        }
    }
}
