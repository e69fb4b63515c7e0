//! Checks regularly that the node's certificate is valid and gets renewed in time.

use std::{ops::Range, sync::Arc, time::SystemTime};

use overlay_dataplane::health::Pace;
use swarm_io::{Publisher, tick};

use crate::{
    clock,
    findings::{Finding, host::certificate, leader_contact::LeaderContact},
};

/// Keeps `finding` up to date. `validity` returns the validity period of the node's current certificate.
pub async fn run(
    contact: Arc<LeaderContact>,
    validity: impl Fn() -> Range<SystemTime>,
    finding: &Publisher<Option<Finding>>,
) {
    let mut had_problem = false;

    loop {
        tick(Pace::LONG_ROUND).await;

        // Without a session, the finding about the leader already names an invalid certificate.
        let validity = validity();
        let now = clock::system_now();
        let mut problem = None;
        if contact.has_session() || validity.contains(&now) {
            problem = certificate::examine(&validity, now);
        }

        // Report it only in its second round, because a renewal may be under way.
        let is_confirmed = std::mem::replace(&mut had_problem, problem.is_some());
        finding.set(if is_confirmed { problem } else { None });
    }
}
