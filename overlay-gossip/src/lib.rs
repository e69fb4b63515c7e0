//! SWIM cluster membership, compatible with HashiCorp memberlist, and replicated tables.
//!
//! ```text
//!   sockets ── handle_input(now, Input) ──▶ ┌─────────────────────┐
//!   clock ──── handle_timeout(now) ───────▶ │ Membership          │ ── poll_output ──▶ Transmit, Event, Action
//!   caller ─── join, publish, leave ──────▶ │  probes, suspicions │ ── poll_timeout ─▶ next deadline
//!                                           │  gossip, tables     │ ── members, records, peers
//!                                           └─────────────────────┘
//! ```
//!
//! [`Membership`] is a state machine without sockets, clock and threads. The feature `tokio` adds
//! `tokio::Agent`, which runs it.
//!
//! | module | content |
//! |---|---|
//! | the root | the state machine, its members, and replicated tables: records with one owner each, distributed in their network |
//! | [`wire`] | the wire format: messages, compression, encryption, streams |
//! | `tokio` | the driver (feature `tokio`) |
//! | `serf` | serf's protocol above the membership (feature `serf`) |
//!
//! With the feature `tracing`, the crate logs changes of members, and for each suspicion and death
//! its evidence.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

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
#[cfg(feature = "serf")]
pub mod serf;
mod stats;
mod table;
#[cfg(feature = "tokio")]
pub mod tokio;
pub mod wire;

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
