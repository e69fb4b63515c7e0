//! Repeats the changes to workloads that the data plane has rejected.
//!
//! A rejection can be temporary, as when the process is out of file descriptors. The workload would then
//! keep its old policy until the next change of the assignment.

use std::{mem, sync::Arc, time::Duration};

use tokio::time::sleep;

use super::NodeNetwork;

/// Runs until the worker stops.
pub(in crate::worker) async fn run(network: Arc<NodeNetwork>) {
    let mut changes = network.changes();
    loop {
        sleep(RETRY_INTERVAL).await;
        let is_idle = network.described().rejected.is_empty();
        let is_done = is_idle || network.change_workload(retry).await;
        if is_done {
            changes.changed().await;
        }
    }
}

/// Returns whether all workloads are up to date.
fn retry(network: &NodeNetwork) -> bool {
    let mut described = network.described();
    for id in mem::take(&mut described.rejected) {
        let Some(local) = described.workloads.get(&id) else {
            continue;
        };

        let result = network.data_plane.update(|state| {
            let workload = local.describe(id, described.assignment.as_deref(), state);
            state.set_workload(id.as_str(), workload)
        });
        if result.is_err() {
            described.rejected.insert(id);
        }
    }
    described.rejected.is_empty()
}

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
