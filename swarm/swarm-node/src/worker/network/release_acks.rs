//! Acknowledges released addresses. The managers reuse an address only after every node has stopped using it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use overlay_dataplane::State;
use swarm_io::Subscriber;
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
    let data_plane = &network.data_plane;
    let find_usage = |assignment: Arc<Assignment>| {
        check(
            move || data_plane.read(|state| uses_released(state, &assignment)),
            async { data_plane.sync().await.is_complete() },
        )
    };

    let assignments = cluster.assignment.subscribe();
    acknowledge(&reports, epoch, assignments, network.changes(), find_usage).await;
}

/// Acknowledges the releases of each assignment once `find_usage` says that their addresses are unused.
async fn acknowledge<F: Future<Output = Usage>>(
    reports: &ReportSenders,
    epoch: Epoch,
    mut assignments: Subscriber<Option<Arc<Assignment>>>,
    mut endpoints: Subscriber<()>,
    find_usage: impl Fn(Arc<Assignment>) -> F,
) {
    let mut acks = reports.watch_release_ack();
    loop {
        // The session publishes an assignment before it announces its history. Reading in the opposite order
        // ensures that an assignment of the old history is never acknowledged in the new one.
        let ack = acks.latest();
        let assignment = assignments.latest();
        endpoints.mark_unchanged();

        // Release sequences of different epochs are unrelated, so an assignment saved under an earlier one
        // must not be acknowledged.
        let mut usage = Usage::InUse;
        if let Some(assignment) = assignment
            && assignment.epoch == epoch
            && let Some(pending) = assignment.release_seq
            && pending > ack.release_seq
        {
            usage = find_usage(assignment).await;
            if usage == Usage::Unused {
                reports.acknowledge_releases(ack, pending);
            }
        }

        // An address that is still in use can only be freed by one of these changes, but a failed pass needs
        // a timer.
        tokio::select! {
            () = assignments.changed() => {}
            () = endpoints.changed() => {}
            () = acks.changed() => {}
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
    let released: BTreeSet<_> = assignment
        .quarantined
        .iter()
        .filter(|released| assignment.network(released.network).is_some())
        .map(|released| (released.network, released.addr))
        .collect();
    if released.is_empty() {
        return false;
    }

    let of_tasks = assignment
        .tasks
        .iter()
        .flat_map(|assigned| &assigned.task.networks);
    let of_attachments = assignment
        .own_attachments()
        .flat_map(|attachment| attachment.networks());
    let is_local = of_tasks.chain(of_attachments).any(|interface| {
        interface
            .addresses
            .iter()
            .any(|address| released.contains(&(interface.network_id, address.addr())))
    });

    is_local
        || released
            .iter()
            .any(|(network, addr)| state.uses_address(network.as_str(), *addr))
}

/// The pause after a failed pass of the data plane.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use futures_util::FutureExt as _;
    use swarm_io::Publisher;
    use swarm_state::{NetworkId, NodeId, TaskId};
    use tokio::sync::Notify;

    use super::*;
    use crate::worker::network::tests::assignment;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_check_that_outlasts_its_history_acknowledges_nothing() {
        let reports = ReportSenders::default();
        let assignments = Publisher::new(releasing(9));
        let pass = Notify::new();
        let mut acks = pin!(run_with(&reports, &assignments, |_| {
            pass.notified().map(|()| Usage::Unused)
        }));
        acks.as_mut().now_or_never();

        // The managers were rolled back while the data plane's pass was running.
        assignments.set(releasing(3));
        reports.note_new_history();
        pass.notify_one();
        acks.as_mut().now_or_never();
        assert_eq!(reports.release_ack().release_seq, 0);

        pass.notify_one();
        acks.as_mut().now_or_never();
        assert_eq!(reports.release_ack().release_seq, 3);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn an_assignment_that_arrives_before_the_news_of_its_history_is_acknowledged() {
        let reports = ReportSenders::default();
        let assignments = Publisher::new(releasing(9));
        let mut acks = pin!(run_with(&reports, &assignments, async |_| Usage::Unused));
        acks.as_mut().now_or_never();

        assignments.set(releasing(3));
        acks.as_mut().now_or_never();
        reports.note_new_history();
        acks.as_mut().now_or_never();
        assert_eq!(reports.release_ack().release_seq, 3);
    }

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

    async fn run_with<F: Future<Output = Usage>>(
        reports: &ReportSenders,
        assignments: &Publisher<Option<Arc<Assignment>>>,
        find_usage: impl Fn(Arc<Assignment>) -> F,
    ) {
        let epoch = assignments.get().unwrap().epoch;
        let endpoints = Publisher::new(()).subscribe();
        acknowledge(
            reports,
            epoch,
            assignments.subscribe(),
            endpoints,
            find_usage,
        )
        .await;
    }

    fn releasing(release_seq: u64) -> Option<Arc<Assignment>> {
        let task = TaskId::from_random([1; 16]);
        let node = NodeId::from_random([2; 16]);
        let networks = [3, 4].map(|seed| NetworkId::from_random([seed; 16]));

        let mut assignment = assignment(task, node, networks);
        Arc::make_mut(&mut assignment).release_seq = Some(release_seq);
        Some(assignment)
    }
}
