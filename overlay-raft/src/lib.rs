//! A durable replicated log based on Raft. Every member applies the same commands in the same
//! order, and a command only succeeds once a majority has it on disk.
//!
//! ```text
//!                                  ┌───────────┐ ── Transmit ──▶ other members
//!  other members ─ Input::Message ▶│           │ ── Persist ───▶ LogStore ── Input::Persisted ─┐
//!  caller ──── Input::Proposal ──▶ │ Consensus │ ── Apply ─────▶ StateMachine                  │
//!  clock ───── handle_timeout ───▶ │           │ ── Event ─────▶ caller                        │
//!                                  └───────────┘ ◀──────────────────────────────────────────────┘
//! ```
//!
//! Implement [`StateMachine`] for your state and run it with `tokio::start`. For simulations or
//! other runtimes, drive [`Consensus`] yourself: it does no I/O and is deterministic for a given
//! seed. Each member has a *context*, a few opaque bytes that usually hold its address.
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
pub use log_store::{LogStore, MemoryLog, SharedIoError, StoreError};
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
