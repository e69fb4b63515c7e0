//! Removes attachments: on request, and when their devices are gone. Neither needs a leader.

use std::{sync::Arc, time::Duration};

use swarm_io::blocking;
use swarm_state::{Assignment, RequestErrorKind};
use tokio::time::{sleep, timeout};

use super::{
    AttachOptions,
    entry::{Entry, EntryState},
    owner::Attachments,
    table::Table,
};

/// See [`Node::detach`](crate::Node::detach).
pub(crate) async fn detach(attachments: Arc<Attachments>, owner: String, network: String) {
    let _lock = attachments.lock_owner(&owner).await;
    let Some(entry) = attachments.table().find(&owner, &network) else {
        return;
    };

    disconnect(&attachments, &entry).await;
    tracing::info!(attachment = entry.options.name, network, "detached");

    // The caller may remove the network next, which fails as long as the managers consider the grant active.
    wait_for_managers(&attachments, CONFIRMATION_TIMEOUT, |assignment| {
        assignment
            .attachment(entry.id)
            .is_none_or(|grant| !grant.is_active())
    })
    .await;
}

/// Detaches everything when the node leaves the swarm, and asks the managers to release all of its addresses,
/// including reserved ones. The namespaces themselves are left alone.
pub(crate) async fn detach_all(attachments: &Attachments) {
    attachments.apply(Table::leave);

    let entries = attachments.table().select(|_, _| true);
    for entry in &entries {
        disconnect(attachments, entry).await;
    }

    let assignment = attachments.cluster.assignment();
    if !entries.is_empty() || assignment.is_some_and(|assignment| !has_no_grants(&assignment)) {
        wait_for_managers(attachments, RELEASE_TIMEOUT, has_no_grants).await;
    }
}

fn has_no_grants(assignment: &Assignment) -> bool {
    assignment.own_attachments().next().is_none()
}

/// Syncs the kernel, then waits up to `limit` for the assignment to confirm a removal.
async fn wait_for_managers(
    attachments: &Attachments,
    limit: Duration,
    is_confirmed: impl Fn(&Assignment) -> bool,
) {
    sync(attachments).await;

    if attachments.leader.has_session() {
        let mut assignments = attachments.cluster.assignment.subscribe();
        let confirmed =
            assignments.wait_until(|assignment| assignment.as_deref().is_none_or(&is_confirmed));
        let _ = timeout(limit, confirmed).await;
    }
}

/// Waits for a data plane pass. Skipped before the first assignment, when there is nothing to remove and the
/// call would hang.
pub(super) async fn sync(attachments: &Attachments) {
    if attachments.cluster.assignment().is_some() {
        let _ = timeout(SYNC_TIMEOUT, attachments.network.data_plane.sync()).await;
    }
}

/// Removes the attachment from this node. The kernel and the managers follow shortly.
pub(super) async fn disconnect(attachments: &Attachments, entry: &Entry) {
    // Delete the record first. After a crash, the next daemon would otherwise adopt the attachment again.
    let id = entry.id;
    if !attachments.network.is_enabled() {
        attachments
            .records
            .abandon(move |status| status.id == id)
            .await;
    }
    attachments.records.remove(id).await;

    attachments.apply(|table| table.begin_removal(entry));
    attachments.network.detach(id).await;

    // The next workload on this grant will reuse the id, so the gossip record must be withdrawn before the
    // grant becomes idle.
    let withdrawn = attachments.wait_until(entry, |state| !state.is_supervised);
    let _ = timeout(SYNC_TIMEOUT, withdrawn).await;
    attachments.apply(|table| table.remove(entry));
}

/// Removes the attachments whose devices are gone, and that have something that a new one asks for.
pub(super) async fn sweep_before(attachments: &Attachments, new: &AttachOptions) {
    sweep(attachments, |state| state.overlaps(new)).await;
}

/// Removes those of the connected attachments that are candidates and whose devices are gone. Each candidate takes
/// a system call.
async fn sweep(attachments: &Attachments, is_candidate: impl Fn(&EntryState) -> bool) {
    // A host that shuts down may unmount a namespace while the workload in it is still finishing requests.
    let mut candidates = attachments
        .table()
        .select(|_, state| state.is_connected() && !state.is_evacuated && is_candidate(state));
    let gone = blocking(move || {
        candidates.retain(|entry| entry.device.is_gone());
        candidates
    })
    .await;

    let mut has_removed = false;
    for entry in gone {
        let _lock = attachments.lock_owner(entry.options.owner_or_name()).await;

        // The owner may have detached it while we waited for the lock.
        if !attachments.state(&entry).is_removed {
            let attachment = &entry.options.name;
            tracing::info!(attachment, "removing an attachment whose device is gone");
            disconnect(attachments, &entry).await;
            has_removed = true;
        }
    }

    if has_removed {
        sync(attachments).await;
    }
}

/// Removes the attachments that the managers have released, and whose addresses or names now belong to other
/// workloads. They would otherwise keep asking, and take an address back while its new owner restarts.
async fn remove_displaced(attachments: &Attachments) {
    let displaced = attachments
        .table()
        .select(|entry, _| is_displaced(attachments, entry));
    for entry in displaced {
        let _lock = attachments.lock_owner(entry.options.owner_or_name()).await;
        if is_displaced(attachments, &entry) {
            let attachment = &entry.options.name;
            tracing::warn!(
                attachment,
                "removing an attachment that another workload has replaced"
            );
            disconnect(attachments, &entry).await;
        }
    }
}

fn is_displaced(attachments: &Attachments, entry: &Entry) -> bool {
    let assignment = attachments.cluster.assignment();
    let state = attachments.state(entry);

    state.is_connected()
        && !state.is_removed
        && state
            .refusal
            .as_ref()
            .is_some_and(|refusal| refusal.kind == RequestErrorKind::AlreadyExists)
        && assignment.is_some_and(|assignment| assignment.attachment(entry.id).is_none())
}

pub(super) async fn sweep_regularly(attachments: Arc<Attachments>) {
    let mut tables = attachments.subscribe();
    loop {
        tables.wait_until(|table| !table.is_empty()).await;
        sleep(SWEEP_INTERVAL).await;
        sweep(&attachments, |_| true).await;
        remove_displaced(&attachments).await;
    }
}

/// After a restart the data plane waits for gossip, which never starts if another process holds its port.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Short, because a healthy leader confirms within milliseconds.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than `CONFIRMATION_TIMEOUT`, because a release is first written to this node's disk.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
