//! A small replicated key-value store for your orchestrator's own state.
//!
//! It lives in the managers' Raft log, so it is part of their backups and is encrypted on their disks. It is
//! meant for metadata such as jobs, placements and status, and is not a database.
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
//! | keys | written by | read by | limit |
//! |---|---|---|---|
//! | below a node's [`private_prefix`] | that node and the managers | the same | 512 KiB per node |
//! | all others | the managers | every node | 16 MiB |
//!
//! A key has 1 to 512 bytes and no control characters, a value has at most 128 KiB, and a [`Batch`] at most
//! 512 KiB. Each key counts with its length, that of its value, and another 64 bytes. A worker's writes are
//! slowed down to 100 batches or 250 kB per second.
//!
//! | call | consistency | without a leader |
//! |---|---|---|
//! | all writes | linearizable, and on disk at a majority of the managers before they return | `Unavailable` |
//! | [`Store::get`], [`Store::list`] | linearizable, on managers and workers alike | `Unavailable` |
//! | [`Store::cached`], [`Store::watch`] | the content at one revision, which may lag behind | the last content, marked as stale |
//!
//! A worker keeps what it may read in its data directory. Like its private key, that file is protected by its
//! permissions and is not encrypted.

mod batch;
mod entry;
mod handle;
mod leadership;
mod watch;

pub use batch::Batch;
pub use entry::{KeyValue, Revision, Snapshot};
pub use handle::{Store, private_prefix};
pub use leadership::Leadership;
pub use watch::{Change, Update, Watch};
