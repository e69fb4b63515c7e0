//! Prepares and starts tasks. These are separate steps so that the image can be pulled while the task's
//! predecessor is still running and holding its host ports.

use std::{sync::Arc, time::Duration};

use overlay_dataplane::NetNs;
use swarm_diagnosis::wording::wording;
use swarm_io::{Publisher, Subscriber, blocking};
use swarm_state::{
    AssignedTask, TaskId,
    object::{TaskState, TaskStatus},
    spec::HealthCheck,
};
use tokio::time::sleep;

use super::{
    Tasks, engine_networks,
    files::task_files,
    host_ports::select_host_ports,
    launch_spec::{add_own_addresses, add_own_name, launch_spec},
    name_resolution,
};
use crate::{
    clock,
    runtime::{ImageHold, LaunchSpec, NameDefaults, RunningTask, RuntimeError},
    worker::network::{LocalWorkload, endpoint_io::connect, introduction::introduce},
};

/// A task that has been validated and whose image is available.
pub(super) struct Prepared {
    pub(super) launch: LaunchSpec,
    /// A remark from the runtime, shown as the task's status message.
    pub(super) note: Option<String>,
    pub(super) new_volumes: Vec<String>,
    pub(super) image_hold: ImageHold,
}

/// Why a task was not prepared or started.
pub(super) enum StartError {
    Failed(String),
    /// See [`RuntimeError::is_transient`].
    Interrupted(String),
}

impl From<String> for StartError {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

impl From<RuntimeError> for StartError {
    fn from(error: RuntimeError) -> Self {
        if error.is_transient() {
            Self::Interrupted(error.to_string())
        } else {
            Self::Failed(error.to_string())
        }
    }
}

/// Validates the task, builds its files and pulls its image.
pub(super) async fn prepare(
    tasks: &Tasks,
    assigned: &AssignedTask,
) -> Result<Prepared, StartError> {
    let spec = &assigned.task.spec;
    let Some(container) = &spec.container_spec else {
        return Err("the task has no container specification".to_owned().into());
    };

    let config = tasks.network.config.node.clone();
    let task = assigned.clone();
    let mut launch = blocking(move || launch_spec(&config, &task))
        .await
        .map_err(|error| error.to_string())?;
    launch.engine_networks =
        engine_networks::of_task(tasks.cluster.assignment().as_deref(), &assigned.task);

    // Reject what the runtime cannot do before spending time on pulling the image.
    tasks.runtime.check(&launch)?;
    if tasks.runtime.engine().is_none()
        && let Some(error) = RuntimeError::for_engine_options(&launch)
    {
        return Err(error.into());
    }

    launch.files = task_files(
        &tasks.network.config.node,
        &tasks.cluster,
        assigned,
        &launch,
    )?;

    let progress = Publisher::new(String::new());
    let texts = progress.subscribe();
    let on_progress = move |text| drop(progress.set(text));
    let prepared = tokio::select! {
        result = tasks.runtime.prepare(&launch, &on_progress) => result?,
        never = report_progress(tasks, assigned.task.id, texts) => match never {},
    };

    // A task that starts right away holds its images with its own container.
    let mut image_hold = ImageHold::default();
    if assigned.task.desired_state < TaskState::Running {
        image_hold = tasks.runtime.hold_images(&launch).await?;
    }

    // The engine's DNS settings apply only to containers, not to host processes.
    let mut defaults = NameDefaults::default();
    if prepared.is_container {
        defaults = tasks.network.config.node.name_defaults().await?;
    }
    let mut launch = blocking(move || name_resolution::with_defaults(launch, defaults))
        .await
        .map_err(|error| error.to_string())?;

    // The image's own health check is only known now that the image has been pulled.
    let own_check = container.health_check.clone();
    launch.health_check = HealthCheck::merge(own_check.as_ref(), prepared.health_check.as_ref());
    Ok(Prepared {
        launch,
        note: prepared.note,
        new_volumes: prepared.new_volumes,
        image_hold,
    })
}

/// Periodically reports the runtime's latest progress as the task's status message.
async fn report_progress(tasks: &Tasks, id: TaskId, mut texts: Subscriber<String>) -> ! {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        texts.changed().await;

        let status = TaskStatus {
            timestamp: clock::now(),
            state: TaskState::Preparing,
            message: texts.latest(),
            ..TaskStatus::default()
        };
        tasks.reports.set_task_status(id, status);
    }
}

/// Creates the task's namespace, connects it, and starts the program. The caller detaches the task
/// after an error.
pub(super) async fn start(
    tasks: &Tasks,
    assigned: &AssignedTask,
    launch: &mut LaunchSpec,
) -> Result<RunningTask, StartError> {
    let started = connect_and_start(tasks, assigned, launch).await;
    if started.is_err() && !launch.engine_networks.is_empty() {
        tasks.runtime.remove(&launch.task).await;
    }
    started
}

async fn create_namespace(tasks: &Tasks, launch: &mut LaunchSpec) -> Result<NetNs, StartError> {
    if !launch.engine_networks.is_empty() {
        let namespace = tasks.runtime.create_namespace(launch).await?;
        add_own_addresses(launch, &namespace.addresses);
        launch.namespace_dns_servers = namespace.dns_servers;
        return Ok(namespace.netns);
    }

    let netns = if launch.host_network {
        NetNs::current()
    } else {
        blocking(NetNs::create).await
    };
    netns.map_err(|error| format!("network namespace: {error}").into())
}

async fn connect_and_start(
    tasks: &Tasks,
    assigned: &AssignedTask,
    launch: &mut LaunchSpec,
) -> Result<RunningTask, StartError> {
    let netns = Arc::new(create_namespace(tasks, launch).await?);

    // Connect the namespace before the program starts, so that its first packet already has a network.
    if !launch.host_network {
        launch.host_ports = select_host_ports(&tasks.network, &assigned.task.endpoint_spec.ports)?;
        let workload = LocalWorkload::task(Arc::clone(&netns), launch);
        connect(&tasks.network, assigned.task.id, workload)
            .await
            .map_err(|error| wording().message(&error))?;
        introduce(&tasks.cluster, &tasks.network, assigned.task.id).await;
    }

    // Both of these need the task's gateway address, which is known only once it is connected.
    add_own_name(launch, &tasks.cluster, &tasks.network, assigned);
    name_resolution::resolve_host_gateway(launch, &tasks.network);
    Ok(tasks.runtime.start(launch, &netns).await?)
}

/// Progress is rate-limited because each report becomes a Raft entry.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
