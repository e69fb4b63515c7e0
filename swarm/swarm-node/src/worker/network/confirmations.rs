//! Asks the other nodes of a task's networks to confirm that their rules reflect its new phase. A
//! task waits for this before it starts next to a service with `allow-from`, before it replaces
//! another task, and before it is stopped. Attachments are treated like tasks here.
//!
//! ```text
//!   the task's node ── Query, again every 100 ms ──▶ other node: the task has the phase in its tables,
//!                   ◀───────────── Confirmation ──              and a later pass of its data plane has succeeded
//! ```
//!
//! Both messages go through the gossip agent, so no manager is needed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use overlay_gossip::{NodeName, tokio::Agent};
use serde::{Deserialize, Serialize};
use swarm_state::{NodeId, TaskId};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::NodeNetwork;

const QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// As many as fit in one datagram.
const MAX_TASKS_PER_MESSAGE: usize = 24;
/// Queries beyond this limit are dropped, which is safe because their senders repeat them.
const MAX_PENDING_QUERIES: usize = 100_000;

/// The changes of this node that wait for confirmations, and the queries of other nodes.
#[derive(Debug, Default)]
pub(in crate::worker) struct Confirmations {
    /// For each change that someone waits for, the nodes that have not confirmed it yet.
    missing: watch::Sender<BTreeMap<Change, BTreeSet<NodeId>>>,
    queries: watch::Sender<BTreeSet<(NodeId, Change)>>,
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

/// A drop guard that stops the queries for a change when its waiter goes away.
struct Waiting<'a> {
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
    /// Waits until each of `nodes` has confirmed a published change. `excused` is polled for nodes to stop
    /// waiting for.
    pub(super) async fn wait(
        &self,
        change: Change,
        nodes: BTreeSet<NodeId>,
        excused: impl Fn() -> BTreeSet<NodeId>,
    ) {
        let mut changes = self.missing.subscribe();
        self.missing.send_modify(|missing| {
            missing.insert(change, &nodes - &excused());
        });
        let _waiting = Waiting {
            confirmations: self,
            change,
        };

        // Nothing notifies us when a node becomes excused, so check again after each interval.
        loop {
            let confirmed =
                changes.wait_for(|missing| missing.get(&change).is_none_or(BTreeSet::is_empty));
            if timeout(QUERY_INTERVAL, confirmed).await.is_ok() {
                return;
            }
            for node in excused() {
                self.confirm(node, &[change]);
            }
        }
    }

    /// Waits until one node's confirmation is no longer missing. It polls, because only the last one notifies.
    pub(super) async fn wait_for_node(&self, change: Change, node: NodeId) {
        while self.missing(change).contains(&node) {
            sleep(QUERY_INTERVAL).await;
        }
    }

    /// The nodes whose confirmation of a change is still awaited.
    pub(in crate::worker) fn missing(&self, change: Change) -> BTreeSet<NodeId> {
        self.missing
            .borrow()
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
            MessageKind::Query => self.queries.send_modify(|queries| {
                let room = MAX_PENDING_QUERIES.saturating_sub(queries.len());
                queries.extend(tasks.into_iter().take(room).map(|task| (from, task)));
            }),
            MessageKind::Confirmation => self.confirm(from, &tasks),
        }
    }

    /// Asks the nodes whose confirmations are missing, until the worker stops.
    pub(in crate::worker) async fn send_queries(&self, agent: &Agent) {
        let mut changes = self.missing.subscribe();
        while changes
            .wait_for(|missing| !missing.is_empty())
            .await
            .is_ok()
        {
            let mut queries = Vec::new();
            for (change, nodes) in self.missing.borrow().iter() {
                queries.extend(nodes.iter().map(|node| (*node, *change)));
            }

            send(agent, MessageKind::Query, queries).await;
            sleep(QUERY_INTERVAL).await;
        }
    }

    /// Answers the queries of other nodes, until the worker stops.
    pub(in crate::worker) async fn answer_queries(&self, agent: &Agent, network: &NodeNetwork) {
        let mut changes = self.queries.subscribe();
        while changes
            .wait_for(|queries| !queries.is_empty())
            .await
            .is_ok()
        {
            let mut queries = self.queries.send_replace(BTreeSet::new());
            queries.retain(|(_, task)| is_applied(network, *task));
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

    pub(super) fn confirm(&self, node: NodeId, changes: &[Change]) {
        // Wake the waiters only when a change has its last confirmation, rather than once for every node.
        self.missing.send_if_modified(|missing| {
            let mut is_any_complete = false;
            for change in changes {
                if let Some(nodes) = missing.get_mut(change) {
                    is_any_complete |= nodes.remove(&node) && nodes.is_empty();
                }
            }
            is_any_complete
        });
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.confirmations.missing.send_modify(|missing| {
            missing.remove(&self.change);
        });
    }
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
    fn the_messages_of_version_0_3_lose_no_field() {
        assert_gossip_is_kept::<Message>("PhaseMessage");
    }
}
