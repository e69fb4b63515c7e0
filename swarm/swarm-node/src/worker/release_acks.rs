//! Acknowledges released addresses: the managers assign an address again when every node has
//! stopped using it.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use swarm_state::{Assignment, NetworkId};
use tokio::{sync::watch, time::timeout};

use super::{endpoints::EndpointTables, shared::Worker};

/// Pause after a failed pass of the data plane.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Updates the reported release sequence until the worker stops.
pub(super) async fn run(worker: Arc<Worker>) {
    let mut assignments = worker.cluster.assignment.subscribe();
    let mut endpoints = worker.cluster.endpoints.subscribe();
    loop {
        let assignment = assignments.borrow_and_update().clone();
        endpoints.mark_unchanged();
        let acknowledged = *worker.reports.release_seq.borrow();
        let mut retry = None;
        if let Some(assignment) =
            assignment.filter(|assignment| assignment.release_seq > acknowledged)
        {
            let pass = async { worker.data_plane.sync().await.is_complete() };
            match check(&endpoints, &assignment, pass).await {
                Usage::Unused => drop(
                    worker
                        .reports
                        .release_seq
                        .send_replace(assignment.release_seq),
                ),
                Usage::InUse => {}
                Usage::Unknown => retry = Some(RETRY_INTERVAL),
            }
        }
        let changed = async {
            tokio::select! {
                changed = assignments.changed() => changed.is_ok(),
                changed = endpoints.changed() => changed.is_ok(),
            }
        };
        let is_running = match retry {
            Some(retry) => timeout(retry, changed).await.unwrap_or(true),
            None => changed.await,
        };
        if !is_running {
            return;
        }
    }
}

/// Whether this node uses any released address.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Usage {
    Unused,
    /// An endpoint still has one, or the endpoints are older than the assignment.
    InUse,
    /// The pass of the data plane failed: the kernel may still use one.
    Unknown,
}

/// Checks that no endpoint has an address or a network that the assignment lists as released, and
/// that a later pass of the data plane succeeds.
///
/// Endpoints that were read with an earlier assignment do not count: they may contain virtual IPs
/// of removed services. Endpoints that arrive during the pass count: after a restart the pass waits
/// until those of other nodes are known.
async fn check(
    endpoints: &watch::Receiver<EndpointTables>,
    assignment: &Arc<Assignment>,
    pass: impl Future<Output = bool>,
) -> Usage {
    let is_current = endpoints
        .borrow()
        .assignment
        .as_ref()
        .is_some_and(|with| Arc::ptr_eq(with, assignment));
    if !is_current || contain_released(&endpoints.borrow(), assignment) {
        return Usage::InUse;
    }
    if !pass.await {
        return Usage::Unknown;
    }
    if contain_released(&endpoints.borrow(), assignment) {
        Usage::InUse
    } else {
        Usage::Unused
    }
}

/// Whether the endpoints or the assigned tasks contain a released address, or the endpoints a
/// network that the node has left.
fn contain_released(endpoints: &EndpointTables, assignment: &Assignment) -> bool {
    let left = assignment.detached_networks.iter().map(|left| left.network);
    let mut left = left.filter(|left| {
        !assignment
            .networks
            .iter()
            .any(|network| network.id == *left)
    });
    if left.any(|left| endpoints.views.contains_key(&left)) {
        return true;
    }
    let released: BTreeSet<(NetworkId, IpAddr)> = assignment
        .quarantined
        .iter()
        .map(|it| (it.network, it.addr))
        .collect();
    let mut local = assignment
        .tasks
        .iter()
        .flat_map(|assigned| &assigned.task.networks);
    local.any(|it| {
        it.addresses
            .iter()
            .any(|net| released.contains(&(it.network_id, net.addr())))
    }) || released
        .iter()
        .any(|(network, addr)| endpoints.contains_address(*network, *addr))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::dataplane::desired_state::RemoteEndpoint;

    const RELEASED: &str = "10.0.1.7";

    fn assignment() -> Arc<Assignment> {
        let network = NetworkId::from_random([1; 16]);
        let assignment = json!({
            "node": swarm_state::NodeId::from_random([2; 16]), "desired_role": "worker", "role": "worker",
            "availability": "active", "attachments": {}, "tasks": [], "networks": [], "services": [], "secrets": [],
            "configs": [], "managers": [], "nodes": [], "gossip_keys": [], "data_path_port": 4789,
            "containers": [], "trust_root": "", "certificate_issuer": "", "detached_networks": [],
            "quarantined": [{"network": network, "addr": RELEASED, "release_seq": 3}], "release_seq": 3,
        });
        Arc::new(serde_json::from_value(assignment).unwrap())
    }

    fn endpoints(assignment: &Arc<Assignment>, in_use: bool) -> EndpointTables {
        let (ip, vtep) = (RELEASED.parse().unwrap(), "192.0.2.1".parse().unwrap());
        let remote = RemoteEndpoint {
            ip,
            mac: [2, 0x42, 10, 0, 1, 7].into(),
            vtep,
        };
        let network = assignment.quarantined[0].network;
        let mut tables = EndpointTables {
            assignment: Some(Arc::clone(assignment)),
            ..EndpointTables::default()
        };
        tables
            .overlays
            .remote
            .entry(network)
            .or_default()
            .set(remote, in_use.then_some(()));
        tables
    }

    #[tokio::test]
    async fn endpoints_that_arrive_during_the_pass_count() {
        let assignment = assignment();
        let (sender, receiver) = watch::channel(endpoints(&assignment, false));
        assert_eq!(
            check(&receiver, &assignment, async { true }).await,
            Usage::Unused
        );
        assert_eq!(
            check(&receiver, &assignment, async { false }).await,
            Usage::Unknown
        );
        let pass = async {
            sender.send_replace(endpoints(&assignment, true));
            true
        };
        assert_eq!(check(&receiver, &assignment, pass).await, Usage::InUse);
        assert_eq!(
            check(&receiver, &assignment, async { unreachable!() }).await,
            Usage::InUse
        );
    }

    #[tokio::test]
    async fn endpoints_that_are_older_than_the_assignment_do_not_count() {
        let (earlier, present) = (assignment(), assignment());
        let (_sender, receiver) = watch::channel(endpoints(&earlier, false));
        assert_eq!(
            check(&receiver, &present, async { true }).await,
            Usage::InUse
        );
    }
}
