//! Removes attachments: on request, and when their devices are gone. Neither needs a leader.

use std::{sync::Arc, time::Duration};

use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::table::Entry;
use crate::worker::shared::Worker;

/// See [`Node::detach`](crate::Node::detach).
pub(crate) async fn detach(worker: Arc<Worker>, owner: String, network: String) {
    let _lock = worker.attachments.lock_owner(&owner).await;
    let Some(entry) = worker.attachments.find(&owner, &network) else {
        return;
    };

    disconnect(&worker, &entry).await;
    tracing::info!(attachment = entry.options.name, network, "detached");
    wait_until_removed(&worker, &[entry]).await;
}

/// For a node that leaves the swarm. Its namespaces live on, and the managers should free their
/// addresses.
pub(crate) async fn detach_all(worker: &Worker) {
    let entries = worker.attachments.all();
    for entry in &entries {
        disconnect(worker, entry).await;
    }

    if !entries.is_empty() {
        wait_until_removed(worker, &entries).await;
    }
}

/// Waits for the kernel, and briefly for the managers: the caller may remove the network next.
async fn wait_until_removed(worker: &Worker, entries: &[Arc<Entry>]) {
    sync(worker).await;

    if worker.leader.has_session() {
        let mut assignments = worker.cluster.assignment.subscribe();
        let confirmed = assignments.wait_for(|assignment| {
            let mut known = assignment.iter().flat_map(|it| it.own_attachments());
            known.all(|it| entries.iter().all(|entry| entry.id != it.id))
        });
        let _ = timeout(CONFIRMATION_TIMEOUT, confirmed).await;
    }
}

/// A data plane that has never got an assignment has nothing to remove, and does not answer.
pub(super) async fn sync(worker: &Worker) {
    if worker.cluster.assignment().is_some() {
        let _ = timeout(SYNC_TIMEOUT, worker.network.data_plane.sync()).await;
    }
}

/// Removes the attachment from this node. The kernel and the managers follow shortly.
pub(super) async fn disconnect(worker: &Worker, entry: &Entry) {
    // The record goes first: a daemon that adopted it later would ask the managers for it again.
    let records = worker.attachments.records.clone();
    let id = entry.id;
    let is_enabled = worker.network.is_enabled();
    let _ = spawn_blocking(move || {
        if is_enabled {
            records.remove(id);
        } else {
            records.abandon(|status| status.id == id);
        }
    })
    .await;

    entry.state.send_modify(|state| state.is_removed = true);
    worker.network.detach(id);
    worker.attachments.entries.send_modify(|entries| {
        entries.remove(&id);
    });
}

/// Removes the attachments whose devices are gone.
pub(super) async fn sweep(worker: &Worker) {
    let mut has_removed = false;
    for entry in worker.attachments.all() {
        if !entry.device.is_gone() || entry.status().is_none() {
            continue;
        }

        let _lock = worker
            .attachments
            .lock_owner(entry.options.owner_or_name())
            .await;
        if !entry.state.borrow().is_removed {
            let attachment = &entry.options.name;
            tracing::info!(attachment, "removing an attachment whose device is gone");
            disconnect(worker, &entry).await;
            has_removed = true;
        }
    }

    if has_removed {
        sync(worker).await;
    }
}

pub(super) async fn sweep_regularly(worker: &Worker) {
    let mut entries = worker.attachments.entries.subscribe();
    while entries.wait_for(|it| !it.is_empty()).await.is_ok() {
        sleep(SWEEP_INTERVAL).await;
        sweep(worker).await;
    }
}

/// A restarted data plane answers when the gossip runs, which another program can prevent.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A leader that works confirms within milliseconds.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);
