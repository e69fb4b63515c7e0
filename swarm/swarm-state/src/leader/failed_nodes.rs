//! Decides which nodes are down, based on their sessions and on what [`Liveness`](crate::worker::Liveness) reports.

use std::time::{Duration, Instant};

use super::Leader;
use crate::spec::{Dispatcher, NodeState};
use crate::worker::{AbsentMembers, queueing_time};
use crate::{NodeId, NodeStatusUpdate, State};

impl Leader {
    /// Returns the ready nodes that have left or failed, and queues lost connections to be reported to
    /// gossip.
    pub(super) fn check_nodes(
        &mut self,
        now: Instant,
        state: &State,
        members: &AbsentMembers,
    ) -> Vec<NodeStatusUpdate> {
        let ready = state.nodes().values().filter(|node| node.may_be_running());

        let mut failed = Vec::new();
        for node in ready.map(|node| node.id) {
            if node == self.node {
                continue;
            }

            // A lost connection suggests that the daemon or its host has died. Given this hint, gossip
            // can confirm the failure sooner than with its regular probes. Once is enough, because a node that
            // refutes the suspicion has settled the question.
            let is_absent = members.away.contains(&node) || !members.gets_traffic(node);
            if let Some(session) = self.sessions.get_mut(&node)
                && !session.is_connected
                && !session.is_restarting
                && !session.is_loss_reported
                && !is_absent
            {
                session.is_loss_reported = true;
                self.lost_connections.push_back(node);
            }

            let has_left = members.left.contains(&node)
                && self
                    .sessions
                    .get(&node)
                    .is_none_or(|session| !session.is_connected);
            let message = if has_left {
                "the node has left"
            } else if self.has_failed(now, state, node, members) {
                "heartbeat failure"
            } else {
                continue;
            };
            failed.push(NodeStatusUpdate {
                id: node,
                state: NodeState::Down,
                message: message.to_owned(),
                has_left,
            });
        }

        failed
    }

    fn has_failed(
        &self,
        now: Instant,
        state: &State,
        node: NodeId,
        members: &AbsentMembers,
    ) -> bool {
        if self
            .awaited
            .get(&node)
            .is_some_and(|seen| now < *seen + RESTART_TIMEOUT)
            && !self.sessions.contains_key(&node)
        {
            return false;
        }

        let silence = self.silence(now, node);
        let period = heartbeat_period(state);

        // By raising the heartbeat period, the user asks us to tolerate longer outages, so gossip alone
        // is then not enough to take a node's tasks away.
        let trusts_gossip = period <= Dispatcher::DEFAULT_PERIOD.duration();
        let has_crashed = trusts_gossip && members.dead.contains(&node) && silence > CRASH_GRACE;

        // After an election or a power cut, all nodes connect at once. While the leader is still
        // admitting them, a missing one may only be waiting for its turn.
        let queueing = queueing_time(state.nodes().len());
        let may_be_waiting =
            !self.sessions.contains_key(&node) && now < self.last_arrival + MIN_SILENCE + queueing;
        let has_timed_out = silence > self.timeout(node, period, queueing) && !may_be_waiting;

        has_crashed || has_timed_out
    }

    /// How long a node may stay quiet before it is declared down, even if its host still responds.
    fn timeout(&self, node: NodeId, period: Duration, queueing: Duration) -> Duration {
        // A node without a session in this term may have announced its restart to a previous leader, so it is given the
        // longer timeout too.
        let may_restart = self
            .sessions
            .get(&node)
            .is_none_or(|session| session.is_restarting);
        let shortest = if may_restart {
            RESTART_TIMEOUT
        } else {
            MIN_SILENCE
        };
        period
            .saturating_mul(MISSED_PERIODS)
            .max(shortest + queueing)
    }

    /// The time since a node's last message, or since this manager became the leader if that is more recent.
    fn silence(&self, now: Instant, node: NodeId) -> Duration {
        let session = self.sessions.get(&node);
        let last_message =
            session.map_or(self.since, |session| session.last_message.max(self.since));
        now.saturating_duration_since(last_message)
    }
}

fn heartbeat_period(state: &State) -> Duration {
    state
        .cluster()
        .map(|cluster| cluster.spec.dispatcher.heartbeat_period.duration())
        .filter(|period| !period.is_zero())
        .unwrap_or(Dispatcher::DEFAULT_PERIOD.duration())
}

/// A node whose host seems dead stays ready until it has also missed three heartbeats.
const CRASH_GRACE: Duration = Duration::from_millis(1500);
/// How long an announced daemon restart may take. The node keeps its tasks in the meantime, unless its
/// host stops responding.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);
/// A node is down after missing this many heartbeat periods, even if its host responds. The same as in
/// SwarmKit.
const MISSED_PERIODS: u32 = 3;
/// The lower bound for a node's timeout. The node needs this long to notice a dead session and open a
/// new one.
const MIN_SILENCE: Duration = Duration::from_secs(5);
