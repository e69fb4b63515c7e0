//! The attachments of this node: the I/O for an [`AttachmentSupervisor`], which makes all decisions.
//!
//! ```text
//!   calls, sweep ──wishes──▶ supervisor ──outputs──▶ driver ──▶ records, data plane, leader, endpoints
//!         ▲                   │      ▲                               │
//!         └─────answers───────┘      └────results, assignments───────┘
//! ```
//!
//! | task | what is left if it is cancelled |
//! |---|---|
//! | a call | its wish, which still takes effect |
//! | the driver, and one for each step or request | the records, from which the next worker continues |
//! | one for each attachment's endpoints | its gossip record, which the next worker renews or withdraws |
//! | the sweep, the search for bridge DNS servers, the check of CNI configurations, and the restoring of exposed networks | nothing |
//!
//! All but the calls are cancelled only when the worker stops.

mod admission;
mod bridge_dns;
mod calls;
mod cni_configurations;
mod conversion;
mod describe;
mod device;
mod driver;
mod endpoints;
mod entry;
pub(crate) mod exposed;
mod options;
mod owner;
mod records;
mod slot;
mod sockets;
mod status;
mod steps;
mod sweep;
mod turns;

use std::sync::Arc;

use swarm_io::TaskGroup;
use swarm_state::{Assignment, worker::attachments::AttachmentSupervisor};

#[cfg(feature = "unstable")]
pub use self::slot::is_attachment_dns_addr;
pub(crate) use self::{
    calls::{attach, check, detach, detach_all, set_ready, wait_until_drained},
    describe::statuses,
    owner::Attachments,
    records::Records,
};
#[cfg(feature = "unstable")]
pub(crate) use self::{
    calls::{attach_gateway, drain_all},
    describe::statuses_of,
};
pub(super) use self::{entry::Supervisor, records::AdoptError};
pub use self::{
    options::{AttachOptions, Device},
    status::AttachmentStatus,
};
use super::network::{ConnectError, NodeNetwork};
use crate::clock;

/// Finds the previous daemon's attachments whose devices still exist. `saved` is its last assignment, if available.
pub(super) async fn find(
    records: &Records,
    saved: Option<Arc<Assignment>>,
) -> Result<Supervisor, AdoptError> {
    let grants = records.load_grants(saved.as_deref()).await;
    let adopted = records.adopt(saved).await?;
    Ok(AttachmentSupervisor::new(clock::instant(), grants, adopted))
}

/// Describes adopted attachments to the data plane. Must be called before its first pass, which would
/// otherwise remove their interfaces.
pub(super) async fn connect(
    adopted: &Supervisor,
    network: &Arc<NodeNetwork>,
) -> Result<(), ConnectError> {
    let adopted: Vec<_> = adopted.attached().cloned().collect();
    bridge_dns::restore(&adopted).await;
    for attached in adopted {
        network
            .adopt(attached.id(), attached.settings.workload())
            .await?;
    }
    Ok(())
}

/// Takes over the adopted attachments, and starts the tasks.
pub(super) fn spawn(group: &TaskGroup, attachments: &Arc<Attachments>, adopted: Supervisor) {
    attachments.tell(|supervisor, _| *supervisor = adopted);

    let shared = || Arc::clone(attachments);
    group.spawn_loop("attachments", driver::run(shared(), group.spawner()));
    group.spawn("exposed networks", exposed::restore(shared()));
    group.spawn_loop("bridge DNS", bridge_dns::run(shared()));
    group.spawn_loop("CNI configurations", cni_configurations::run(shared()));
    group.spawn_loop("attachment sweep", sweep::run(shared()));
}
