//! The attachments of this node.
//!
//! ```text
//!   attach, detach ──▶ table ──▶ leader_sync ──▶ leader ──▶ assignment ──▶ addresses
//!                        │ ▲                                                  │
//!                        ▼ └── sweep: the device is gone                      ▼
//!                      records (files)          supervisor: gossip ◀── data plane
//! ```
//!
//! The local table is the source of truth for which attachments exist. The node keeps asking the leader to
//! make the assignment match it, so lost messages, crashes and detaching without a leader need no special
//! handling.
//!
//! An attachment's entry in the assignment is its *grant*. So that workloads can start without a leader, the
//! node holds on to the grants of stopped workloads (*dormant* grants) and a few *spares*.
//! [`Grants`](swarm_state::worker::Grants) decides which to keep and use.

mod attach;
mod bridge_dns;
mod describe;
mod detach;
mod device;
pub(crate) mod exposed;
#[cfg(feature = "unstable")]
mod gateway_only;
mod leader_sync;
mod options;
mod order;
mod readiness;
mod records;
mod reports;
mod reserve;
mod sockets;
mod status;
mod supervisor;
mod table;

use std::sync::Arc;

use swarm_io::TaskGroup;
use swarm_state::Assignment;

#[cfg(feature = "unstable")]
pub(crate) use self::readiness::drain_all;
pub(crate) use self::{
    attach::{LEADER_TIMEOUT, attach},
    describe::statuses,
    detach::{detach, detach_all},
    order::CallOrder,
    readiness::{check, set_ready, wait_until_drained},
    records::Records,
    table::Attachments,
};
#[cfg(feature = "unstable")]
pub(crate) use self::{describe::statuses_of, gateway_only::attach_gateway};
pub use self::{
    options::{AttachOptions, Device},
    status::AttachmentStatus,
};
pub(super) use self::{records::AdoptError, table::Entry};
use super::network::{ConnectError, NodeNetwork};

/// Finds the previous daemon's attachments whose devices still exist. `saved` is its last assignment, if available.
pub(super) async fn find(
    records: &Records,
    saved: Option<Arc<Assignment>>,
) -> Result<Vec<Arc<Entry>>, AdoptError> {
    Ok(records
        .adopt(saved)
        .await?
        .into_iter()
        .map(|(status, device)| Arc::new(Entry::adopted(status, device)))
        .collect())
}

/// Describes adopted attachments to the data plane. Must be called before its first pass, which would
/// otherwise remove their interfaces.
pub(super) async fn connect(
    adopted: &[Arc<Entry>],
    network: &Arc<NodeNetwork>,
) -> Result<(), ConnectError> {
    bridge_dns::restore(adopted).await;
    for entry in adopted {
        network.adopt(entry.id, entry.workload()).await?;
    }
    Ok(())
}

/// Starts the tasks that keep the table, the devices and the managers consistent.
pub(super) async fn spawn(
    group: &TaskGroup,
    attachments: &Arc<Attachments>,
    adopted: Vec<Arc<Entry>>,
) {
    let saved = attachments.cluster.assignment();
    let grants = attachments.records.load_grants(saved.as_deref()).await;
    *attachments.grants() = grants;

    // Fill the table before starting `leader_sync`, which gives up any attachment that is missing from it.
    for entry in adopted {
        attachments.insert(Arc::clone(&entry));
        if entry.options.has_network() {
            supervisor::spawn(attachments, entry, true);
        }
    }

    group.spawn(
        "exposed networks",
        exposed::restore(Arc::clone(attachments)),
    );
    group.spawn_loop("bridge DNS", bridge_dns::run(Arc::clone(attachments)));
    group.spawn_loop("attachment sync", leader_sync::run(Arc::clone(attachments)));
    group.spawn_loop("attachment reports", reports::run(Arc::clone(attachments)));
    group.spawn_loop(
        "attachment sweep",
        detach::sweep_regularly(Arc::clone(attachments)),
    );
}
