//! Connections to managers: TLS 1.3, length-delimited frames, one purpose per connection.
//!
//! ```text
//!   Connection::dial ── handshake ──▶ Listener::accept ──▶ Accepted { connection, hello }
//!        │                               rejects and counts unauthorised peers
//!        ├── first frame: Hello (the purpose of the connection); between nodes with a greeting
//!        └── then messages of that purpose, as JSON (or raw bytes) in frames of 64 KiB
//! ```
//!
//! | purpose | messages |
//! |---|---|
//! | certificates | [`messages`], requested by [`enrollment`] |
//! | a worker's session with the leader | `session` |
//! | requests that managers forward to the leader | `control` |
//! | the output of tasks, from the leader to another manager | `logs` |
//! | Raft | raw bytes of `overlay-raft` |
//!
//! The receiver limits the length of a message according to who sends it:
//!
//! | sender | limit |
//! |---|---|
//! | anyone, until the purpose of the connection has been authorised | 64 KiB |
//! | a member, for its registration | 256 KiB |
//! | a worker, in its session | 4 MiB, plus 4 KiB for each node of the cluster |
//! | a manager | none, because assignments and snapshots grow with the cluster |
//!
//! Messages are JSON, so that a new version can add fields while an older one still runs.

mod connection;
#[cfg(feature = "manager")]
pub(crate) mod control;
pub mod enrollment;
mod frames;
pub(crate) mod greeting;
#[cfg(feature = "manager")]
mod listener;
pub(crate) mod logs;
pub mod messages;
pub(crate) mod questions;
#[cfg(test)]
pub(crate) mod samples;
pub(crate) mod session;

pub use connection::{Connection, DialError};
pub use enrollment::EnrollmentError;
#[cfg(feature = "unstable")]
pub use frames::Frames;
pub use frames::{FrameError, FrameReader, FrameWriter};
#[cfg(feature = "unstable")]
pub use listener::ListenerStats;
#[cfg(feature = "manager")]
pub use listener::{Accepted, Listener, ListenerHandle};
#[cfg(feature = "unstable")]
pub use logs::TaskLine;
#[cfg(feature = "unstable")]
pub use logs::TaskLogs;
pub use logs::{LogItem, LogOptions};

pub use swarm_io::addresses::DialTarget;
