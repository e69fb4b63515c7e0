//! `swarm-bin demo`: runs a complete swarm in namespaces on one machine, and walks through a node failure.
//!
//! ```text
//!  launch        the process that the user started
//!    ├─ guard         only with a container engine: removes the containers of a killed demo
//!    └─ supervisor    first process of new PID, mount and network namespaces
//!        │   overlay_lab::Lab ── a switch, 192.168.99.0/24
//!        │      ├── eth1 of master   192.168.99.100 ┐ each node has its own namespaces, in which PID 1 (node)
//!        │      ├── eth1 of node01   192.168.99.101 │ starts the daemon. Killing PID 1 takes down the whole
//!        │      ├── eth1 of node02   192.168.99.102 ┘ node, as a power failure would
//!        │      └── eth1 of client   192.168.99.10    sends the requests (client)
//!        ├─ forwarder ── with `--keep`: from localhost to the published ports
//!        ├─ web ── with `--keep`: the web page, with buttons for the controller
//!        ├─ controller ── with `--keep`: powers nodes off and on, blocks links
//!        └─ scenario ── calls the daemons' APIs, kills a node, measures
//! ```
#![forbid(unsafe_code)]

mod client;
mod cluster;
mod control;
mod controller;
mod demo_dir;
pub mod doctor;
mod engine;
mod error;
mod firewall;
mod forwarder;
mod launch;
mod measurements;
mod node;
mod processes;
mod request_stats;
pub mod sandbox;
mod scenario;
pub mod signals;
mod supervisor;
mod topology;
mod wait;
mod web;

pub use client::ClientArgs;
pub use cluster::{Cluster, RunningNode};
pub use control::{KillArgs, StopArgs};
pub use engine::GuardArgs;
pub use error::DemoError;
pub use launch::DemoArgs;
pub use node::NodeArgs;
pub use processes::{Process, Processes};
pub use scenario::Scenario;
pub use supervisor::SupervisorArgs;
pub use topology::DemoNode;
pub use wait::wait_until;
