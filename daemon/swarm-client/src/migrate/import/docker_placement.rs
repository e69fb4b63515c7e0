//! Starts each replica on its own host in Docker, whose constraints only apply to whole services.
//!
//! A node label restricts the service to the hosts that have its data. It is then scaled up one
//! replica at a time, while all of those hosts but the right one are paused.

use swarm_api::{ServiceView, TaskView};
use swarm_state::object::TaskState;
use swarm_state::spec::{Availability, NodeSpec, ServiceMode, ServiceSpec};

use crate::api::{ApiError, encode};
use crate::migrate::snapshot::{Node, Replica, Service, Snapshot};
use crate::migrate::swarm::{MANAGER_POLLS, MAX_POLLS, Swarm, pause};

/// Whether the service has data on more than one host.
pub(super) fn is_needed(service: &Service) -> bool {
    service
        .pinned()
        .zip(service.pinned().skip(1))
        .any(|(a, b)| a.host != b.host)
}

pub(super) fn data_label(service: &Service) -> String {
    format!("migrated.data.{}", service.name())
}

pub(super) fn initial_spec(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    if spec.replicas().is_some() {
        spec.mode = ServiceMode::replicated(0);
    }
    spec.labels
        .insert(UNFINISHED_LABEL.to_owned(), "true".into());
    spec
}

pub(super) fn is_unfinished(current: &ServiceView) -> bool {
    current.spec.labels.contains_key(UNFINISHED_LABEL)
}

/// Why the replicas cannot be placed yet.
pub(super) async fn obstacle(swarm: &Swarm, service: &Service) -> Result<Option<String>, ApiError> {
    let nodes = data_nodes(swarm, service).await?;
    let stranded = service
        .pinned()
        .find(|replica| nodes.iter().all(|node| node.host != replica.host));
    Ok(stranded.map(|replica| {
        format!(
            "its data is on {}, which is not an active node",
            replica.host
        )
    }))
}

/// Continues from the replicas that already have a node.
pub(super) async fn place(
    swarm: &Swarm,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    let nodes = data_nodes(swarm, service).await?;

    for (slot, replica) in slots(service, spec) {
        if has_node(swarm, service, slot).await? {
            continue;
        }
        admit_only(swarm, service, &nodes, &replica.host).await?;
        scale(swarm, service, slot).await?;
        if !settle(swarm, service, slot, replica).await? {
            return admit_only(swarm, service, &nodes, "").await;
        }
    }

    admit_only(swarm, service, &nodes, "").await?;
    let finish = |current: &mut ServiceSpec| {
        current.mode = spec.mode.clone();
        current.labels.remove(UNFINISHED_LABEL);
    };
    swarm.update(&path(service), finish).await
}

/// Settles the replica that an interrupted import added last, and only then resumes the hosts that it paused.
pub(super) async fn recover(swarm: &Swarm, snapshot: &Snapshot) -> Result<(), ApiError> {
    let filters = [("label", UNFINISHED_LABEL)];
    for current in swarm.services(&filters).await? {
        let spec = &current.spec;
        let mut services = snapshot.services.iter();
        if let Some(service) = services.find(|service| service.name() == spec.name)
            && let Some((slot, replica)) = slots(service, spec).last()
        {
            settle(swarm, service, slot, replica).await?;
        }
    }

    for node in swarm.nodes().await? {
        let resume = |spec: &mut NodeSpec| {
            if spec.labels.remove(PAUSED_LABEL).is_some()
                && spec.availability == Availability::Pause
            {
                spec.availability = Availability::Active;
            }
        };
        swarm.update(&format!("/nodes/{}", node.id), resume).await?;
    }
    Ok(())
}

/// The slots that `spec` asks for, each with the replica that it continues.
fn slots<'a>(service: &'a Service, spec: &ServiceSpec) -> impl Iterator<Item = (u64, &'a Replica)> {
    let replicas = service.replicas.iter();
    (1..=spec.replicas().unwrap_or(0)).zip(replicas.filter(|replica| !replica.is_finished))
}

/// Waits until the newest replica is on its host, and returns whether it got there.
async fn settle(
    swarm: &Swarm,
    service: &Service,
    slot: u64,
    replica: &Replica,
) -> Result<bool, ApiError> {
    for _ in 0..MANAGER_POLLS {
        if has_node(swarm, service, slot).await? {
            if replica.is_running {
                wait_until_accepted(swarm, service, slot).await?;
            }
            return Ok(true);
        }
        pause().await;
    }

    // Withdraw the replica, or it would start on the wrong host when that is resumed.
    scale(swarm, service, slot - 1).await?;
    for _ in 0..MANAGER_POLLS {
        if tasks_in(swarm, service, slot).await?.is_empty() {
            break;
        }
        pause().await;
    }
    Ok(false)
}

async fn scale(swarm: &Swarm, service: &Service, count: u64) -> Result<(), ApiError> {
    let change = |spec: &mut ServiceSpec| spec.mode = ServiceMode::replicated(count);
    swarm.update(&path(service), change).await
}

fn path(service: &Service) -> String {
    format!("/services/{}", encode(service.name()))
}

async fn data_nodes(swarm: &Swarm, service: &Service) -> Result<Vec<Node>, ApiError> {
    let mut nodes = swarm.nodes().await?;
    nodes.retain(|node| {
        let is_active = node.spec.availability == Availability::Active
            || node.spec.labels.contains_key(PAUSED_LABEL);
        node.is_ready && is_active && service.pinned().any(|replica| replica.host == node.host)
    });
    Ok(nodes)
}

/// Labels the nodes, and pauses all but `host`. An empty name resumes them all.
async fn admit_only(
    swarm: &Swarm,
    service: &Service,
    nodes: &[Node],
    host: &str,
) -> Result<(), ApiError> {
    for node in nodes {
        let change = |spec: &mut NodeSpec| {
            let labels = &mut spec.labels;
            labels.insert(data_label(service), "true".into());
            if host.is_empty() || node.host == host {
                labels.remove(PAUSED_LABEL);
                spec.availability = Availability::Active;
            } else {
                labels.insert(PAUSED_LABEL.to_owned(), "true".into());
                spec.availability = Availability::Pause;
            }
        };
        swarm.update(&format!("/nodes/{}", node.id), change).await?;
    }
    Ok(())
}

async fn has_node(swarm: &Swarm, service: &Service, slot: u64) -> Result<bool, ApiError> {
    let tasks = tasks_in(swarm, service, slot).await?;
    Ok(tasks.iter().any(|task| !task.node_id.is_empty()))
}

/// A host rejects tasks while it still tears down an earlier network in their subnet. The other hosts have to
/// stay paused until then, or they could get the replacement.
async fn wait_until_accepted(swarm: &Swarm, service: &Service, slot: u64) -> Result<(), ApiError> {
    let is_accepted = |task: &TaskView| {
        matches!(
            task.status.state,
            TaskState::Starting | TaskState::Running | TaskState::Complete | TaskState::Failed
        )
    };

    for _ in 0..MAX_POLLS {
        let tasks = tasks_in(swarm, service, slot).await?;
        if tasks.iter().any(is_accepted) {
            break;
        }
        pause().await;
    }
    Ok(())
}

async fn tasks_in(swarm: &Swarm, service: &Service, slot: u64) -> Result<Vec<TaskView>, ApiError> {
    let mut tasks = swarm.tasks(&[("service", service.name())]).await?;
    tasks.retain(|task| task.slot == slot);
    Ok(tasks)
}

/// These labels let a later import tell its predecessor's work from the user's.
const PAUSED_LABEL: &str = "migrated.paused";
const UNFINISHED_LABEL: &str = "migrated.unfinished";
