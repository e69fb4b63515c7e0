//! Asks the other nodes of a task's networks to confirm that their rules reflect its new phase. A
//! task waits for this before it [starts](super::introduction), before it replaces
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
    iter, mem,
    time::{Duration, Instant},
};

use overlay_gossip::{NodeName, tokio::Agent};
use serde::{Deserialize, Serialize};
use swarm_io::{Lock, Pacer, Publisher};
use swarm_state::{NodeId, TaskId, worker::batch_interval};
use tokio::time::sleep;

use super::{NodeNetwork, record_summary::RecordSummary};
use crate::clock;

const QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// As many as fit in one datagram.
const MAX_TASKS_PER_MESSAGE: usize = 16;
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
    /// Confirmations of new workloads that only count once their senders' records have arrived too.
    ahead_of_records: Lock<BTreeMap<(NodeId, TaskId), RecordSummary>>,
    /// The nodes that have not confirmed a new workload in time, nor any since.
    overdue: Lock<BTreeSet<NodeId>>,
    queries: Lock<BTreeMap<(NodeId, Change), Query>>,
    query_arrived: Publisher<()>,
}

#[derive(Clone, Copy, Debug)]
struct Query {
    arrival: Instant,
    /// See [`Message::in_dns`].
    is_in_dns: bool,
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
    /// For each task of a query, whether it is new and already has its DNS names, which the receiver must have too.
    /// Version 0.3 ignores this field, but would reject another phase.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    in_dns: Vec<bool>,
    /// For each task of a confirmation, what the sender has published in its networks if it is new.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    records: Vec<RecordSummary>,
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

    /// The nodes that have missed the deadline of a new workload, and have not confirmed one since.
    pub(super) fn overdue(&self) -> BTreeSet<NodeId> {
        self.overdue.lock().clone()
    }

    pub(super) fn set_overdue(&self, nodes: BTreeSet<NodeId>) {
        self.overdue.lock().extend(nodes);
    }

    /// Handles a peer's message, ignoring any that belong to another protocol.
    pub(in crate::worker) fn handle_message(&self, network: &NodeNetwork, payload: &[u8]) {
        let Ok(message) = serde_json::from_slice::<Message>(payload) else {
            return;
        };

        match message.kind {
            MessageKind::Query => self.handle_query(message),
            MessageKind::Confirmation => self.handle_confirmation(network, message),
        }
    }

    fn handle_query(&self, message: Message) {
        let arrival = clock::instant();
        let in_dns = message.in_dns.into_iter().chain(iter::repeat(false));

        let mut queries = self.queries.lock();
        let room = MAX_PENDING_QUERIES.saturating_sub(queries.len());
        for (change, is_in_dns) in message.tasks.into_iter().zip(in_dns).take(room) {
            queries.insert((message.from, change), Query { arrival, is_in_dns });
        }
        drop(queries);
        self.query_arrived.notify();
    }

    fn handle_confirmation(&self, network: &NodeNetwork, message: Message) {
        let from = message.from;
        let records = message
            .records
            .into_iter()
            .chain(iter::repeat_with(RecordSummary::default));

        let mut confirmed = Vec::new();
        for (change @ (task, phase), records) in message.tasks.into_iter().zip(records) {
            if phase == PhaseChange::Starting {
                self.overdue.lock().remove(&from);
                if !self.is_missing(change, from) {
                    continue;
                }

                // We keep asking meanwhile, because a record that is withdrawn may never arrive.
                if !records.is_received(network, from, task) {
                    self.ahead_of_records.lock().insert((from, task), records);
                    continue;
                }
            }
            confirmed.push(change);
        }
        self.confirm(from, &confirmed);
    }

    /// Accepts the confirmations whose records have arrived. Call this after reading gossip's tables.
    pub(super) fn check_records(&self, network: &NodeNetwork) {
        // `is_received` locks the tables, so it must not run under our lock.
        let mut waiting = mem::take(&mut *self.ahead_of_records.lock());
        waiting.retain(|&(node, task), records| {
            let change = (task, PhaseChange::Starting);
            if self.is_missing(change, node) && records.is_received(network, node, task) {
                self.confirm(node, &[change]);
            }
            self.is_missing(change, node)
        });
        *self.ahead_of_records.lock() = waiting;
    }

    fn is_missing(&self, change: Change, node: NodeId) -> bool {
        let missing = self.missing.lock();
        missing
            .get(&change)
            .is_some_and(|nodes| nodes.contains(&node))
    }

    /// Asks the nodes whose confirmations are missing, until the worker stops.
    pub(in crate::worker) async fn send_queries(&self, agent: &Agent, network: &NodeNetwork) {
        let mut progress = self.progress.subscribe();
        let mut asked = BTreeMap::new();

        loop {
            progress.mark_unchanged();
            let size = agent.members().len();
            let queries = self.due_queries(clock::instant(), size, &mut asked);

            // A large swarm lets further changes accumulate, and asks about them together.
            let pause = batch_interval(size);
            let has_asked = !queries.is_empty();
            send(agent, network, MessageKind::Query, queries).await;
            if has_asked && !pause.is_zero() {
                sleep(pause).await;
            }

            let is_waiting = !self.missing.lock().is_empty();
            tokio::select! {
                () = progress.changed() => {}
                () = sleep(QUERY_INTERVAL), if is_waiting => {}
            }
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
        is_applied: impl Fn(Change, Query) -> bool,
    ) -> BTreeMap<(NodeId, Change), Query> {
        // `is_applied` locks the tables, so it must not run under our lock.
        let mut taken = self.queries.lock().clone();
        taken.retain(|(_, change), query| is_applied(*change, *query));

        let mut queries = self.queries.lock();
        for key in taken.keys() {
            queries.remove(key);
        }
        queries.retain(|_, query| now < query.arrival + 2 * repeat_interval(size));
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

            let mut queries = self.take_queries(clock::instant(), size, |change, query| {
                is_applied(network, change, query)
            });
            if queries.is_empty() {
                continue;
            }

            // Our tables have the change, but we can only confirm it once the kernel has it too.
            let report = network.data_plane.sync().await;
            if report.host_failure().is_some() {
                continue;
            }

            // Check again, because after a restart the first endpoints arrive while we wait for the pass.
            queries.retain(|(_, change), query| is_applied(network, *change, *query));
            send(
                agent,
                network,
                MessageKind::Confirmation,
                queries.into_keys(),
            )
            .await;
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

/// The time after which an unanswered query is sent again: 100 ms for up to 15 nodes, and 2 s for 110 or more.
fn repeat_interval(nodes: usize) -> Duration {
    QUERY_INTERVAL.max(4 * batch_interval(nodes))
}

/// Whether the tables of this node contain the change.
fn is_applied(network: &NodeNetwork, (task, phase): Change, query: Query) -> bool {
    match phase {
        PhaseChange::Starting => {
            network.is_known_everywhere(task) && (!query.is_in_dns || network.is_discoverable(task))
        }
        PhaseChange::Ready => network.is_ready_everywhere(task),
        PhaseChange::Draining => !network.is_ready(task),
    }
}

/// Sends each node its tasks.
async fn send(
    agent: &Agent,
    network: &NodeNetwork,
    kind: MessageKind,
    tasks: impl IntoIterator<Item = (NodeId, Change)>,
) {
    let Ok(from) = agent.name().as_str().parse() else {
        return;
    };

    let mut by_node: BTreeMap<NodeId, Vec<Change>> = BTreeMap::new();
    for (node, change) in tasks {
        by_node.entry(node).or_default().push(change);
    }

    for (node, tasks) in by_node {
        for tasks in tasks.chunks(MAX_TASKS_PER_MESSAGE) {
            let mut message = Message {
                kind,
                from,
                tasks: tasks.to_vec(),
                in_dns: Vec::new(),
                records: Vec::new(),
            };
            describe_new_tasks(&mut message, agent, network);

            let message = serde_json::to_vec(&message);
            if let (Ok(to), Ok(message)) = (NodeName::new(node.as_str()), message)
                && let Err(error) = agent.send_message(to, message.into()).await
            {
                tracing::debug!(peer = %node, ?kind, %error, "cannot send a message about the phases of tasks");
            }
        }
    }
}

/// Fills in the fields that only concern the phase `Starting`.
fn describe_new_tasks(message: &mut Message, agent: &Agent, network: &NodeNetwork) {
    for &(task, phase) in &message.tasks {
        let is_new = phase == PhaseChange::Starting;
        match message.kind {
            MessageKind::Query => message.in_dns.push(is_new && network.is_discoverable(task)),
            MessageKind::Confirmation if is_new => message
                .records
                .push(RecordSummary::of_own(agent, network, task)),
            MessageKind::Confirmation => message.records.push(RecordSummary::default()),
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
            confirmations.queries.lock().insert(
                (node, change),
                Query {
                    arrival: start,
                    is_in_dns: false,
                },
            );
            let now = start + Duration::from_secs(seconds);
            assert!(
                confirmations
                    .take_queries(now, 200, |_, _| false)
                    .is_empty()
            );
            assert_eq!(
                confirmations.take_queries(now, 200, |_, _| true).len(),
                expected
            );
        }
    }

    #[test]
    fn the_longest_message_fits_into_a_datagram() {
        let change = (TaskId::from_random([2; _]), PhaseChange::Starting);
        let message = Message {
            kind: MessageKind::Confirmation,
            from: NodeId::from_random([1; _]),
            tasks: vec![change; MAX_TASKS_PER_MESSAGE],
            in_dns: Vec::new(),
            records: vec![RecordSummary(u32::MAX, u64::MAX); MAX_TASKS_PER_MESSAGE],
        };

        // Gossip's datagrams have 1,400 bytes, including its headers and encryption.
        assert!(serde_json::to_vec(&message).unwrap().len() <= 1340);
    }

    #[test]
    fn the_messages_of_version_0_3_lose_no_field() {
        assert_gossip_is_kept::<Message>("0.3", "PhaseMessage");
    }

    #[test]
    fn the_messages_of_version_0_4_lose_no_field() {
        assert_gossip_is_kept::<Message>("0.4", "PhaseMessage");
    }
}
