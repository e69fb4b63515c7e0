//! Compares the host's clock with the leader's.

use overlay_dataplane::health::Pace;
use swarm_diagnosis::findings::{Finding, host};
use swarm_io::{Publisher, tick};

use crate::{
    clock,
    rpc::session::{Request, Response},
    worker::leader_requests::LeaderRequests,
};

/// Keeps `finding` up to date, until the worker stops.
pub(in crate::worker) async fn run(
    leader: LeaderRequests,
    pace: Pace,
    finding: &Publisher<Option<Finding>>,
) {
    let mut last_turn = clock::instant();
    loop {
        tick(2 * Pace::LONG_ROUND).await;
        if !pace.take_turn(&mut last_turn) && finding.get().is_none() {
            continue;
        }

        // Without a leader, there is nothing to compare with.
        if !leader.has_session() {
            finding.set(None);
        }
        let session = leader.session().await;

        let asked = clock::now();
        finding.set(match session.ask(Request::Time).await {
            Some(Ok(Response::Time { time, leader })) => {
                host::clock::examine(asked, clock::now(), time, &leader)
            }
            _ => None,
        });
    }
}
