//! The attachments of this node.
//!
//! ```text
//!   attach, detach ──▶ table ──▶ leader_sync ──▶ leader ──▶ assignment ──▶ addresses
//!                        │ ▲                                                  │
//!                        ▼ └── sweep: the device is gone                      ▼
//!                      records (files)          supervisor: gossip ◀── data plane
//! ```
//!
//! The table decides which attachments exist. The leader is asked for whatever the assignment lacks
//! or has in excess, so a lost message, a crash and a detach without a leader need no special case.

mod attach;
mod detach;
mod device;
mod leader_sync;
mod readiness;
mod records;
mod reserve;
mod status;
mod supervisor;
mod table;

use std::sync::Arc;

use self::table::Entry;
pub(crate) use self::{
    attach::{LEADER_TIMEOUT, attach},
    detach::{detach, detach_all},
    readiness::{check, drain, set_ready},
    records::Records,
    status::statuses,
    table::Attachments,
};
use super::{network::NodeNetwork, shared::Worker};

/// Takes over the attachments of an earlier daemon whose devices still exist. Must be called before
/// the first pass of the data plane, which would otherwise remove their interfaces.
pub(super) fn adopt(worker: &Arc<Worker>) {
    for entry in connect_recorded(&worker.attachments.records, &worker.network) {
        worker.attachments.insert(Arc::clone(&entry));
        worker.spawn(supervisor::run(Arc::clone(worker), entry, true));
    }
}

/// Describes those attachments to the data plane, and returns them.
pub(super) fn connect_recorded(records: &Records, network: &NodeNetwork) -> Vec<Arc<Entry>> {
    let mut entries = Vec::new();
    for record in records.load() {
        let id = record.status.id;
        let name = record.status.options.name.clone();

        let Some(device) = record.open_device() else {
            tracing::info!(
                attachment = name,
                "removing an attachment whose device is gone"
            );
            records.remove(id);
            continue;
        };

        let entry = Arc::new(Entry::adopted(record.status, device));
        if let Err(error) = network.attach(id, entry.workload()) {
            tracing::warn!(attachment = name, %error, "cannot connect an adopted attachment");
        }
        entries.push(entry);
    }
    entries
}

/// Keeps the table, the devices and the managers consistent, until the worker stops.
pub(super) async fn run(worker: Arc<Worker>) {
    tokio::join!(leader_sync::run(&worker), detach::sweep_regularly(&worker));
}
