//! Collects the output of tasks from the nodes where they run.
//!
//! ```text
//!   reader ── follower ── one connection for all its requests ──▶ leader ── sessions ──▶ workers
//! ```
//!
//! Both hops use [`rpc::logs`](crate::rpc::logs), and nothing is read ahead of its credits, so a slow
//! reader slows down the workers' reading instead of filling a manager's memory.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use serde::Serialize;
use swarm_io::Progress;
use swarm_state::{NodeId, TaskId, object::TaskState};
use tokio::{sync::mpsc, time::timeout};

use super::raft_member::ManagerCore;
use crate::rpc::{
    Connection, FrameWriter, LogItem, LogOptions,
    logs::{self, LogBatch, RemoteLogs},
};

/// How long to wait for a node's next batch, or for any message from the other manager.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// An idle connection carries a `null` message this often, so that it doesn't hit `ANSWER_TIMEOUT`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

impl ManagerCore {
    /// Sends one request to each node that has some of these tasks.
    pub(super) fn collect_logs(
        &self,
        mut tasks: Vec<TaskId>,
        options: LogOptions,
    ) -> BoxStream<'static, LogItem> {
        let mut tasks_by_node: BTreeMap<NodeId, Vec<TaskId>> = BTreeMap::new();
        self.read(|state| {
            // Of two lines with the same time, that of the older task comes first.
            tasks.sort_by_key(|id| state.task(*id).map(|task| task.meta.created_at));

            // Tasks that were never assigned, or were rejected, have no output to ask for.
            for id in tasks {
                if let Some(task) = state.task(id)
                    && let Some(node) = task.node_id
                    && task.status.state != TaskState::Rejected
                    && task.status.state >= TaskState::Assigned
                {
                    tasks_by_node.entry(node).or_default().push(id);
                }
            }
        });

        // A followed task may stay quiet indefinitely, so the timeout applies only to one-off reads.
        let nodes = tasks_by_node.into_iter().map(|(node, tasks)| {
            let client = self.node_requests.logs(node);
            let remote = client.map(|client| client.start(tasks.clone(), options));
            let source = Source {
                name: format!("node {node}"),
                tasks,
                progress: self.node_requests.progress(node),
                timeout: if options.follow {
                    Duration::MAX
                } else {
                    ANSWER_TIMEOUT
                },
            };
            source.read(remote)
        });
        logs::merge(nodes.collect(), options)
    }
}

/// The peer that answers a request.
pub(super) struct Source {
    pub(super) name: String,
    pub(super) tasks: Vec<TaskId>,
    pub(super) progress: Progress,
    pub(super) timeout: Duration,
}

impl Source {
    /// The peer's items, followed by a gap if they are incomplete. `remote` is `None` if there is no
    /// connection to it.
    pub(super) fn read(self, remote: Option<RemoteLogs>) -> BoxStream<'static, LogItem> {
        // The state becomes `None` after the last batch or an error, which ends the stream.
        let batches = stream::unfold(Some((self, remote)), |reading| async move {
            let (source, mut remote) = reading?;
            Some(match source.next_batch(remote.as_mut()).await {
                Ok(batch) => (batch.items, (!batch.is_last).then_some((source, remote))),
                Err(problem) => {
                    let reason = format!("{} {problem}", source.name);
                    let tasks = source.tasks;
                    (vec![LogItem::Gap { tasks, reason }], None)
                }
            })
        });
        batches.flat_map(stream::iter).boxed()
    }

    async fn next_batch(&self, remote: Option<&mut RemoteLogs>) -> Result<LogBatch, &'static str> {
        let remote = remote.ok_or("is not available")?;
        let batch = self.progress.timeout(self.timeout, remote.next()).await;
        batch
            .map_err(|_| "does not answer")?
            .ok_or("is not available")
    }
}

/// Serves the requests of a follower until it closes the connection.
pub(super) async fn serve_follower(manager: &ManagerCore, mut connection: Connection) {
    connection.accept_any_length();
    let (mut reader, writer) = connection.split();
    let (request_sender, requests) = mpsc::channel(1);
    let (batch_sender, mut batches) = mpsc::channel::<LogBatch>(1);

    let receive_requests = async {
        while let Ok(message) = reader.recv(ANSWER_TIMEOUT).await {
            if let Some(request) = message {
                let _ = request_sender.send(request).await;
            }
        }
    };
    let serve_requests = logs::serve(requests, batch_sender, |tasks, options| {
        manager.collect_logs(tasks, options)
    });
    tokio::select! {
        () = receive_requests => {}
        () = serve_requests => {}
        () = send_all(writer, stream::poll_fn(move |cx| batches.poll_recv(cx)).boxed()) => {}
    }
}

/// Sends messages, and keepalives between them, until they end or the connection fails.
pub(super) async fn send_all<T: Serialize>(
    mut writer: FrameWriter,
    mut messages: BoxStream<'static, T>,
) {
    loop {
        // `None` is the keepalive, and is sent as `null`.
        let message = match timeout(KEEPALIVE_INTERVAL, messages.next()).await {
            Ok(Some(message)) => Some(message),
            Ok(None) => return,
            Err(_elapsed) => None,
        };
        if writer.send(&message).await.is_err() {
            return;
        }
    }
}
