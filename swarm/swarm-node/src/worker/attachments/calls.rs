//! The calls for attachments. Each checks its input, records a wish and awaits the supervisor's answer.

use std::{sync::Arc, time::Instant};

use swarm_io::blocking;
use swarm_state::{
    RequestError, RequestErrorKind, TaskId,
    worker::attachments::{
        Wish,
        deadlines::{DATA_PLANE_TIMEOUT, LEAVE_TIMEOUT},
        not_attached,
    },
};
use tokio::time::{timeout, timeout_at};

use super::{
    AttachOptions, AttachmentStatus, describe,
    device::OpenDevice,
    entry::{Attached, Settings},
    owner::Attachments,
    sweep,
};
use crate::{
    clock,
    errors::{cause, host_problem, unavailable},
    worker::network::confirmations::PhaseChange,
};

/// See [`Node::attach`](crate::Node::attach).
pub(crate) async fn attach(
    attachments: Arc<Attachments>,
    options: AttachOptions,
) -> Result<AttachmentStatus, RequestError> {
    options.to_request(unused_id()).check()?;
    attach_checked(&attachments, options).await
}

/// Adds or updates the owner's attachment without a network, which only has the gateway interface, DNS and host
/// ports. The managers and the other nodes never hear of it.
#[cfg(feature = "unstable")]
pub(crate) async fn attach_gateway(
    attachments: Arc<Attachments>,
    mut options: AttachOptions,
) -> Result<AttachmentStatus, RequestError> {
    options.network.clear();
    attach_checked(&attachments, options).await
}

async fn attach_checked(
    attachments: &Attachments,
    options: AttachOptions,
) -> Result<AttachmentStatus, RequestError> {
    options.check_locally()?;
    let _priority = attachments.turns.give_way();
    let request = Box::new(options.to_request(unused_id()));
    let is_ready = options.is_ready_at_first() || !options.has_network();
    let settings = blocking(move || {
        let device = OpenDevice::open(&options)?;
        Ok::<_, RequestError>(Settings::new(options, device))
    })
    .await?;

    // Runtimes often start a container's replacement without detaching the old one, so free its addresses and
    // ports first.
    sweep::remove_predecessors(attachments, &settings.options).await;

    let owner = request.owner.clone();
    let network = request.network.clone();
    let wish = Wish::Attach {
        request,
        settings,
        is_ready,
    };
    let attached = attachments.wish(&owner, wish).await?;
    let attached = attached.ok_or_else(|| not_attached(&owner, &network))?;
    Ok(describe::status(attachments, &attached))
}

/// See [`Node::detach`](crate::Node::detach).
pub(crate) async fn detach(
    attachments: Arc<Attachments>,
    owner: String,
    network: String,
) -> Result<(), RequestError> {
    attachments.wish(&owner, Wish::Detach(network)).await?;
    Ok(())
}

/// Detaches everything when the node leaves the swarm, and asks the managers to release all of its addresses,
/// including reserved ones. The namespaces themselves are left alone.
pub(crate) async fn detach_all(attachments: &Attachments) {
    // The worker may have failed, and then nobody answers. Whatever is left goes with the node's networks and files.
    let left = attachments.ask("", |supervisor, now| supervisor.leave(now));
    let _ = timeout(LEAVE_TIMEOUT, left).await;
}

/// See [`Attachment::set_ready`](crate::Attachment::set_ready).
pub(crate) async fn set_ready(
    attachments: Arc<Attachments>,
    attachment: AttachmentStatus,
    is_ready: bool,
) -> Result<(), RequestError> {
    find_existing(&attachments, &attachment).await?;
    let wish = Wish::SetReady(attachment.network, is_ready);
    attachments.wish(&attachment.owner, wish).await?;
    Ok(())
}

/// The second half of [`Attachment::drain`](crate::Attachment::drain), after the attachment was set
/// not ready.
pub(crate) async fn wait_until_drained(
    attachments: Arc<Attachments>,
    attachment: AttachmentStatus,
    deadline: Instant,
) -> Result<(), RequestError> {
    let found = attachments.find(&attachment.owner, &attachment.network);
    let Some((id, mut states)) =
        found.map(|attached| (attached.id(), attached.settings.entry.state.subscribe()))
    else {
        return Ok(());
    };

    let name = &attachment.options.name;
    let ended = states
        .try_wait_until(|state| state.is_drained || state.is_removed() || state.is_in_rotation());
    match timeout_at(deadline.into(), ended).await {
        Ok(Ok(state)) if state.is_in_rotation() && !state.is_removed() => {
            let text = format!("{name} was set ready again while it was draining");
            Err(RequestError::new(
                RequestErrorKind::FailedPrecondition,
                text,
            ))
        }
        Ok(_) => Ok(()),
        Err(_) => {
            let hosts = unconfirmed_hosts(&attachments, id);
            Err(unavailable(format!(
                "{name} is no longer ready, but {hosts} may still send it new connections; try again"
            )))
        }
    }
}

/// Takes all attachments out of the load balancers, and waits until the other hosts have confirmed that.
#[cfg(feature = "unstable")]
pub(crate) async fn drain_all(attachments: &Attachments) {
    // This includes those that are still being attached, which must not go into rotation either.
    let entries: Vec<_> = attachments.with(|supervisor, _| {
        let all = supervisor
            .versions()
            .filter(|attached| attached.settings.options.has_network());
        all.map(|attached| Arc::clone(&attached.settings.entry))
            .collect()
    });
    for entry in &entries {
        entry.change(|state| state.is_evacuated = true);
    }

    for entry in entries {
        entry
            .state
            .wait_until(|state| state.is_drained || state.is_removed())
            .await;
    }
}

/// See [`Attachment::check`](crate::Attachment::check).
pub(crate) async fn check(
    attachments: Arc<Attachments>,
    attachment: AttachmentStatus,
) -> Result<(), RequestError> {
    let id = find_existing(&attachments, &attachment).await?.id();
    let name = &attachment.options.name;

    let assignment = attachments.cluster.assignment();
    if assignment.is_none_or(|assignment| assignment.attachment(id).is_none()) {
        let refusal = attachments.with(|supervisor, _| supervisor.refusal(id).cloned());
        let text = format!("the managers have not confirmed {name} yet; try again");
        return Err(refusal.unwrap_or_else(|| unavailable(text)));
    }

    let Ok(report) = timeout(DATA_PLANE_TIMEOUT, attachments.network.data_plane.sync()).await
    else {
        let reason = attachments.with(|supervisor, _| supervisor.why_paused());
        return Err(reason.unwrap_or_else(|| unavailable("this host's kernel is busy; try again")));
    };
    match report.workload_failure(id.as_str()) {
        Some(failure) => {
            let reason = cause(&failure.reason, failure.io_error_kind);
            Err(host_problem(format!("the network of {name} is incomplete")).with_source(reason))
        }
        None => Ok(()),
    }
}

async fn find_existing(
    attachments: &Attachments,
    attachment: &AttachmentStatus,
) -> Result<Arc<Attached>, RequestError> {
    let AttachmentStatus { owner, network, .. } = attachment;
    let found = attachments.find(owner, network);

    let existing =
        blocking(move || found.filter(|attached| !attached.settings.device().is_gone())).await;
    existing.ok_or_else(|| not_attached(owner, network))
}

/// Names the hosts that have not confirmed that an attachment is draining.
fn unconfirmed_hosts(attachments: &Attachments, id: TaskId) -> String {
    let missing = attachments
        .network
        .confirmations
        .missing((id, PhaseChange::Draining));
    let assignment = attachments.cluster.assignment();

    let mut names = Vec::new();
    for node in assignment.iter().flat_map(|assignment| &assignment.nodes) {
        if missing.contains(&node.id) {
            let addr = node
                .addr
                .map_or(node.id.to_string(), |addr| addr.to_string());
            names.push(format!("{} ({addr})", node.hostname));
        }
    }

    // We timed out either before the peers were asked or just after they answered.
    if names.is_empty() {
        return "some hosts".to_owned();
    }
    names.join(", ")
}

fn unused_id() -> TaskId {
    TaskId::from_random(clock::random())
}
