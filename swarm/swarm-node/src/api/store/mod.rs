//! A small replicated key-value store for your orchestrator's own state.
//!
//! It lives in the managers' Raft log, so it is part of their backups. It is meant for metadata such as jobs,
//! placements and status, and is not a database.
//!
//! ```no_run
//! # async fn example(node: swarm_node::Node) -> Result<(), swarm_node::Error> {
//! // On any manager:
//! node.store().put("jobs/web", "nginx").await?;
//!
//! // On every node:
//! let mut jobs = node.store().watch("jobs/");
//! loop {
//!     jobs.next().await?;
//!     for job in jobs.entries() {
//!         println!("{} should run", job.key);
//!     }
//! }
//! # }
//! ```
//!
//! # Areas
//!
//! | keys | written by | read by | limit |
//! |---|---|---|---|
//! | below [`MANAGERS_PREFIX`] | the managers | the managers | 16 MiB |
//! | below a node's [`inbox_prefix`] | the managers | that node and the managers | 512 KiB per node |
//! | below a node's [`outbox_prefix`] | that node and the managers | the same | 512 KiB per node |
//! | all that do not start with `private/` | the managers | every node | 16 MiB |
//!
//! A key has 1 to 512 bytes and no control characters, a value has at most 128 KiB, and a [`Batch`] at most
//! 512 KiB. Each key counts with its length, that of its value, and another 64 bytes. A worker's writes are
//! slowed down to 100 batches or 250 kB per second.
//!
//! # Consistency
//!
//! | call | consistency | without a leader |
//! |---|---|---|
//! | all writes | linearizable, and on disk at a majority of the managers before they return | `Unavailable`, or `OutcomeUnknown` if already sent |
//! | [`Store::get`], [`Store::list`] | linearizable, on managers and workers alike | `Unavailable` |
//! | [`Store::cached`], [`Store::watch`] | the content at one revision, which may lag behind | the last content, marked as stale |
//!
//! # On disk
//!
//! A manager encrypts its log, but keeps the key beside it. That protects a copy of the log file alone, and not
//! a stolen disk or a copy of the data directory. Locking the key needs the `unstable` feature.
//!
//! A worker keeps what it may read in its data directory. Like its private key, that file is protected by its
//! permissions and is not encrypted. A value leaves it within seconds of the worker learning that it was deleted.

mod batch;
mod entry;
mod handle;
mod leadership;
mod watch;

pub use batch::Batch;
pub use entry::{KeyValue, Revision, Snapshot};
pub use handle::{
    INBOXES_PREFIX, MANAGERS_PREFIX, OUTBOXES_PREFIX, Store, inbox_prefix, outbox_prefix,
};
pub use leadership::Leadership;
pub use watch::{Change, Update, Watch};
