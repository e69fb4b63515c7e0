//! Acknowledges released addresses. The managers reuse an address only after every node has stopped using it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use overlay_dataplane::State;
use swarm_state::{Assignment, object::Epoch};
use tokio::time::sleep;

use super::NodeNetwork;
use crate::worker::{cluster::ClusterWatch, reports::ReportSenders};

/// Updates the reported release sequence until the worker stops.
pub(in crate::worker) async fn run(
    cluster: ClusterWatch,
    network: Arc<NodeNetwork>,
    epoch: Epoch,
    reports: Arc<ReportSenders>,
) {
    let release_seq = &reports.release_seq;
    let mut assignments = cluster.assignment.subscribe();
    let mut endpoints = network.changes();
    let data_plane = &network.data_plane;

    loop {
        let assignment = assignments.latest();
        endpoints.mark_unchanged();

        // Release sequences of different epochs are unrelated, so an assignment saved under an earlier one
        // must not be acknowledged.
        let mut usage = Usage::InUse;
        if let Some(assignment) = assignment
            && assignment.epoch == epoch
            && let Some(pending) = assignment.release_seq
            && pending > release_seq.get()
        {
            usage = check(
                || data_plane.read(|state| uses_released(state, &assignment)),
                async { data_plane.sync().await.is_complete() },
            )
            .await;

            if usage == Usage::Unused {
                release_seq.set(pending);
            }
        }

        // An address that is still in use can only be freed by one of these changes, but a failed pass needs
        // a timer.
        tokio::select! {
            () = assignments.changed() => {}
            () = endpoints.changed() => {}
            () = sleep(RETRY_INTERVAL), if usage == Usage::Unknown => {}
        }
    }
}

/// Whether this node uses any released address.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Usage {
    Unused,
    /// An endpoint still has one.
    InUse,
    /// The data plane pass failed, so the kernel may still be using one.
    Unknown,
}

/// Checks that no released address is used, and that a later pass of the data plane succeeds.
async fn check(is_used: impl Fn() -> bool, pass: impl Future<Output = bool>) -> Usage {
    if is_used() {
        return Usage::InUse;
    }
    if !pass.await {
        return Usage::Unknown;
    }

    // Check again, because after a restart remote endpoints arrive while we wait for the pass.
    if is_used() {
        return Usage::InUse;
    }
    Usage::Unused
}

/// Whether an endpoint or a workload of this node has a released address. The networks that the node has
/// left need no check: the data plane has forgotten them with this assignment.
fn uses_released(state: &State, assignment: &Assignment) -> bool {
    let mut local = BTreeSet::new();
    let of_tasks = assignment
        .tasks
        .iter()
        .flat_map(|assigned| &assigned.task.networks);
    let of_attachments = assignment
        .own_attachments()
        .flat_map(|attachment| attachment.networks());
    for attachment in of_tasks.chain(of_attachments) {
        for address in &attachment.addresses {
            local.insert((attachment.network_id, address.addr()));
        }
    }

    assignment.quarantined.iter().any(|released| {
        local.contains(&(released.network, released.addr))
            || state.uses_address(released.network.as_str(), released.addr)
    })
}

/// The pause after a failed pass of the data plane.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn endpoints_that_arrive_during_the_pass_count() {
        let is_used = Cell::new(false);
        assert_eq!(check(|| is_used.get(), async { true }).await, Usage::Unused);
        assert_eq!(
            check(|| is_used.get(), async { false }).await,
            Usage::Unknown
        );

        let pass = async {
            is_used.set(true);
            true
        };
        assert_eq!(check(|| is_used.get(), pass).await, Usage::InUse);
    }
}
