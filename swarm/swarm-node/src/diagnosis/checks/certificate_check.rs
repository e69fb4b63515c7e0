//! Checks regularly that the node's certificate is valid and gets renewed in time.

use std::{sync::Arc, time::Duration};

use swarm_io::tick;
use tokio::sync::watch;

use crate::{
    clock,
    diagnosis::findings::{Finding, host::certificate, leader_contact::LeaderContact},
    security::NodeIdentity,
};

const INTERVAL: Duration = Duration::from_secs(5);

/// Keeps `finding` up to date. `identity` returns the node's current certificate.
pub(crate) async fn run(
    contact: Arc<LeaderContact>,
    identity: impl Fn() -> Arc<NodeIdentity>,
    finding: watch::Sender<Option<Finding>>,
) {
    let mut had_problem = false;

    loop {
        tick(INTERVAL).await;

        // Without a session, the finding about the leader already names an invalid certificate.
        let identity = identity();
        let now = clock::system_now();
        let mut problem = None;
        if contact.has_session() || identity.subject().is_valid_at(now) {
            problem = certificate::examine(identity.subject(), now);
        }

        // Report it only in its second round, because a renewal may be under way.
        let is_confirmed = std::mem::replace(&mut had_problem, problem.is_some());
        finding.send_replace(if is_confirmed { problem } else { None });
    }
}
