//! A runtime outside of this crate can provide logs.

use std::{io, sync::Mutex, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use swarm_runtime::{
    LaunchSpec, LogEntry, LogOptions, LogReader, NetNs, RunningTask, RuntimeError, Stream,
    TaskExit, TaskRuntime,
};
use tokio::sync::mpsc;

#[test]
fn without_follow_the_log_ends_after_the_earlier_lines() {
    let runtime = MemoryRuntime::with_four_lines();
    let mut reader = runtime
        .logs("task", LogOptions::ALL)
        .now_or_never()
        .unwrap()
        .unwrap();
    runtime.write(5, Stream::Stdout);

    assert_eq!(available(&mut reader), [1, 2, 3, 4]);
    assert!(reader.next().now_or_never().unwrap().is_none());
}

#[test]
fn tail_counts_only_the_selected_lines() {
    let runtime = MemoryRuntime::with_four_lines();
    for (tail, expected) in [(0, &[][..]), (1, &[3]), (9, &[1, 3])] {
        let mut options = LogOptions::ALL;
        options.tail = Some(tail);
        options.stderr = false;
        let mut reader = runtime
            .logs("task", options)
            .now_or_never()
            .unwrap()
            .unwrap();
        assert_eq!(available(&mut reader), expected, "tail {tail}");
    }
}

#[test]
fn since_includes_a_line_with_that_time() {
    let runtime = MemoryRuntime::with_four_lines();
    let mut options = LogOptions::ALL;
    options.since_ns = 3;
    let mut reader = runtime
        .logs("task", options)
        .now_or_never()
        .unwrap()
        .unwrap();
    assert_eq!(available(&mut reader), [3, 4]);
}

#[test]
fn follow_waits_for_later_lines_and_tail_does_not_limit_them() {
    let runtime = MemoryRuntime::with_four_lines();
    let mut options = LogOptions::ALL;
    options.follow = true;
    options.tail = Some(1);
    options.stdout = false;
    let mut reader = runtime
        .logs("task", options)
        .now_or_never()
        .unwrap()
        .unwrap();
    assert_eq!(available(&mut reader), [4]);
    assert!(reader.next().now_or_never().is_none(), "the reader waits");

    runtime.write(5, Stream::Stderr);
    runtime.write(6, Stream::Stdout);
    runtime.write(7, Stream::Stderr);
    assert_eq!(available(&mut reader), [5, 7]);
}

#[test]
fn a_source_that_selects_by_itself_can_report_an_error() {
    let items = [Ok(entry(1, Stream::Stdout)), Err(io::Error::other("gone"))];
    let reader = LogReader::new(stream::iter(items));

    let read: Vec<_> = reader.collect().now_or_never().unwrap();
    assert!(matches!(read[..], [Ok(_), Err(_)]), "{read:?}");
}

#[test]
fn the_readme_shows_the_example() {
    let example = include_str!("../../examples/echo.rs");
    let (_, code) = example.split_once("\n\n").unwrap();
    assert!(include_str!("../../README.md").contains(code));
}

/// Keeps the output of one task in memory.
#[derive(Debug, Default)]
struct MemoryRuntime {
    lines: Mutex<Vec<LogEntry>>,
    followers: Mutex<Vec<mpsc::UnboundedSender<LogEntry>>>,
}

impl MemoryRuntime {
    /// Lines 1 and 3 are on stdout, 2 and 4 on stderr.
    fn with_four_lines() -> Self {
        let runtime = Self::default();
        for at_ns in [1, 3] {
            runtime.write(at_ns, Stream::Stdout);
            runtime.write(at_ns + 1, Stream::Stderr);
        }
        runtime
    }

    fn write(&self, at_ns: u64, stream: Stream) {
        self.lines.lock().unwrap().push(entry(at_ns, stream));
        for follower in self.followers.lock().unwrap().iter() {
            let _ = follower.send(entry(at_ns, stream));
        }
    }
}

impl TaskRuntime for MemoryRuntime {
    fn logs<'a>(&'a self, _: &'a str, options: LogOptions) -> BoxFuture<'a, io::Result<LogReader>> {
        let (follower, mut receiver) = mpsc::unbounded_channel();
        self.followers.lock().unwrap().push(follower);

        let earlier = self.lines.lock().unwrap().clone();
        let later = stream::poll_fn(move |context| receiver.poll_recv(context));
        let reader = LogReader::select(options, earlier, later);
        async { Ok(reader) }.boxed()
    }

    fn check(&self, _: &LaunchSpec) -> Result<(), RuntimeError> {
        unreachable!("the tests only read logs")
    }

    fn start<'a>(
        &'a self,
        _: &'a LaunchSpec,
        _: &'a NetNs,
    ) -> BoxFuture<'a, Result<RunningTask, RuntimeError>> {
        unreachable!("the tests only read logs")
    }

    fn wait<'a>(&'a self, _: &'a str) -> BoxFuture<'a, TaskExit> {
        unreachable!("the tests only read logs")
    }

    fn stop<'a>(&'a self, _: &'a str, _: &'a str, _: Duration) -> BoxFuture<'a, TaskExit> {
        unreachable!("the tests only read logs")
    }

    fn remove<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ()> {
        async {}.boxed()
    }
}

fn entry(at_ns: u64, stream: Stream) -> LogEntry {
    LogEntry::new(at_ns, stream, b"line\n")
}

/// The times of the lines that can be read without waiting.
fn available(reader: &mut LogReader) -> Vec<u64> {
    let mut times = Vec::new();
    while let Some(Some(entry)) = reader.next().now_or_never() {
        times.push(entry.unwrap().at_ns);
    }
    times
}
