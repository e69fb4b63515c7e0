//! Sends the output of local tasks to the leader, on request.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use swarm_state::{NodeId, TaskId};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::sleep,
};

use super::shared::Worker;
use crate::{
    rpc::{LogOptions, TaskLine, session::WorkerMessage},
    runtime::{LogReader, Stream},
};

const MAX_LINES_PER_MESSAGE: usize = 64;
/// Interval in which new output is read for requests that follow it.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

/// The requests for output in one session. They end with it.
pub(super) struct LogStreams {
    worker: Arc<Worker>,
    messages: mpsc::Sender<WorkerMessage>,
    tasks: JoinSet<()>,
    handles: BTreeMap<u64, AbortHandle>,
}

impl LogStreams {
    /// `messages` are sent to the leader.
    pub(super) fn new(worker: Arc<Worker>, messages: mpsc::Sender<WorkerMessage>) -> Self {
        Self {
            worker,
            messages,
            tasks: JoinSet::new(),
            handles: BTreeMap::new(),
        }
    }

    pub(super) fn start(&mut self, request: u64, tasks: Vec<TaskId>, options: LogOptions) {
        while self.tasks.try_join_next().is_some() {}
        self.handles.retain(|_, handle| !handle.is_finished());
        let (worker, messages) = (Arc::clone(&self.worker), self.messages.clone());
        let handle = self.tasks.spawn(async move {
            let _ = send_output(&worker, &messages, request, tasks, options).await;
            let _ = messages
                .send(WorkerMessage::Logs {
                    request,
                    lines: Vec::new(),
                    done: true,
                })
                .await;
        });
        self.handles.insert(request, handle);
    }

    pub(super) fn stop(&mut self, request: u64) {
        if let Some(handle) = self.handles.remove(&request) {
            handle.abort();
        }
    }
}

/// `None` if the session ended first.
async fn send_output(
    worker: &Worker,
    messages: &mpsc::Sender<WorkerMessage>,
    request: u64,
    tasks: Vec<TaskId>,
    options: LogOptions,
) -> Option<()> {
    let node = worker.cluster.assignment()?.node;
    let mut readers: Vec<(TaskId, LogReader)> = tasks
        .into_iter()
        .filter_map(|task| Some((task, worker.runtime.logs(task.as_str()).ok()?)))
        .collect();
    let mut tail = options.tail;
    loop {
        let mut lines: Vec<TaskLine> = Vec::new();
        for (task, reader) in &mut readers {
            let mut new = read_lines(reader, *task, node, options);
            if let Some(tail) = tail {
                new.drain(..new.len().saturating_sub(tail));
            }
            lines.extend(new);
        }
        for lines in lines.chunks(MAX_LINES_PER_MESSAGE) {
            messages
                .send(WorkerMessage::Logs {
                    request,
                    lines: lines.to_vec(),
                    done: false,
                })
                .await
                .ok()?;
        }
        if !options.follow {
            return Some(());
        }
        tail = None; // applies to earlier output only
        sleep(FOLLOW_INTERVAL).await;
    }
}

fn read_lines(
    reader: &mut LogReader,
    task: TaskId,
    node: NodeId,
    options: LogOptions,
) -> Vec<TaskLine> {
    let mut lines = Vec::new();
    while let Ok(Some(entry)) = reader.next_entry() {
        let is_selected = match entry.stream {
            Stream::Stdout => options.stdout,
            Stream::Stderr => options.stderr,
        };
        if is_selected && entry.at_ns >= options.since_ns {
            lines.push(TaskLine {
                task,
                node,
                stream: entry.stream,
                at_ns: entry.at_ns,
                line: entry.line,
            });
        }
    }
    lines
}
