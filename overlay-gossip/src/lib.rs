//! Cluster membership and failure detection using SWIM, compatible with HashiCorp memberlist.
//! Members can also publish small records, which gossip replicates to the others.
//!
//! Most applications use [`Agent`](crate::tokio::Agent), which runs a member on real sockets and
//! needs the feature `tokio`:
//!
//! ```
//! use overlay_gossip::{Config, NetworkId, NodeName, Phase, Profile, tokio::Agent};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // On real hosts, bind to the host's address and port 7946.
//! let addr = "127.0.0.1:0".parse()?;
//! let (a, _) = Agent::bind(Config::new(NodeName::new("a")?, Profile::Fast), addr).await?;
//! let (b, _) = Agent::bind(Config::new(NodeName::new("b")?, Profile::Fast), addr).await?;
//! b.join(vec![a.local_addr()]);
//!
//! // A record reaches every member that has joined its network.
//! let web = NetworkId::new("web")?;
//! b.join_network(web.clone());
//! a.publish(web.clone(), "tasks", "task-1", Phase::Ready, "10.0.9.2".into()).await?;
//!
//! b.changed().wait_for(|_| !b.records(&web, "tasks").is_empty()).await?;
//! assert_eq!(b.members().len(), 2);
//! # Ok(())
//! # }
//! ```
//!
//! Underneath is [`Membership`], a state machine without I/O that you can drive yourself.
//!
//! # Feature flags
//!
//! - `encryption` (default): AES-GCM, which needs a C compiler. Without it, [`Key`]s are refused.
//! - `tokio`: the [`tokio`] module.
//! - `serf`: the `serf` module, for joining clusters of serf agents; exempt from semver.
//! - `serde`: serialisation of members, records and other data types.
//! - `tracing`: logs membership changes and the evidence behind each suspected failure.
//! - `sim-hooks`: hooks for this project's tests and tools; not part of the public API.
#![cfg_attr(not(feature = "tokio"), allow(rustdoc::broken_intra_doc_links))]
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
mod tuning;
#[cfg(feature = "sim-hooks")]
#[doc(hidden)]
pub mod wire;
#[cfg(not(feature = "sim-hooks"))]
#[allow(
    unreachable_pub,
    unused_imports,
    dead_code,
    reason = "exported with the feature sim-hooks"
)]
mod wire;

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
#[cfg(feature = "sim-hooks")]
#[doc(hidden)]
pub use tuning::Tuning;
#[doc(inline)]
pub use wire::{WireError, stream::FrameScanner};

#[cfg(all(doctest, feature = "tokio"))]
#[doc = include_str!("../README.md")]
struct Readme;
