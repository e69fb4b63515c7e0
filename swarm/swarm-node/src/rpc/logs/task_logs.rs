//! The output of tasks, as a program reads it.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{StreamExt, stream::BoxStream};

use super::{LogItem, TaskLine};

/// The stream returned by [`RawNode::logs`](crate::node::RawNode::logs). Dropping it cancels the request.
pub struct TaskLogs {
    items: BoxStream<'static, LogItem>,
}

impl TaskLogs {
    pub(crate) fn new(items: BoxStream<'static, LogItem>) -> Self {
        Self {
            items: items.fuse().boxed(),
        }
    }

    /// The next line, or the next gap; `None` at the end.
    pub async fn next(&mut self) -> Option<LogItem> {
        self.items.next().await
    }

    /// The next line; `None` at the end. It skips gaps, which [`next`](Self::next) returns.
    pub async fn recv(&mut self) -> Option<TaskLine> {
        loop {
            if let LogItem::Line(line) = self.items.next().await? {
                return Some(line);
            }
        }
    }
}

impl futures_util::Stream for TaskLogs {
    type Item = LogItem;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<LogItem>> {
        self.items.poll_next_unpin(cx)
    }
}

impl fmt::Debug for TaskLogs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskLogs").finish_non_exhaustive()
    }
}
