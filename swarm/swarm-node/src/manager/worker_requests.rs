//! Handles the requests that a worker sends over its session. A worker may only change its own attachments
//! and its outbox in the store, and restart its own tasks. What it can look up is limited too: attachable
//! networks and services, and findings.

use swarm_state::{
    AttachRequest, NetworkId, NodeId, Operation, ReplyValue, RequestError, RequestErrorKind, State,
    TaskId, object::AttachmentReport, reconcile,
};

use super::{raft_member::ManagerCore, store_feed::StoreFeed};
use crate::{
    clock,
    kind::kind_of,
    model::{AttachableObjects, Network, Service},
    rpc::session::{MAX_IMAGES_PER_REQUEST, MAX_TASKS_PER_REQUEST, Request, Response},
};

pub(super) async fn answer(
    manager: &ManagerCore,
    node: NodeId,
    feed: &StoreFeed,
    request: Request,
) -> Result<Response, RequestError> {
    tracing::debug!(request = kind_of(&request), "answering a request");

    // These cost us far more than the worker, which could repeat them without a pause.
    if matches!(request, Request::Catalog) {
        let objects = manager.read(catalog_sources);
        manager.throttle.pace_catalog(node, objects).await;
    } else if matches!(request, Request::Diagnose) {
        manager.throttle.pace_diagnosis(node).await;
    }

    // The state may be stale if we have only just been elected or have lost the quorum.
    if needs_latest_state(&request) {
        manager.read_barrier().await?;
    }

    match request {
        Request::FindNetwork(name) => manager.read(|state| {
            let network = state.attachable_network(&name)?;
            Ok(Response::Network(Network::new(network)))
        }),
        Request::FindService(name) => manager.read(|state| {
            let service = state.attachable_service(&name)?;
            Ok(Response::Service(Box::new(Service::new(state, service))))
        }),
        Request::Catalog => Ok(Response::Catalog(manager.read(AttachableObjects::new))),
        Request::Time => manager.read(|state| {
            let leader = state.node(manager.node).map(|node| node.display_name());
            Ok(Response::Time {
                time: clock::now(),
                leader: leader.unwrap_or_default().to_owned(),
            })
        }),
        Request::FindObsoleteImages(mut images) => {
            images.truncate(MAX_IMAGES_PER_REQUEST);
            manager.read(|state| images.retain(|image| !state.needs_image(image)));
            Ok(Response::Images(images))
        }
        Request::FindDeletedTasks(mut tasks) => {
            tasks.truncate(MAX_TASKS_PER_REQUEST);
            manager.read(|state| tasks.retain(|task| state.task(*task).is_none()));
            Ok(Response::Tasks(tasks))
        }
        Request::SyncStore => {
            let revision = manager.sync_store().await?;
            feed.flush();
            Ok(Response::Revision(revision))
        }
        Request::WriteStore { sequence, batch } => manager
            .write_store_for(node, sequence, batch)
            .await
            .map(Response::Revision),
        Request::StartAgain(task) => start_again(manager, node, task).await,
        Request::Diagnose => Ok(Response::Diagnosis(manager.diagnose().await?)),
        Request::Reserve { dormant, spares } => reserve(manager, node, dormant, spares).await,
        Request::ReportAttachments(reports) => report_attachments(manager, node, reports).await,
        Request::UpdateAttachments { detach, attach } => {
            update_attachments(manager, node, detach, attach).await
        }
    }
}

/// The number of objects from which the catalog is built.
fn catalog_sources(state: &State) -> usize {
    let workloads = state.tasks().len() + state.attachments().len();
    workloads + state.services().len() + state.networks().len()
}

/// Lookups are returned straight to a caller, so they must be current. Other requests either go through the
/// log or are repeated by the worker, so stale state only delays them.
fn needs_latest_state(request: &Request) -> bool {
    matches!(
        request,
        Request::FindNetwork(_) | Request::FindService(_) | Request::Catalog
    )
}

async fn update_attachments(
    manager: &ManagerCore,
    node: NodeId,
    detach: Vec<TaskId>,
    attach: Vec<AttachRequest>,
) -> Result<Response, RequestError> {
    // `State::apply` does not limit the number of changes in one log entry.
    if detach.len().max(attach.len()) > AttachRequest::MAX_PER_OPERATION {
        let text = "too many attachments in one request";
        return Err(RequestError::new(RequestErrorKind::InvalidArgument, text));
    }

    // `State::apply` would reject these too, but only after they had been written to the log.
    for request in &attach {
        request.check()?;
    }

    let update = Operation::UpdateAttachments {
        node,
        detach,
        attach,
    };
    let ReplyValue::Refused(refused) = manager.propose_for(node, update).await?.value else {
        return Ok(Response::Refused(Vec::new()));
    };
    Ok(Response::Refused(refused))
}

async fn reserve(
    manager: &ManagerCore,
    node: NodeId,
    mut dormant: Vec<TaskId>,
    mut spares: Vec<(TaskId, NetworkId)>,
) -> Result<Response, RequestError> {
    // Nodes keep asking for spares in a network that is nearly full, which must not fill the log.
    dormant.truncate(AttachRequest::MAX_PER_OPERATION);
    spares.truncate(AttachRequest::MAX_PER_OPERATION);
    manager.read(|state| spares.retain(|(_, network)| state.has_room_for_spare(node, *network)));

    if !dormant.is_empty() || !spares.is_empty() {
        let reserve = Operation::Reserve {
            node,
            dormant,
            spares,
        };
        manager.propose_for(node, reserve).await?;
    }
    Ok(Response::Refused(Vec::new()))
}

async fn report_attachments(
    manager: &ManagerCore,
    node: NodeId,
    mut reports: Vec<(TaskId, AttachmentReport)>,
) -> Result<Response, RequestError> {
    reports.truncate(AttachRequest::MAX_PER_OPERATION);
    for (_, report) in &mut reports {
        report
            .host_ports
            .truncate(AttachmentReport::MAX_PORT_RANGES);
    }

    // Drop reports that change nothing, since a node repeats them until they show up in its assignment.
    manager.read(|state| {
        reports.retain(|(id, report)| {
            let attachment = state.attachments().get(id);
            attachment.is_some_and(|attachment| {
                attachment.node_id == node && attachment.report != *report
            })
        });
    });

    if !reports.is_empty() {
        let report = Operation::ReportAttachments { node, reports };
        manager.propose_for(node, report).await?;
    }
    Ok(Response::Refused(Vec::new()))
}

async fn start_again(
    manager: &ManagerCore,
    node: NodeId,
    ended: TaskId,
) -> Result<Response, RequestError> {
    let new = TaskId::from_random(clock::random());
    let steps = manager.read(|state| reconcile::start_again(state, node, ended, new))?;
    if steps.is_empty() {
        return Ok(Response::Tasks(Vec::new()));
    }

    // The plan is skipped without an error if one of the reconciler's plans is applied first, so check that the new
    // task exists.
    manager.propose_for(node, Operation::Plan { steps }).await?;
    if manager.read(|state| state.task(new).is_none()) {
        let text = format!("cannot start task {ended} again: the swarm is busy; try again");
        return Err(RequestError::new(RequestErrorKind::Unavailable, text));
    }
    Ok(Response::Tasks(vec![new]))
}
