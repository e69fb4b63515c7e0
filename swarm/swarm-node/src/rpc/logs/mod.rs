//! Streams task logs between nodes, multiplexing any number of requests over one connection.
//!
//! ```text
//!   client ── Start ──────────────────▶ server
//!          ◀───── up to WINDOW batches ─
//!          ── Credit, per batch read ─▶
//!          ◀──────── one more batch ────
//!          ── Stop ───────────────────▶
//! ```
//!
//! Each request has its own credits. A reader that pauses therefore loses nothing, occupies at most
//! a window of memory, and delays neither other requests nor the heartbeats of the connection.

#[cfg(feature = "manager")]
mod client;
#[cfg(feature = "manager")]
mod merge;
mod server;
#[cfg(feature = "unstable")]
mod task_logs;

use serde::{Deserialize, Serialize};
pub use swarm_state::logs::LogOptions;
use swarm_state::{NodeId, TaskId, logs::Stream};

#[cfg(feature = "unstable")]
pub(crate) use client::WeakLogClient;
#[cfg(feature = "manager")]
pub(crate) use client::{LogClient, LogInbox, LogOutbox, RemoteLogs};
#[cfg(feature = "manager")]
pub(crate) use merge::merge;
pub(crate) use server::serve;
#[cfg(feature = "unstable")]
pub use task_logs::TaskLogs;

/// An item in a log stream.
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
    #[serde(with = "base64_text")]
    pub line: Vec<u8>,
}

/// A client-to-server message. Request ids are chosen by the client.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogRequest {
    /// Requests the output of tasks, and grants [`WINDOW`] credits.
    Start {
        request: u64,
        tasks: Vec<TaskId>,
        options: LogOptions,
    },
    /// Allows one more batch.
    Credit {
        request: u64,
    },
    Stop {
        request: u64,
    },
}

/// From the server to the client. Each batch uses up one credit of its request.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct LogBatch {
    request: u64,
    pub(crate) items: Vec<LogItem>,
    pub(crate) is_last: bool,
}

impl LogItem {
    /// Includes an allowance for the fields around the text, so that empty lines fill a batch too.
    fn approximate_len(&self) -> usize {
        128 + match self {
            Self::Line(line) => line.line.len(),
            Self::Gap { reason, .. } => reason.len(),
        }
    }
}

/// Encodes lines as base64. Task output need not be UTF-8, and a JSON array of numbers would be up to four times as
/// large.
mod base64_text {
    use base64::{Engine, engine::general_purpose::STANDARD};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map_err(Error::custom)
    }
}

/// The number of batches per request that may be in flight or waiting for the reader.
const WINDOW: usize = 4;
/// A batch is sent once it reaches this many bytes, so the last item may overshoot.
const BATCH_LEN: usize = 32 << 10;

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures_util::{StreamExt, stream};
    use tokio::sync::mpsc;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_paused_reader_loses_nothing_and_holds_up_only_its_own_source() {
        const LINES: u64 = 5000;
        let produced = AtomicU64::new(0);
        let open = |_, _| {
            stream::iter(0..LINES).map(|at_ns| {
                produced.fetch_add(1, Ordering::Relaxed);
                line(at_ns)
            })
        };

        let (client, mut outbox, inbox) = LogClient::new();
        let (request_sender, requests) = mpsc::channel(1);
        let (batch_sender, mut batches) = mpsc::channel(1);
        let connection = async {
            tokio::join!(
                serve(requests, batch_sender, open),
                async {
                    while let Some(request) = outbox.next().await {
                        request_sender.send(request).await.unwrap();
                    }
                },
                async {
                    while let Some(batch) = batches.recv().await {
                        inbox.deliver(batch);
                    }
                },
            )
        };

        let readers = async {
            let paused = client.start(Vec::new(), LogOptions::default());
            let active = client.start(Vec::new(), LogOptions::default());
            assert_eq!(read_times(active).await, Vec::from_iter(0..LINES));

            let read_ahead = produced.load(Ordering::Relaxed) - LINES;
            assert!(
                read_ahead * 1000 <= (WINDOW * BATCH_LEN) as u64,
                "{read_ahead}"
            );
            assert_eq!(read_times(paused).await, Vec::from_iter(0..LINES));
        };
        tokio::select! {
            _ = connection => panic!("the connection has ended"),
            () = readers => {}
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_peer_that_ignores_its_credits_loses_the_request() {
        let (client, mut outbox, inbox) = LogClient::new();
        let mut remote = client.start(Vec::new(), LogOptions::default());
        let Some(LogRequest::Start { request, .. }) = outbox.next().await else {
            panic!("no request was sent");
        };

        for _ in 0..100 {
            inbox.deliver(LogBatch {
                request,
                items: vec![line(0)],
                is_last: false,
            });
        }
        for _ in 0..WINDOW {
            assert!(remote.next().await.is_some());
        }
        assert!(remote.next().await.is_none());
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn credits_do_not_pile_up_for_a_peer_that_sends_without_reading() {
        let (client, mut outbox, inbox) = LogClient::new();
        let mut remote = client.start(Vec::new(), LogOptions::default());
        let Some(LogRequest::Start { request, .. }) = outbox.next().await else {
            panic!("no request was sent");
        };

        // The reader keeps up, but none of its credits is sent.
        for count in 0..=WINDOW {
            inbox.deliver(LogBatch {
                request,
                items: vec![line(0)],
                is_last: false,
            });
            assert_eq!(remote.next().await.is_some(), count < WINDOW);
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn logs_are_merged_by_time_without_reading_them_to_their_end() {
        let sources = vec![
            stream::iter((10..).step_by(10)).map(line).boxed(),
            stream::empty().boxed(),
            stream::iter([1, 2, 10, 25]).map(line).boxed(),
        ];

        let mut merged = merge(sources, LogOptions::ALL);
        for expected in [1, 2, 10, 10, 20, 25, 30, 40] {
            let item = merged.next().await;
            assert!(matches!(item, Some(LogItem::Line(line)) if line.at_ns == expected));
        }
    }

    #[test]
    fn a_binary_line_takes_little_more_than_its_length() {
        let json = serde_json::to_vec(&line(0)).unwrap();
        assert!(json.len() < 1500, "{}", json.len());

        let parsed = serde_json::from_slice(&json).unwrap();
        assert!(matches!(parsed, LogItem::Line(line) if line.line == [0xff; 1000]));
    }

    fn line(at_ns: u64) -> LogItem {
        LogItem::Line(TaskLine {
            task: TaskId::from_random([1; 16]),
            node: NodeId::from_random([2; 16]),
            stream: Stream::Stdout,
            at_ns,
            line: vec![0xff; 1000],
        })
    }

    async fn read_times(mut remote: RemoteLogs) -> Vec<u64> {
        let mut times = Vec::new();
        loop {
            let batch = remote.next().await.unwrap();
            for item in batch.items {
                if let LogItem::Line(line) = item {
                    times.push(line.at_ns);
                }
            }
            if batch.is_last {
                return times;
            }
        }
    }
}
