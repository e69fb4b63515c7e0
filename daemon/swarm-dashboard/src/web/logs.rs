//! Recent log output from a service.

use std::cmp::Reverse;
use std::time::Duration;

use serde::Serialize;
use swarm_node::{
    Node,
    runtime::Stream,
    unstable::{LogItem, LogOptions, RequestError, TaskId, TaskLine, TaskLogs},
};
use swarm_state::object::Task;
use swarm_state::{ServiceId, State};
use tokio::time::timeout;

use super::terminal::plain_text;

#[derive(Debug, Default, Serialize)]
pub(super) struct RecentLogs {
    /// Log lines, oldest first.
    lines: Vec<Line>,
    /// Explanations for any missing lines.
    gaps: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Line {
    task: TaskId,
    /// The timestamp, in Unix milliseconds.
    at: u64,
    is_stderr: bool,
    text: String,
}

/// Fetches recent log lines from `task`, or from the service's newest tasks if `task` is empty.
pub(super) async fn recent(
    node: &Node,
    service: &str,
    task: &str,
) -> Result<RecentLogs, RequestError> {
    let mut tasks = node.raw().read(|state| {
        let service = state.find_service(service);
        service.map(|service| newest_tasks(state, service.id))
    })??;

    let mut logs = RecentLogs::default();
    if !task.is_empty() {
        tasks.retain(|id| id.as_str() == task);
    }
    if tasks.len() > MAX_TASKS {
        tasks.truncate(MAX_TASKS);
        logs.gaps.push(format!(
            "these are the newest {MAX_TASKS} tasks; select a task to see another one"
        ));
    }

    let mut options = LogOptions::ALL;
    options.tail = Some(MAX_LINES / tasks.len().max(1));
    let source = node.raw().logs(tasks, options).await?;
    if timeout(TIMEOUT, logs.read(source)).await.is_err() {
        logs.gaps.push("a node has not answered in time".to_owned());
    }

    // Lines from different tasks arrive in no particular order.
    logs.lines.sort_by_key(|line| line.at);
    Ok(logs)
}

fn newest_tasks(state: &State, service: ServiceId) -> Vec<TaskId> {
    let mut tasks: Vec<&Task> = state.tasks_of(service).collect();
    tasks.sort_by_key(|task| Reverse(task.meta.created_at));
    tasks.into_iter().map(|task| task.id).collect()
}

impl RecentLogs {
    async fn read(&mut self, mut source: TaskLogs) {
        // Enforce the limit here too, since a worker could send more than we asked for.
        while self.lines.len() < MAX_LINES
            && let Some(item) = source.next().await
        {
            match item {
                LogItem::Line(line) => self.lines.push(Line::new(&line)),
                LogItem::Gap { reason, .. } => self.gaps.push(reason),
            }
        }
    }
}

impl Line {
    fn new(line: &TaskLine) -> Self {
        let bytes = line.line.get(..MAX_LINE_LEN).unwrap_or(&line.line);
        Self {
            task: line.task,
            at: line.at_ns / 1_000_000,
            is_stderr: line.stream == Stream::Stderr,
            text: plain_text(&String::from_utf8_lossy(bytes)),
        }
    }
}

const MAX_TASKS: usize = 10;
const MAX_LINES: usize = 200;
/// Lines are truncated to this many bytes.
const MAX_LINE_LEN: usize = 2000;
const TIMEOUT: Duration = Duration::from_secs(3);
