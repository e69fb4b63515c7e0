//! Multi-host networking for your own orchestrator.
//!
//! Start a [`Node`] on each host, and [`attach`](Node::attach) your containers and virtual machines to its
//! networks. They get IP addresses, DNS names, load-balanced virtual IPs and published ports.
//!
//! ```no_run
//! use swarm_node::{
//!     AttachOptions, ClusterOptions, NetworkOptions, Node, Role, ServiceOptions,
//! };
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), swarm_node::Error> {
//! // The first host creates the cluster. The others call `node.join(&ticket)` instead.
//! let node = Node::builder("/var/lib/mine").start().await?;
//! node.init(ClusterOptions::default()).await?;
//! let ticket = node.cluster().ticket(Role::Worker).await?;
//!
//! // Port 8080 on every host leads to port 80 of the members of `web`.
//! let app = node.ensure_network(NetworkOptions::new("app")).await?;
//! let web = ServiceOptions::new("web", &app).publish_tcp(8080, 80);
//! let web = node.ensure_service(web).await?;
//!
//! // Attach a container's network namespace, and report when its program is ready.
//! let options = AttachOptions::namespace("web-1", "/run/netns/web-1", &app);
//! let attachment = node.attach(options.member_of(&web)).await?;
//! attachment.set_ready(true).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Start with the methods of [`Node`], then see [`AttachOptions`] for what you can attach and [`Attachment`] for
//! draining. The README lists the privileges and ports that a node needs, and what the crate brings into
//! your build. A program that already speaks Docker's API can use the daemon `swarm-bin` instead.
//!
//! ```text
//!            Node ── init, join, ensure_network, ensure_service, attach, events, store
//!             │
//!   ┌─────────┴──────────┐  2377, mutual TLS   ┌──────────────────────────────┐
//!   │ manager            │◀──── session ──────▶│ worker                       │
//!   │  raft + state      │                     │  tasks, attachments          │
//!   │  leader: reconcile │◀──── raft ─────▶ …  │  gossip tables (7946)        │
//!   │  sessions, control │                     │  overlay-dataplane           │
//!   └────────────────────┘                     └──────────────────────────────┘
//! ```
//!
//! | Cargo feature | adds |
//! |---|---|
//! | `manager` (default) | Raft and its log; without it, a node can only join as a worker |
//! | `fast-path` | the status and the counters of the [fast path](FastPath), which every build has; exempt from semver |
//! | `unstable` | tasks and the low-level `unstable` module; exempt from semver; implies the other two |
//!
//! The networking state of a host's kernel is a function of two inputs: the node's assignment from the
//! leader, and the endpoints in the gossip tables.
//!
//! The crate logs with `tracing`: `info` for sessions, roles and task states, and `warn` for failures
//! that need attention.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod api;
mod clock;
#[cfg_attr(
    not(feature = "unstable"),
    allow(unreachable_pub, reason = "`unstable` exports it")
)]
mod config;
mod credentials;
mod description;
mod epoch;
mod errors;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod gossip;
mod kind;
mod launch;
mod lock_order;
#[cfg_attr(not(feature = "manager"), path = "manager/absent.rs")]
mod manager;
mod model;
#[cfg_attr(
    not(feature = "unstable"),
    allow(unreachable_pub, reason = "`unstable` exports it")
)]
mod node;
#[cfg_attr(
    not(feature = "unstable"),
    allow(unreachable_pub, unnameable_types, reason = "`unstable` exports it")
)]
mod rpc;
#[cfg_attr(
    not(feature = "unstable"),
    allow(unreachable_pub, reason = "`unstable` exports it")
)]
mod security;
mod state_file;
#[cfg(feature = "unstable")]
pub mod unstable;
mod untrusted_text;
mod worker;

pub use api::{
    Attachment, Builder, Cluster, Error, ErrorKind, Event, Events, LeaveOptions, Node, State,
    Status, Ticket, diagnosis, store,
};
#[cfg(feature = "manager")]
pub use api::{BackupSummary, ClusterOptions, RecoveryOptions};
#[doc(no_inline)]
pub use ipnet::IpNet;
pub use model::{
    HostPort, Id, Member, Network, NetworkOptions, ParseError, Peer, Role, Service, ServiceOptions,
    ServicePort, Workload,
};
pub use overlay_core::{MacAddr, MacAddrError};
pub use overlay_dataplane::{
    AccessPolicy, AllowList, AllowListError, DataPlaneFailure, FailedObject, FastPath, HostId,
    NetworkId, OpenFileLimit, ParseFastPathError, Permission, PolicyClient, PortRange, Protocol,
    ServicePolicy, UnknownProtocol, WorkloadId, check_kernel, check_privileges,
};
#[cfg(feature = "fast-path")]
pub use overlay_dataplane::{FastPathObstacle, FastPathStatus};
pub use swarm_diagnosis::findings::{Cause, Finding, Severity};
#[cfg(feature = "unstable")]
pub use swarm_runtime as runtime;
pub use worker::attachments::{AttachOptions, AttachmentStatus, Device};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
