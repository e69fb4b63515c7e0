//! The output of tasks as it travels between nodes.

use serde::{Deserialize, Serialize};
pub use swarm_runtime::LogOptions;
use swarm_runtime::Stream;
use swarm_state::{NodeId, TaskId};
use tokio::sync::mpsc;

/// The answer to [`Node::logs`](crate::Node::logs). Dropping it ends the request.
#[derive(Debug)]
pub struct TaskLogs {
    pub(crate) items: mpsc::Receiver<LogItem>,
}

impl TaskLogs {
    /// The next line, or the next gap; `None` at the end.
    pub async fn next(&mut self) -> Option<LogItem> {
        self.items.recv().await
    }

    /// The next line; `None` at the end. It skips gaps, which [`next`](Self::next) returns.
    pub async fn recv(&mut self) -> Option<TaskLine> {
        loop {
            if let LogItem::Line(line) = self.next().await? {
                return Some(line);
            }
        }
    }
}

/// A part of the output of tasks.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LogItem {
    /// A line.
    Line(TaskLine),
    /// The rest of the output of these tasks is missing.
    Gap {
        /// The tasks.
        tasks: Vec<TaskId>,
        /// Why, such as `node … is not available`.
        reason: String,
    },
}

/// A line that a task wrote.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TaskLine {
    /// The task.
    pub task: TaskId,
    /// The node where the task runs.
    pub node: NodeId,
    /// stdout or stderr.
    pub stream: Stream,
    /// Time of the line, in nanoseconds since 1970.
    pub at_ns: u64,
    /// The line with its line feed.
    pub line: Vec<u8>,
}
