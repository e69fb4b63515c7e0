//! eBPF programs that move known unicast traffic straight between workloads and the uplink.
//!
//! They run ahead of a host's VXLAN devices and nf_tables rules, and leave every packet that they do
//! not recognise to those.
//!
//! ```text
//!   workloads ────── FromWorkload ──┬────────── encapsulated ──────────┬─ ToUplink ─▶ uplink
//!   mesh device ───── MeshRequest ──┴─ VXLAN device, routes, firewall ─┘
//!
//!   uplink ─ FromUplink ─┬─────────────── decapsulated ─────────────┬─▶ workload
//!                        └─ firewall, VXLAN device ─── FromTunnel ──┘
//! ```
//!
//! The upper paths need a *lease*, which lasts 100 ms and is granted when a packet for the same peer
//! completes the lower path. The programs thereby follow routes, neighbours, MTUs, firewalls and IPsec
//! policies without any process. No lease is granted once the [anchor](Programs::set_anchor) is gone.
//!
//! A network whose [`Tunnel`] is in user space needs no lease, because its frames stay on the host:
//!
//! ```text
//!   workloads ── FromWorkload ─▶ port ─▶ the process ─▶ device ── FromProcess ─▶ workload
//! ```
//!
//! [`Programs::load`] needs the feature `fast-path`. Everything else is always available, so that any
//! build can remove the programs of another.

mod entries;
mod object;
mod programs;
mod sys;
mod traffic_control;

pub use entries::{Destination, Key, Peer, Receiver, Settings, Source, Traffic, Tunnel};
pub use object::Program;
pub use programs::{Programs, Table};
pub use traffic_control::TrafficControl;
