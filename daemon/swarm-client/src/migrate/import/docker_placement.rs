//! Starts each replica on its own host in Docker, whose constraints only apply to whole services.
//!
//! A node label restricts the service to the hosts that have its data. It is then scaled up one
//! replica at a time, while all of those hosts but the right one are paused.

use serde_json::Value;

use crate::api::{ApiError, encode, number, text};
use crate::migrate::json::{at, object_mut, set};
use crate::migrate::portable::REPLICAS;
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

pub(super) fn initial_spec(spec: &Value) -> Value {
    let mut spec = spec.clone();
    if let Some(replicas) = spec.pointer_mut(REPLICAS) {
        *replicas = 0.into();
    }
    object_mut(&mut spec, "/Labels").insert(UNFINISHED_LABEL.to_owned(), "true".into());
    spec
}

pub(super) fn is_unfinished(current: &Value) -> bool {
    at(current, "/Spec/Labels").get(UNFINISHED_LABEL).is_some()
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
pub(super) async fn place(swarm: &Swarm, service: &Service, spec: &Value) -> Result<(), ApiError> {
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
    let finish = |current: &mut Value| {
        set(current, "/Mode", at(spec, "/Mode").clone());
        object_mut(current, "/Labels").remove(UNFINISHED_LABEL);
    };
    swarm.update(&path(service), finish).await
}

/// Settles the replica that an interrupted import added last. No host may be resumed before that.
pub(super) async fn recover(swarm: &Swarm, snapshot: &Snapshot) -> Result<(), ApiError> {
    let filters = [("label", UNFINISHED_LABEL)];
    for current in swarm.list("/services", &filters).await? {
        let spec = at(&current, "/Spec");
        let mut services = snapshot.services.iter();
        if let Some(service) = services.find(|service| service.name() == text(spec, "/Name"))
            && let Some((slot, replica)) = slots(service, spec).last()
        {
            settle(swarm, service, slot, replica).await?;
        }
    }
    Ok(())
}

/// The slots that `spec` asks for, each with the replica that it continues.
fn slots<'a>(service: &'a Service, spec: &Value) -> impl Iterator<Item = (u64, &'a Replica)> {
    let replicas = service.replicas.iter();
    (1..=number(spec, REPLICAS)).zip(replicas.filter(|replica| !replica.is_finished))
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
    let change = |spec: &mut Value| set(spec, REPLICAS, count);
    swarm.update(&path(service), change).await
}

fn path(service: &Service) -> String {
    format!("/services/{}", encode(service.name()))
}

async fn data_nodes(swarm: &Swarm, service: &Service) -> Result<Vec<Node>, ApiError> {
    let mut nodes = swarm.nodes().await?;
    nodes.retain(|node| {
        let is_active = text(&node.spec, "/Availability") == "active"
            || at(&node.spec, "/Labels").get(PAUSED_LABEL).is_some();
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
        let change = |spec: &mut Value| {
            let labels = object_mut(spec, "/Labels");
            labels.insert(data_label(service), "true".into());
            if host.is_empty() || node.host == host {
                labels.remove(PAUSED_LABEL);
                set(spec, "/Availability", "active");
            } else {
                labels.insert(PAUSED_LABEL.to_owned(), "true".into());
                set(spec, "/Availability", "pause");
            }
        };
        swarm.update(&format!("/nodes/{}", node.id), change).await?;
    }
    Ok(())
}

async fn has_node(swarm: &Swarm, service: &Service, slot: u64) -> Result<bool, ApiError> {
    let tasks = tasks_in(swarm, service, slot).await?;
    Ok(tasks.iter().any(|task| !text(task, "/NodeID").is_empty()))
}

/// A host rejects tasks while it still tears down an earlier network in their subnet. The other hosts have to
/// stay paused until then, or they could get the replacement.
async fn wait_until_accepted(swarm: &Swarm, service: &Service, slot: u64) -> Result<(), ApiError> {
    let is_accepted = |task: &Value| {
        let state = text(task, "/Status/State");
        matches!(state, "starting" | "running" | "complete" | "failed")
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

async fn tasks_in(swarm: &Swarm, service: &Service, slot: u64) -> Result<Vec<Value>, ApiError> {
    let mut tasks = swarm.list("/tasks", &[("service", service.name())]).await?;
    tasks.retain(|task| number(task, "/Slot") == slot);
    Ok(tasks)
}

/// These labels let a later import tell its predecessor's work from the user's.
pub(super) const PAUSED_LABEL: &str = "migrated.paused";
const UNFINISHED_LABEL: &str = "migrated.unfinished";
