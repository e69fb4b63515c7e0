//! A durable replicated log based on Raft. Every member applies the same commands in the same
//! order, and a command only succeeds once a majority has it on disk.
//!
//! Implement [`StateMachine`] for your state, run it with [`tokio::start`], and propose commands
//! through the [`Raft`](crate::tokio::Raft) handle. This needs the features `redb` and `tcp`:
//!
//! ```
//! use overlay_raft::tokio::{Start, TcpListener, TcpTransport, start};
//! use overlay_raft::{ApplyError, Config, MemberId, RestoreError, StateMachine};
//!
//! /// The replicated state: the concatenation of all commands so far.
//! struct Text(Vec<u8>);
//!
//! impl StateMachine for Text {
//!     fn apply(&mut self, _: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError> {
//!         self.0.extend(command);
//!         Ok(Vec::new()) // the reply to the proposer
//!     }
//!     fn snapshot(&self) -> Vec<u8> {
//!         self.0.clone()
//!     }
//!     fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
//!         self.0 = snapshot.to_vec();
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let temporary = tempfile::tempdir()?;
//! # let dir = temporary.path();
//! // Found a cluster. Other members use `Start::Join`, and restarts `Start::Resume`.
//! let listener = TcpListener::bind("127.0.0.1:0").await?;
//! let how = Start::Bootstrap { context: listener.local_addr()?.to_string().into() };
//! let (raft, outgoing) = start(Config::new(MemberId::new(1)?), dir, how, Text(vec![]))?;
//! tokio::spawn(TcpTransport::new(listener).run(raft.clone(), outgoing));
//!
//! raft.propose(b"hello".to_vec()).await?; // returns when a majority has it on disk
//! assert_eq!(raft.with(|text| text.0.clone()), b"hello");
//! # raft.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! Each member has a *context*, a few opaque bytes that usually hold its address. For simulations
//! or other runtimes, drive [`Consensus`] yourself: it does no I/O and is deterministic for a given
//! seed.
//!
//! The core algorithm comes from TiKV's [`raft`](https://docs.rs/raft), whose types are not
//! exposed.
//!
//! # Feature flags
//!
//! - `tokio`: the `tokio` module, a driver with `propose().await`.
//! - `redb`: `RedbLog`, which stores the log in a file, and with it `tokio::start`.
//! - `tcp`: `tokio::TcpTransport`, which connects the members.
//! - `tls`: mutual TLS for that transport.
//! - `serde`: serialisation of members, status and counters.
//! - `tracing`: logs elections, leader changes and stalled members.
#![cfg_attr(
    not(all(feature = "redb", feature = "tokio")),
    allow(rustdoc::broken_intra_doc_links)
)]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod codec;
mod config;
mod consensus;
mod convert;
mod election_timer;
mod engine_storage;
mod error;
#[cfg(feature = "redb")]
mod journal;
mod log;
mod log_store;
mod member_id;
mod output;
mod read_index;
#[cfg(feature = "redb")]
mod redb_log;
mod sole_member;
mod state_machine;
#[cfg(feature = "redb")]
mod stored_entry;
#[cfg(feature = "tokio")]
pub mod tokio;
#[cfg(feature = "tracing")]
mod trace;
mod wire;

#[doc(no_inline)]
pub use bytes::Bytes;
pub use config::Config;
pub use consensus::{Consensus, Health};
pub use error::{DecodeError, InputError, ProposeError, ResumeError};
pub use log::{
    Entry, HardState, MAX_COMMAND_LEN, MAX_CONTEXT_LEN, MAX_MESSAGE_LEN, MAX_SNAPSHOT_LEN,
    MemberChange, Members, Origin, Payload, PersistentState, Snapshot,
};
pub use log_store::{LogStore, MemoryLog, StoreError};
pub use member_id::{MemberId, MemberIdError};
pub use output::{
    Action, Event, Input, Output, Persist, PersistId, ProposalId, Role, Stats, Status, Transmit,
};
#[cfg(feature = "redb")]
pub use redb_log::{RecordCipher, RedbLog};
pub use sole_member::{SoleMember, SoleMemberError};
pub use state_machine::{ApplyError, RestoreError, StateMachine};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
