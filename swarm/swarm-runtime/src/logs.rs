//! The output of tasks, independent of where a runtime stores it.

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{
    StreamExt, future,
    stream::{self, BoxStream},
};
pub use swarm_state::logs::{LogOptions, Stream};

/// A task's log lines, oldest first, as returned by [`TaskRuntime::logs`](crate::TaskRuntime::logs).
///
/// This is a [`futures_util::Stream`]. The node stops reading at the first error, and drops the
/// reader when its client disconnects.
pub struct LogReader {
    entries: BoxStream<'static, io::Result<LogEntry>>,
}

impl LogReader {
    /// Wraps a source that has already applied the [`LogOptions`], such as a container engine.
    pub fn new(entries: impl stream::Stream<Item = io::Result<LogEntry>> + Send + 'static) -> Self {
        Self {
            entries: entries.boxed(),
        }
    }

    /// A reader that applies `options` to the complete output of a task.
    ///
    /// `earlier` are the lines that the task has written so far. `later` yields those that it
    /// writes from now on; it is read only with [`follow`](LogOptions::follow).
    ///
    /// ```
    /// use futures_util::stream;
    /// use swarm_runtime::{LogEntry, LogOptions, LogReader, Stream};
    ///
    /// let earlier = [LogEntry::new(1, Stream::Stdout, "ready\n")];
    /// let mut options = LogOptions::ALL;
    /// options.tail = Some(10);
    /// let reader = LogReader::select(options, earlier, stream::empty());
    /// # drop(reader);
    /// ```
    pub fn select(
        options: LogOptions,
        earlier: impl IntoIterator<Item = LogEntry>,
        later: impl stream::Stream<Item = LogEntry> + Send + 'static,
    ) -> Self {
        let mut selected: Vec<LogEntry> = earlier
            .into_iter()
            .filter(|entry| entry.is_selected_by(options))
            .collect();
        if let Some(tail) = options.tail {
            selected.drain(..selected.len().saturating_sub(tail));
        }

        let earlier = stream::iter(selected);
        if !options.follow {
            return Self::new(earlier.map(Ok));
        }

        let later = later.filter(move |entry| future::ready(entry.is_selected_by(options)));
        Self::new(earlier.chain(later).map(Ok))
    }
}

impl stream::Stream for LogReader {
    type Item = io::Result<LogEntry>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.entries.poll_next_unpin(context)
    }
}

impl fmt::Debug for LogReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogReader").finish_non_exhaustive()
    }
}

/// One line of output.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct LogEntry {
    /// The timestamp, in nanoseconds since the Unix epoch.
    pub at_ns: u64,
    /// The stream to which the program wrote it.
    pub stream: Stream,
    /// The line with its line feed. A runtime splits lines of more than 16 KiB, as Docker does.
    pub line: Vec<u8>,
}

impl LogEntry {
    /// Creates an entry for one line of output.
    #[must_use]
    pub fn new(at_ns: u64, stream: Stream, line: impl Into<Vec<u8>>) -> Self {
        Self {
            at_ns,
            stream,
            line: line.into(),
        }
    }

    pub(crate) fn is_selected_by(&self, options: LogOptions) -> bool {
        let is_selected_stream = match self.stream {
            Stream::Stdout => options.stdout,
            Stream::Stderr => options.stderr,
        };
        is_selected_stream && self.at_ns >= options.since_ns
    }
}
