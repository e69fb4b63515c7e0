//! Finds out what is wrong with a node, a cluster or a connection, and what to do about it.
//!
//! This crate is internal to `swarm-node`, and is exempt from semver.
//!
//! | module | job |
//! |---|---|
//! | [`checks`] | collects facts about a [`LocalNode`] periodically, into its [`Diagnostics`] |
//! | [`findings`] | turns facts and the cluster state into problems with remedies |
//! | [`policies`] | compares the access policies with those that the nodes have applied |
//! | [`trace`] | follows one connection with real probes |
//! | [`wording`] | has the texts that a program can replace with its own commands |
//!
//! The node carries the questions and answers between hosts. Their types here are part of its wire format.
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

pub mod checks;
mod clock;
mod diagnostics;
mod enter;
pub mod findings;
mod link;
mod local_node;
mod map;
pub mod policies;
mod report;
pub mod trace;
pub mod untrusted_text;
pub mod wording;

pub use diagnostics::Diagnostics;
pub use enter::WorkloadNetwork;
pub use link::{LinkReport, LinkState};
pub use local_node::LocalNode;
pub use map::{ConnectionMap, MapEntry, MapPeer, MapService};
pub use report::{ClusterReport, LocalReport, NodeAnswer, NodeReport};
pub use trace::{Checkpoint, Loss, Outcome, Step, StepKind, Trace, TraceRequest};
