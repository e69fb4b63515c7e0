//! Requests for task logs. They are defined here because every node relays them, even one without a
//! runtime.

use serde::{Deserialize, Serialize};

/// Which part of a task's output to read. The default selects no stream.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct LogOptions {
    /// Whether to wait for further lines after the last one.
    pub follow: bool,
    /// How many of the most recent lines to start with, or `None` for all of them.
    pub tail: Option<usize>,
    /// Skips lines older than this, in nanoseconds since 1970.
    pub since_ns: u64,
    /// Whether to read stdout.
    pub stdout: bool,
    /// Whether to read stderr.
    pub stderr: bool,
}

impl LogOptions {
    /// Everything that a task has written so far, on both streams.
    pub const ALL: Self = Self {
        follow: false,
        tail: None,
        since_ns: 0,
        stdout: true,
        stderr: true,
    };
}

/// The output stream that a line was written to.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Stream {
    /// 1 or 2, as in the log frames of the Engine API.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Stdout => 1,
            Self::Stderr => 2,
        }
    }
}
