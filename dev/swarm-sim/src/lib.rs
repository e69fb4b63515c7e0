//! Simulation of whole clusters on a virtual clock. A run is determined by its seed.
//!
//! ```text
//!            ┌──────────── node n1 ─────────────┐
//!   users ──▶│ Manager: Consensus ▶ State       │◀── Raft ──┐
//!            │     │ Leader: decisions          │           │
//!            │     ▼ Assignment   ▲ task states │        ┌──┴───────────────────────────┐
//!            │ Worker: simulated processes      │◀──────▶│ sim-network: delays, losses, │◀──▶ n2, n3, …
//!            │     │ endpoints of tasks         │        │ copies, reordering, cuts     │
//!            │     ▼                            │        │                              │
//!            │ Membership: members and tables   │◀──────▶└──────────────────────────────┘
//!            └──────────────┬───────────────────┘
//!                           ▼
//!     after each event: Violation     some time after the last fault: Unsettled     always: Trace
//! ```
//!
//! The state machines of `overlay-gossip`, `overlay-raft` and `swarm-state` are the real ones,
//! including the decisions of the leader and of the supervisors of tasks and attachments. This crate simulates what
//! `swarm-node` does with sockets, disks and processes: sessions end when a message is lost, disks
//! lose unfinished writes in a power failure, and processes take time and can fail.
//!
//! | module | content |
//! |---|---|
//! | `world` | [`World`]: the clock, faults, requests of users |
//! | `manager`, `worker` | the two parts of a node |
//! | `check` | [`Violation`] of an invariant; [`Unsettled`]: a difference from the desired state |
//! | `fault_injector` | [`FaultInjector`]: random faults |
//! | `large` | [`LargeSwarm`]: the load of the leader and of a worker among thousands of nodes |
//! | `manager_faults` | [`half_fail_managers`]: faults during which the managers must keep working |
#![forbid(unsafe_code)]

mod check;
mod config;
mod epochs;
mod fault_injector;
mod identity_faults;
mod large;
mod manager;
mod manager_faults;
mod message;
mod node;
mod node_index;
mod partial_partition;
mod request_id;
mod sandbox;
mod slow_link;
mod trace;
mod worker;
mod world;

pub use check::{Unsettled, Violation};
pub use config::{Config, Mutation, Processes};
pub use fault_injector::FaultInjector;
pub use large::{LargeSwarm, Load};
pub use manager::DiskSpeed;
pub use manager_faults::half_fail_managers;
pub use node_index::NodeIndex;
pub use request_id::RequestId;
pub use sandbox::{Flaw, Sandbox};
pub use sim_network::Link;
pub use trace::Trace;
pub use world::{Failure, StoreAnswer, World};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct ReadMe;
