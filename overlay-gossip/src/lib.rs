//! Cluster membership and failure detection using SWIM, compatible with HashiCorp memberlist.
//! Members can also publish small records, which gossip replicates to the others.
//!
//! ```text
//!   sockets ── handle_input(now, Input) ──▶ ┌─────────────────────┐
//!   clock ──── handle_timeout(now) ───────▶ │ Membership          │ ── poll_output ──▶ Transmit, Event, Action
//!   caller ─── join, publish, leave ──────▶ │  probes, suspicions │ ── poll_timeout ─▶ next deadline
//!                                           │  gossip, tables     │ ── members, records, peers
//!                                           └─────────────────────┘
//! ```
//!
//! Most applications use `tokio::Agent`, which runs a member on real sockets. Underneath is
//! [`Membership`], a state machine without I/O that you can drive yourself. [`wire`] has the codec.
//!
//! # Feature flags
//!
//! - `tokio`: `tokio::Agent`.
//! - `serf`: the `serf` module, for joining clusters of serf agents.
//! - `serde`: serialisation of members, records and other data types.
//! - `tracing`: logs membership changes and the evidence behind each suspected failure.
//! - `sim-hooks`: hooks for this project's simulator; not part of the public API.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod config;
mod hash;
mod key;
mod member;
mod member_list;
mod membership;
mod metadata;
mod name;
mod name_probe;
mod output;
mod pacer;
#[cfg(feature = "serf")]
pub mod serf;
mod stats;
mod table;
#[cfg(feature = "tokio")]
pub mod tokio;
pub mod wire;

#[doc(no_inline)]
pub use bytes::Bytes;
#[cfg(feature = "sim-hooks")]
#[doc(hidden)]
pub use config::ProtocolRule;
pub use config::{Config, Profile};
pub use key::{Key, KeyError};
pub use member::{Member, MemberState, ProtocolVersions};
pub use membership::{InputError, Membership, SendError};
pub use metadata::{Metadata, MetadataError};
pub use name::{NameError, NetworkId, NodeName};
pub use name_probe::NameProbe;
pub use output::{Action, DialError, DialId, Event, Evidence, Input, Output, StreamId, Transmit};
pub use stats::Stats;
pub use table::{
    Changes, Phase, PhaseError, PublishError, Record, RecordChange, RecordKey, TableDiff,
    TableSnapshot,
};
pub use wire::WireError;
pub use wire::stream::FrameScanner;

#[cfg(all(doctest, feature = "tokio"))]
#[doc = include_str!("../README.md")]
struct Readme;
