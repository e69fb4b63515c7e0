//! Reads the output of local tasks.

use std::future;

use futures_util::{Stream, StreamExt};
use swarm_runtime::LogReader;
use swarm_state::{NodeId, TaskId};

use crate::{
    config::NodeConfig,
    rpc::{LogItem, LogOptions, TaskLine, logs::merge},
};

/// The merged output of these tasks.
pub(in crate::worker) async fn output(
    config: &NodeConfig,
    node: NodeId,
    tasks: Vec<TaskId>,
    options: LogOptions,
) -> impl Stream<Item = LogItem> + use<> {
    let mut readers = Vec::new();
    for task in tasks {
        // A task that has not started, or that was removed, has no log.
        if let Some(runtime) = &config.runtime
            && let Ok(reader) = runtime.logs(task.as_str(), options).await
        {
            readers.push(task_lines(reader, task, node).boxed());
        }
    }
    merge(readers, options)
}

/// The lines of a reader, up to its first error, which becomes a gap.
fn task_lines(reader: LogReader, task: TaskId, node: NodeId) -> impl Stream<Item = LogItem> {
    reader.scan(false, move |has_failed, entry| {
        if *has_failed {
            return future::ready(None);
        }

        *has_failed = entry.is_err();
        future::ready(Some(match entry {
            Ok(entry) => LogItem::Line(TaskLine {
                task,
                node,
                stream: entry.stream,
                at_ns: entry.at_ns,
                line: entry.line,
            }),
            Err(error) => LogItem::Gap {
                tasks: vec![task],
                reason: format!("node {node} cannot read the log: {error}"),
            },
        }))
    })
}
