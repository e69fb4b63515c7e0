//! Tells the managers of earlier epochs that they were replaced. They may have a quorum among
//! themselves, and would go on managing the nodes that have missed the change.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::{rpc::messages::Hello, worker::Worker};

/// Pause between two attempts.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub(super) async fn inform(worker: &Worker, is_manager: bool) {
    loop {
        sleep(INTERVAL).await;

        // Workers help only while the managers may be away.
        if !is_manager && worker.managers.contact.has_session() {
            continue;
        }
        let Some(assignment) = worker.cluster.assignment() else {
            continue;
        };

        let credentials = worker.managers.credentials();
        let replaced = assignment.replaced_managers.iter();
        join_all(replaced.map(|addr| credentials.dial(*addr, &Hello::Greet))).await;
    }
}
