//! The state of a swarm: nodes, networks, services and tasks, and the deterministic functions that
//! change it.
//!
//! ```text
//!   users, nodes ── Command ──▶ log ──▶ State::apply(index, command) ──▶ Reply | RequestError
//!                                ▲                │
//!                                │                ├──▶ assignment(state, node): the work of one node
//!              Operation::Plan ──┘                ├──▶ queries
//!                                ▲                ▼
//!                                └── Leader ◀── reconcile::plan(state, now, ids)
//! ```
//!
//! `apply` never reads a clock or generates random numbers, so managers that apply the same log arrive
//! at the same [`State`]. The [`Leader`](leader::Leader) drives the cluster towards its desired state
//! by proposing the result of [`reconcile::plan`] until there is nothing left to do.
//!
//! Addresses, VNIs and ports are allocated inside `apply`, so the caller gets an error right away if
//! none is free. A released address is quarantined until all ready nodes have acknowledged the release,
//! or for at most 30 s (60 s for virtual IPs, subnets and VNIs).
//!
//! | module | content |
//! |---|---|
//! | [`spec`] | specifications: the request types of the Docker Engine API |
//! | [`object`] | the objects of the state |
//! | [`Command`], [`Operation`], [`PlanStep`] | changes |
//! | [`State`] | the replicated state, with its queries |
//! | [`store`] | the embedding program's keys and values |
//! | [`reconcile`] | the next steps towards the desired state |
//! | [`Assignment`] | the work of one node |
//! | [`leader`] | the decisions of the leader: failed nodes, proposals, assignments |
//! | [`worker`] | the decisions of each node: its session, its tasks and their endpoints |
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod access;
mod apply;
mod assignment;
mod attach_request;
mod audit;
mod client_names;
mod command;
mod constraint;
mod demand;
pub mod election;
pub mod epochs;
mod history;
mod id;
mod label_check;
pub mod leader;
pub mod logs;
pub mod object;
mod quarantine;
mod query;
mod recent_changes;
pub mod reconcile;
mod reply;
pub mod returning;
pub mod spec;
mod state;
pub mod store;
mod stored_tasks;
mod table;
mod time;
mod usage;
mod version;
pub mod worker;

pub use assignment::{
    AssignedNetwork, AssignedNode, AssignedService, AssignedTask, Assignment, AssignmentChanges,
    CowList, ListChanges, ListItem, Rollout, ServiceTask, assignment,
};
pub use attach_request::AttachRequest;
pub use command::{
    Command, CommandError, CreateTask, NewNode, NodeStatusUpdate, Operation, PlanStep,
    TaskStatusUpdate,
};
pub use history::HistoryPosition;
pub use id::{ClusterId, ConfigId, Id, IdError, NetworkId, NodeId, SecretId, ServiceId, TaskId};
pub use quarantine::{DetachedNetwork, QuarantinedAddress};
pub use query::{NetworkUser, TaskCounts};
pub use reply::{
    Change, ChangeEvent, ErrorSource, ObjectKind, Reply, ReplyValue, RequestError, RequestErrorKind,
};
pub use state::State;
pub use table::Table;
pub use time::{Timestamp, TimestampError};
pub use usage::SubnetUsage;
pub use version::{ClusterVersion, InstalledVersion, Version, VersionError};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
