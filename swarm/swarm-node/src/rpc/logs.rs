//! The output of tasks as it travels between nodes.

use serde::{Deserialize, Serialize};
pub use swarm_runtime::LogOptions;
use swarm_runtime::Stream;
use swarm_state::{NodeId, TaskId};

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
