//! Asks the other nodes of a task's networks to confirm that their rules reflect its new phase. A
//! task waits for this before it starts next to a service with `allow-from`, before it replaces
//! another task, and before it is stopped. Attachments are treated like tasks here.
//!
//! ```text
//!   the task's node ── Query, until confirmed ─────▶ other node: the task has the phase in its tables,
//!                   ◀───────────── Confirmation ──              and a later pass of its data plane has succeeded
//! ```
//!
//! Both messages go through the gossip agent, so no manager is needed.
//!
//! When a global service starts or a large one stops, every node asks every other. A query that comes too early is therefore kept until it
//! can be answered, and large swarms repeat it only every few seconds.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use overlay_gossip::{NodeName, tokio::Agent};
use serde::{Deserialize, Serialize};
use swarm_io::{Lock, Pacer, Publisher};
use swarm_state::{NodeId, TaskId, worker::batch_interval};
use tokio::time::sleep;

use super::NodeNetwork;
use crate::clock;

const QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// As many as fit in one datagram.
const MAX_TASKS_PER_MESSAGE: usize = 24;
/// Queries beyond this limit are dropped, which is safe because their senders repeat them.
const MAX_PENDING_QUERIES: usize = 100_000;

/// The changes of this node that wait for confirmations, and the queries of other nodes.
#[derive(Debug, Default)]
pub(in crate::worker) struct Confirmations {
    /// For each change that someone waits for, the nodes that have not confirmed it yet.
    missing: Lock<BTreeMap<Change, BTreeSet<NodeId>>>,
    /// Notified when a change begins to wait, or gets its last confirmation.
    progress: Publisher<()>,
    /// Notified for every confirmation, which in a large swarm is too often for most waiters.
    confirmed: Publisher<()>,
    /// Each with its time of arrival.
    queries: Lock<BTreeMap<(NodeId, Change), Instant>>,
    query_arrived: Publisher<()>,
}

/// A task and its new phase.
pub(in crate::worker) type Change = (TaskId, PhaseChange);

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(in crate::worker) enum PhaseChange {
    /// The endpoint exists, so access policies recognise it. Any later phase counts too.
    Starting,
    Ready,
    Draining,
}

/// A change that waits for confirmations. Dropping this stops the queries.
pub(super) struct Request<'a> {
    confirmations: &'a Confirmations,
    change: Change,
}

#[derive(Debug, Deserialize, Serialize)]
struct Message {
    kind: MessageKind,
    from: NodeId,
    tasks: Vec<Change>,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum MessageKind {
    #[serde(rename = "phase_query")]
    Query,
    #[serde(rename = "phase_confirmation")]
    Confirmation,
}

impl Confirmations {
    /// Asks each of `nodes` to confirm a published change.
    pub(super) fn request(&self, change: Change, nodes: BTreeSet<NodeId>) -> Request<'_> {
        self.missing.lock().insert(change, nodes);
        self.progress.notify();
        Request {
            confirmations: self,
            change,
        }
    }

    /// The nodes whose confirmation of a change is still awaited.
    pub(in crate::worker) fn missing(&self, change: Change) -> BTreeSet<NodeId> {
        self.missing
            .lock()
            .get(&change)
            .cloned()
            .unwrap_or_default()
    }

    /// Handles a peer's message, ignoring any that belong to another protocol.
    pub(in crate::worker) fn handle_message(&self, payload: &[u8]) {
        let Ok(Message { kind, from, tasks }) = serde_json::from_slice(payload) else {
            return;
        };

        match kind {
            MessageKind::Query => {
                let mut queries = self.queries.lock();
                let room = MAX_PENDING_QUERIES.saturating_sub(queries.len());
                queries.extend(
                    tasks
                        .into_iter()
                        .take(room)
                        .map(|task| ((from, task), clock::instant())),
                );
                drop(queries);
                self.query_arrived.notify();
            }
            MessageKind::Confirmation => self.confirm(from, &tasks),
        }
    }

    /// Asks the nodes whose confirmations are missing, until the worker stops.
    pub(in crate::worker) async fn send_queries(&self, agent: &Agent) {
        let mut asked = BTreeMap::new();
        loop {
            self.progress
                .wait_until(|()| !self.missing.lock().is_empty())
                .await;

            let size = agent.members().len();
            let queries = self.due_queries(clock::instant(), size, &mut asked);
            send(agent, MessageKind::Query, queries).await;
            sleep(send_interval(size)).await;
        }
    }

    /// The queries to send now in a swarm of this size. `asked` remembers when each change was last asked about.
    fn due_queries(
        &self,
        now: Instant,
        size: usize,
        asked: &mut BTreeMap<Change, Instant>,
    ) -> Vec<(NodeId, Change)> {
        asked.retain(|_, at| now < *at + repeat_interval(size));

        let mut queries = Vec::new();
        for (change, nodes) in self.missing.lock().iter() {
            if !asked.contains_key(change) {
                asked.insert(*change, now);
                queries.extend(nodes.iter().map(|node| (*node, *change)));
            }
        }
        queries
    }

    /// Removes and returns the queries that can be answered. Those that have not been repeated are dropped.
    fn take_queries(
        &self,
        now: Instant,
        size: usize,
        is_applied: impl Fn(Change) -> bool,
    ) -> Vec<(NodeId, Change)> {
        // `is_applied` locks the tables, so it must not run under our lock.
        let mut taken: Vec<_> = self.queries.lock().keys().copied().collect();
        taken.retain(|(_, change)| is_applied(*change));

        let mut queries = self.queries.lock();
        for query in &taken {
            queries.remove(query);
        }
        queries.retain(|_, arrival| now < *arrival + 2 * repeat_interval(size));
        taken
    }

    /// Answers the queries of other nodes, until the worker stops.
    pub(in crate::worker) async fn answer_queries(&self, agent: &Agent, network: &NodeNetwork) {
        let mut arrivals = self.query_arrived.subscribe();
        let mut tables = network.changes();
        let mut pacer = Pacer::default();

        loop {
            let has_queries = !self.queries.lock().is_empty();
            tokio::select! {
                () = arrivals.changed() => {}
                () = tables.changed(), if has_queries => {}
            }

            let size = agent.members().len();
            pacer.wait(batch_interval(size)).await;
            arrivals.mark_unchanged();
            tables.mark_unchanged();

            let mut queries =
                self.take_queries(clock::instant(), size, |change| is_applied(network, change));
            if queries.is_empty() {
                continue;
            }

            // Our tables have the change, but we can only confirm it once the kernel has it too.
            let report = network.data_plane.sync().await;
            if report.host_failure().is_some() {
                continue;
            }

            // Check again, because after a restart the first endpoints arrive while we wait for the pass.
            queries.retain(|(_, task)| is_applied(network, *task));
            send(agent, MessageKind::Confirmation, queries).await;
        }
    }

    fn confirm(&self, node: NodeId, changes: &[Change]) {
        let mut missing = self.missing.lock();
        let mut is_any_complete = false;
        for change in changes {
            if let Some(nodes) = missing.get_mut(change) {
                is_any_complete |= nodes.remove(&node) && nodes.is_empty();
            }
        }
        drop(missing);

        self.confirmed.notify();
        if is_any_complete {
            self.progress.notify();
        }
    }
}

impl Request<'_> {
    pub(super) fn missing(&self) -> BTreeSet<NodeId> {
        self.confirmations.missing(self.change)
    }

    /// Stops waiting for a node.
    pub(super) fn excuse(&self, node: NodeId) {
        self.confirmations.confirm(node, &[self.change]);
    }

    /// Like [`complete`](Self::complete), but does not wait for the nodes that `excused` returns. That is called again
    /// whenever a future from `excuses_changed` is ready.
    pub(super) async fn complete_except<F: Future<Output = ()>>(
        &self,
        excused: impl Fn() -> BTreeSet<NodeId>,
        excuses_changed: impl Fn() -> F,
    ) {
        loop {
            let changed = excuses_changed();
            for node in excused() {
                self.excuse(node);
            }

            tokio::select! {
                () = self.complete() => return,
                () = changed => {}
            }
        }
    }

    /// Waits until no confirmation is missing.
    pub(super) async fn complete(&self) {
        let progress = &self.confirmations.progress;
        progress.wait_until(|()| !self.misses(|_| true)).await;
    }

    pub(super) async fn confirmed_by(&self, node: NodeId) {
        let confirmed = &self.confirmations.confirmed;
        confirmed
            .wait_until(|()| !self.misses(|missing| *missing == node))
            .await;
    }

    fn misses(&self, is_wanted: impl Fn(&NodeId) -> bool) -> bool {
        let missing = self.confirmations.missing.lock();
        missing
            .get(&self.change)
            .into_iter()
            .flatten()
            .any(is_wanted)
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        self.confirmations.missing.lock().remove(&self.change);
        self.confirmations.progress.notify();
    }
}

fn send_interval(nodes: usize) -> Duration {
    QUERY_INTERVAL.max(batch_interval(nodes))
}

/// The time after which an unanswered query is sent again: 100 ms for up to 15 nodes, and 2 s for 110 or more.
fn repeat_interval(nodes: usize) -> Duration {
    QUERY_INTERVAL.max(4 * batch_interval(nodes))
}

/// Whether the tables of this node contain the change.
fn is_applied(network: &NodeNetwork, (task, phase): Change) -> bool {
    match phase {
        PhaseChange::Starting => network.is_known_everywhere(task),
        PhaseChange::Ready => network.is_ready_everywhere(task),
        PhaseChange::Draining => !network.is_ready(task),
    }
}

/// Sends each node its tasks.
async fn send(agent: &Agent, kind: MessageKind, tasks: impl IntoIterator<Item = (NodeId, Change)>) {
    let Ok(from) = agent.name().as_str().parse() else {
        return;
    };

    let mut by_node: BTreeMap<NodeId, Vec<Change>> = BTreeMap::new();
    for (node, change) in tasks {
        by_node.entry(node).or_default().push(change);
    }

    for (node, tasks) in by_node {
        for tasks in tasks.chunks(MAX_TASKS_PER_MESSAGE) {
            let message = serde_json::to_vec(&Message {
                kind,
                from,
                tasks: tasks.to_vec(),
            });
            if let (Ok(to), Ok(message)) = (NodeName::new(node.as_str()), message)
                && let Err(error) = agent.send_message(to, message.into()).await
            {
                tracing::debug!(peer = %node, ?kind, %error, "cannot send a message about the phases of tasks");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::assert_gossip_is_kept;

    #[test]
    fn a_large_swarm_repeats_a_query_rarely_and_keeps_one_that_came_early() {
        let start = clock::instant();
        let node = NodeId::from_random([1; _]);
        let change = (TaskId::from_random([2; _]), PhaseChange::Ready);
        let confirmations = Confirmations::default();
        let _request = confirmations.request(change, [node].into());

        for (size, expected) in [(3, 40), (200, 2)] {
            let mut asked = BTreeMap::new();
            let sent = (0..40).flat_map(|step| {
                confirmations.due_queries(start + QUERY_INTERVAL * step, size, &mut asked)
            });
            assert_eq!(sent.count(), expected);
        }

        for (seconds, expected) in [(3, 1), (4, 0)] {
            confirmations.queries.lock().insert((node, change), start);
            let now = start + Duration::from_secs(seconds);
            assert_eq!(confirmations.take_queries(now, 200, |_| false), []);
            assert_eq!(
                confirmations.take_queries(now, 200, |_| true).len(),
                expected
            );
        }
    }

    #[test]
    fn the_messages_of_version_0_3_lose_no_field() {
        assert_gossip_is_kept::<Message>("PhaseMessage");
    }
}
