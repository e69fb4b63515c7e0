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
//! handling. Every change is a transition of the [`Table`], and everyone else reads snapshots of it.
//!
//! An attachment's entry in the assignment is its *grant*. So that workloads can start without a leader, the
//! node holds on to the grants of stopped workloads (*dormant* grants) and a few *spares*.
//! [`Grants`](swarm_state::worker::Grants) decides which to keep and use.

mod attach;
mod bridge_dns;
mod describe;
mod detach;
mod device;
mod entry;
pub(crate) mod exposed;
#[cfg(feature = "unstable")]
mod gateway_only;
mod leader_sync;
mod options;
mod order;
mod owner;
mod readiness;
mod records;
mod reports;
mod reserve;
mod slot;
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
    attach::attach,
    describe::statuses,
    detach::{detach, detach_all},
    order::CallOrder,
    owner::Attachments,
    readiness::{check, set_ready, wait_until_drained},
    records::Records,
};
#[cfg(feature = "unstable")]
pub(crate) use self::{describe::statuses_of, gateway_only::attach_gateway};
pub use self::{
    options::{AttachOptions, Device},
    status::AttachmentStatus,
};
pub(super) use self::{records::AdoptError, table::Table};
use super::network::{ConnectError, NodeNetwork};

/// Finds the previous daemon's attachments whose devices still exist. `saved` is its last assignment, if available.
pub(super) async fn find(
    records: &Records,
    saved: Option<Arc<Assignment>>,
) -> Result<Table, AdoptError> {
    let mut table = Table::default();
    for (status, device) in records.adopt(saved).await? {
        table.adopt(status, device);
    }
    Ok(table)
}

/// Describes adopted attachments to the data plane. Must be called before its first pass, which would
/// otherwise remove their interfaces.
pub(super) async fn connect(
    adopted: &mut Table,
    network: &Arc<NodeNetwork>,
) -> Result<(), ConnectError> {
    bridge_dns::restore(adopted).await;
    for (entry, state) in adopted.iter() {
        network.adopt(entry.id, entry.workload(state)).await?;
    }
    Ok(())
}

/// Starts the tasks that keep the table, the devices and the managers consistent.
pub(super) async fn spawn(group: &TaskGroup, attachments: &Arc<Attachments>, mut adopted: Table) {
    let saved = attachments.cluster.assignment();
    let grants = attachments.records.load_grants(saved.as_deref()).await;
    adopted.set_grants(grants);

    // Fill the table before starting `leader_sync`, which gives up any attachment that is missing from it.
    attachments.apply(|table| *table = adopted);
    for (entry, _) in attachments.table().in_networks() {
        supervisor::spawn(attachments, Arc::clone(entry), true);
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
