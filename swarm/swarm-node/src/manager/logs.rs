//! Collects the output of tasks from the nodes where they run.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use swarm_state::{NodeId, TaskId};
use tokio::{sync::mpsc, task::JoinSet};

use super::{log_requests::LogChunk, raft_member::Manager};
use crate::rpc::{
    Connection, LogOptions, TaskLine,
    control::{ControlReply, ControlRequest},
    messages::Hello,
    session::LeaderMessage,
};

/// A request that follows the output ends when no line arrives for this long.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const MAX_QUEUED_LINES: usize = 256;
const MAX_LINES_PER_REPLY: usize = 128;

impl Manager {
    /// Output of these tasks from all nodes; a follower gets it through the leader.
    pub(crate) fn logs(
        self: &Arc<Self>,
        tasks: Vec<TaskId>,
        options: LogOptions,
    ) -> mpsc::Receiver<TaskLine> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_LINES);
        let manager = Arc::clone(self);
        tokio::spawn(async move {
            if manager.is_leader() {
                collect(&manager, tasks, options, &sender).await;
            } else {
                let _ = collect_through_leader(&manager, tasks, options, &sender).await;
            }
        });
        receiver
    }
}

async fn collect(
    manager: &Manager,
    tasks: Vec<TaskId>,
    options: LogOptions,
    sender: &mpsc::Sender<TaskLine>,
) {
    let mut tasks_by_node: BTreeMap<NodeId, Vec<TaskId>> = BTreeMap::new();
    manager.read(|state| {
        for id in tasks {
            if let Some(node) = state.task(id).and_then(|task| task.node_id) {
                tasks_by_node.entry(node).or_default().push(id);
            }
        }
    });

    let mut nodes = JoinSet::new();
    for (node, tasks) in tasks_by_node {
        let requested = manager
            .log_requests
            .start(node, |request| LeaderMessage::Logs {
                request,
                tasks,
                options,
            });
        // A node without a session contributes no lines.
        if let Some(chunks) = requested {
            nodes.spawn(forward(chunks, sender.clone()));
        }
    }

    // Dropping `nodes` ends the requests that are still open.
    tokio::select! {
        () = async { while nodes.join_next().await.is_some() {} } => {}
        () = sender.closed() => {}
    }
}

/// Passes on the lines of one node, up to the last one.
async fn forward(mut chunks: mpsc::Receiver<LogChunk>, sender: mpsc::Sender<TaskLine>) {
    while let Some(chunk) = chunks.recv().await {
        for line in chunk.lines {
            if sender.send(line).await.is_err() {
                return;
            }
        }
        if chunk.done {
            return;
        }
    }
}

/// `None` if the connection or the receiver is gone before the last line.
async fn collect_through_leader(
    manager: &Manager,
    tasks: Vec<TaskId>,
    options: LogOptions,
    sender: &mpsc::Sender<TaskLine>,
) -> Option<()> {
    let mut connection = manager.dial(&manager.leader()?, &Hello::Control).await?;
    let request = ControlRequest::Logs { tasks, options };
    connection.send(&request).await.ok()?;

    loop {
        let reply = tokio::select! {
            reply = connection.recv::<ControlReply>(FOLLOW_TIMEOUT) => reply.ok()?,
            () = sender.closed() => return None,
        };
        let ControlReply::Lines { lines, done } = reply else {
            return None;
        };

        for line in lines {
            sender.send(line).await.ok()?;
        }
        if done {
            return Some(());
        }
    }
}

/// Sends the output of tasks to a follower that requested it.
pub(super) async fn stream_to_peer(
    manager: &Arc<Manager>,
    mut connection: Connection,
    tasks: Vec<TaskId>,
    options: LogOptions,
) {
    let (sender, mut lines) = mpsc::channel(MAX_QUEUED_LINES);
    let manager = Arc::clone(manager);
    let collector = tokio::spawn(async move { collect(&manager, tasks, options, &sender).await });

    let mut batch = Vec::new();
    loop {
        let received = tokio::select! {
            received = lines.recv_many(&mut batch, MAX_LINES_PER_REPLY) => received,
            // The follower sends nothing more: this returns when it closes the connection.
            _ = connection.recv_bytes(FOLLOW_TIMEOUT) => 0,
        };
        if received == 0 {
            break;
        }

        let reply = ControlReply::Lines {
            lines: std::mem::take(&mut batch),
            done: false,
        };
        if connection.send(&reply).await.is_err() {
            break;
        }
    }

    collector.abort();
    let last = ControlReply::Lines {
        lines: Vec::new(),
        done: true,
    };
    let _ = connection.send(&last).await;
}
