//! Drives [`Liveness`], which decides the [`PeerState`] of every other node.

use std::sync::Arc;

use futures_util::{StreamExt, stream::FuturesUnordered};
use overlay_gossip::tokio::Agent;
use serde::{Deserialize, Serialize};
use swarm_io::Publisher;
use swarm_state::{
    NodeId,
    worker::{AbsentMembers, HostAnswer, HostReport, Liveness, PeerState},
};
use tokio::sync::mpsc;

use super::{NodeNetwork, endpoint_io::until, host_checks::Attempts};
use crate::{clock, gossip::members, worker::cluster::ClusterWatch};

/// The wire form of a [`HostReport`].
#[derive(Deserialize, Serialize)]
struct ReportMessage {
    reached: NodeId,
}

/// Returns the node that another manager reports as reachable, or `None` if `payload` is not such a report.
pub(in crate::worker) fn parse_report(payload: &[u8]) -> Option<NodeId> {
    let message: ReportMessage = serde_json::from_slice(payload).ok()?;
    Some(message.reached)
}

/// Keeps the peers' liveness up to date until the worker stops.
pub(in crate::worker) async fn run(
    cluster: &ClusterWatch,
    absent: &Publisher<AbsentMembers>,
    network: &NodeNetwork,
    agent: &Agent,
    mut reports: mpsc::Receiver<NodeId>,
) {
    let mut assignments = cluster.assignment.subscribe();
    let mut gossip = agent.changed();
    let mut known_members = Arc::default();
    let mut liveness = Liveness::resume(clock::instant(), network.nodes_without_traffic());
    let mut checks = FuturesUnordered::new();
    let mut late_answers = FuturesUnordered::new();
    let mut session_failed = cluster.session_failed.subscribe();

    // The data plane already has this state, so it only serves as the baseline for `publish`.
    absent.set(liveness.absent_members());

    assignments.mark_changed();
    loop {
        let has_new_nodes = tokio::select! {
            () = assignments.changed() => true,
            // Most notifications are about records and leave the member list untouched.
            Ok(()) = gossip.changed() => !Arc::ptr_eq(&agent.members(), &known_members),
            Some(checked) = checks.next() => {
                let (answer, attempts): (_, Attempts<'_>) = checked;
                liveness.handle_answer(clock::instant(), attempts.check.node, answer);
                if matches!(answer, HostAnswer::Silence | HostAnswer::NotForwarding) {
                    late_answers.push(attempts.late_answer());
                }
                false
            }
            Some(late) = late_answers.next() => {
                if let Some((node, answer)) = late {
                    liveness.handle_late_answer(clock::instant(), node, answer);
                }
                false
            }
            () = session_failed.changed() => {
                if let Some(assignment) = cluster.assignment() {
                    liveness.check_managers(clock::instant(), &assignment);
                }
                false
            }
            Some(node) = reports.recv() => {
                liveness.handle_report(clock::instant(), node);
                false
            }
            () = until(liveness.poll_timeout()) => false,
        };

        if has_new_nodes && let Some(assignment) = cluster.assignment() {
            known_members = agent.members();
            liveness.set_nodes(clock::instant(), &assignment, &members(agent));
        }

        while let Some(check) = liveness.poll_check(clock::instant()) {
            let mut attempts = Attempts::new(check);
            checks.push(async move { (attempts.run(cluster, network).await, attempts) });
        }
        publish(cluster, absent, network, agent, liveness.absent_members());

        while let Some(report) = liveness.poll_report() {
            send_report(agent, report).await;
        }
    }
}

async fn send_report(agent: &Agent, HostReport { to, reached }: HostReport) {
    if let Ok(to) = to.as_str().parse()
        && let Ok(message) = serde_json::to_vec(&ReportMessage { reached })
    {
        let _ = agent.send_message(to, message.into()).await; // the next check repeats it
    }
}

fn publish(
    cluster: &ClusterWatch,
    publisher: &Publisher<AbsentMembers>,
    network: &NodeNetwork,
    agent: &Agent,
    absent: AbsentMembers,
) {
    let former = publisher.get();
    if absent == former {
        return;
    }

    for (node, state) in absent.states() {
        if state == PeerState::Silent && former.state(node) != PeerState::Silent {
            tracing::info!(peer = %node, "a node does not answer; new connections avoid it");
        }
    }
    if absent.without_traffic() != former.without_traffic()
        || absent.gone != former.gone
        || absent.without_daemon != former.without_daemon
    {
        network.set_absent_members(&absent);
    }

    if absent.slow != former.slow
        && let Some(assignment) = cluster.assignment()
    {
        tracing::debug!(round_trips = ?absent.slow, "the slow links have changed");
        agent.set_round_trips(absent.slow_addresses(&assignment));
    }
    publisher.set(absent);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::assert_gossip_is_kept;

    #[test]
    fn the_reports_of_version_0_3_lose_no_field() {
        assert_gossip_is_kept::<ReportMessage>("0.3", "HostReport");
    }

    #[test]
    fn the_reports_of_version_0_4_lose_no_field() {
        assert_gossip_is_kept::<ReportMessage>("0.4", "HostReport");
    }
}
