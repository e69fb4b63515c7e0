//! The output of tasks as it travels between nodes.

use serde::{Deserialize, Serialize};
use swarm_state::{NodeId, TaskId};

use crate::runtime::Stream;

/// Which part of the tasks' output to read.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct LogOptions {
    /// Whether to wait for further lines after the last one.
    pub follow: bool,
    /// Number of lines to read from the end of each task's output; `None`: all.
    pub tail: Option<usize>,
    /// Skips lines older than this, in nanoseconds since 1970.
    pub since_ns: u64,
    /// Whether to read stdout.
    pub stdout: bool,
    /// Whether to read stderr.
    pub stderr: bool,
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
