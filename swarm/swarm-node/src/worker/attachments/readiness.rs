//! Readiness, draining and checks for attachments.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use swarm_io::blocking;
use swarm_state::{RequestError, RequestErrorKind, TaskId};
use tokio::time::{timeout, timeout_at};

use super::{AttachmentStatus, entry::Entry, owner::Attachments};
use crate::{errors::host_problem, worker::network::confirmations::PhaseChange};

/// See [`Attachment::set_ready`](crate::Attachment::set_ready).
pub(crate) async fn set_ready(
    attachments: Arc<Attachments>,
    attachment: AttachmentStatus,
    is_ready: bool,
) -> Result<(), RequestError> {
    let _lock = attachments.lock_owner(&attachment.owner).await;
    let entry = find(&attachments, &attachment).await?;

    if let Some(mut status) = attachments.status(&entry)
        && status.is_ready != is_ready
    {
        status.is_ready = is_ready;
        attachments.set_status(&entry, status).await?;
    }

    // Ignore a timeout. The change is saved, so a node that is still starting up will apply it later.
    let _ = timeout(
        TABLES_TIMEOUT,
        wait_for_tables(&attachments, entry.id, is_ready),
    )
    .await;
    Ok(())
}

/// The second half of [`Attachment::drain`](crate::Attachment::drain), after the attachment was set
/// not ready.
pub(crate) async fn wait_until_drained(
    attachments: Arc<Attachments>,
    attachment: AttachmentStatus,
    deadline: Instant,
) -> Result<(), RequestError> {
    let found = attachments
        .table()
        .find(&attachment.owner, &attachment.network);
    let Some(entry) = found else {
        return Ok(());
    };

    let name = &attachment.options.name;
    let ended = attachments.wait_until(&entry, |state| {
        state.is_drained || state.is_removed || state.is_ready()
    });
    match timeout_at(deadline.into(), ended).await {
        Ok(state) if state.is_ready() && !state.is_removed => {
            let text = format!("{name} was set ready again while it was draining");
            Err(RequestError::new(
                RequestErrorKind::FailedPrecondition,
                text,
            ))
        }
        Ok(_) => Ok(()),
        Err(_) => {
            let hosts = unconfirmed_hosts(&attachments, entry.id);
            let text = format!(
                "{name} is no longer ready, but {hosts} may still send it new connections; try again"
            );
            Err(RequestError::new(RequestErrorKind::Unavailable, text))
        }
    }
}

/// Takes all attachments out of the load balancers, and waits until the other hosts have confirmed that.
#[cfg(feature = "unstable")]
pub(crate) async fn drain_all(attachments: &Attachments) {
    for entry in attachments.apply(super::table::Table::evacuate) {
        attachments
            .wait_until(&entry, |state| {
                state.is_drained || state.is_removed || !state.is_connected()
            })
            .await;
    }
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

/// See [`Attachment::check`](crate::Attachment::check).
pub(crate) async fn check(
    attachments: Arc<Attachments>,
    attachment: AttachmentStatus,
) -> Result<(), RequestError> {
    let entry = find(&attachments, &attachment).await?;
    let name = &entry.options.name;

    let assignment = attachments.cluster.assignment();
    if assignment.is_none_or(|assignment| assignment.attachment(entry.id).is_none()) {
        let refusal = attachments.state(&entry).refusal.clone();
        return Err(refusal.unwrap_or_else(|| {
            let text = format!("the managers have not confirmed {name} yet; try again");
            RequestError::new(RequestErrorKind::Unavailable, text)
        }));
    }

    let report = attachments.network.data_plane.sync().await;
    match report.workload_failure(entry.id.as_str()) {
        Some(failure) => {
            let text = format!("the network of {name} is incomplete: {}", failure.reason);
            Err(host_problem(text).with_source(failure.clone()))
        }
        None => Ok(()),
    }
}

/// Waits until this node's DNS answers reflect `is_ready`.
pub(super) async fn wait_for_tables(attachments: &Attachments, id: TaskId, is_ready: bool) {
    let mut tables = attachments.network.changes();
    tables
        .wait_until(|()| attachments.network.is_discoverable(id) == is_ready)
        .await;
}

async fn find(
    attachments: &Attachments,
    attachment: &AttachmentStatus,
) -> Result<Arc<Entry>, RequestError> {
    let found = attachments
        .table()
        .find(&attachment.owner, &attachment.network);

    let existing = blocking(move || found.filter(|entry| !entry.device.is_gone())).await;
    existing.ok_or_else(|| {
        let AttachmentStatus { owner, network, .. } = attachment;
        let text = format!("{owner} is no longer attached to network {network}");
        RequestError::new(RequestErrorKind::NotFound, text)
    })
}

const TABLES_TIMEOUT: Duration = Duration::from_secs(1);
