//! Overlay networking for one Linux host: you describe the cluster, and this crate configures the
//! kernel to match and repairs any drift.
//!
//! ```text
//!   your control plane ── update ──▶ State ──▶ ┌───────────────────────────────────┐
//!     hosts, networks, services,               │ VXLAN, encryption, gateway and NAT │
//!     endpoints, local workloads               │ VIPs, routing mesh, DNS server     │
//!                      ◀── Report ──────────── └── repairs changes of other programs┘
//! ```
//!
//! The types below describe the cluster. The Cargo feature `serde` makes them serialisable
//! so that a control plane can send them to its hosts. The feature `fast-path` adds eBPF programs
//! that speed up unencrypted networks. It is experimental, and **exempt from semver**.
//!
//! | type | describes |
//! |---|---|
//! | [`Host`] | a host of the cluster, this one included |
//! | [`Network`] | subnets, VNI and keys |
//! | [`Service`] | a name, virtual IPs and published ports |
//! | [`Endpoint`] | a local or remote workload's addresses in one network, and whether it is ready |
//! | [`Workload`] | a local network namespace or virtual machine, and its interfaces |
//! | [`AccessPolicy`] | who may connect to a service or workload, and where it may connect |
//! | [`Description`] | all of these together, for [`DataPlane::replace`] |
//!
//! Start with [`DataPlane`]. It runs on its own thread, so its async methods work with any runtime,
//! and it logs through `tracing`. The README has a complete example.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
fn main() -> std::process::ExitCode {
    test_harness::set_kernel_check(check_kernel);
    test_harness::main()
}

mod connections;
mod data_plane;
mod description;
pub mod dns;
mod driver;
pub mod health;
mod kernel;
mod log_context;
mod model;
mod pace;
mod privileges;
mod state;
mod user_plane;

pub use connections::{Connections, Transport};
pub use data_plane::{DataPlane, StartError};
pub use description::*;
pub use driver::check::check_kernel;
pub use driver::reconciler::remove_all;
pub use health::finding::{Cause, Finding, Severity};
#[cfg(any(test, fuzzing))]
pub use health::path_mtu::fuzz;
pub use health::path_mtu::{Tunnel, TunnelState};
pub use health::presence::wait_for_presence;
pub use health::stats::DataPlaneStats;
pub use health::traffic::Traffic;
#[doc(no_inline)]
pub use ipnet::{IpNet, Ipv4Net};
pub use kernel::host;
pub use kernel::namespace_sync::clear_namespace;
#[cfg(not(feature = "fast-path"))]
use model::fast_path::{FastPathObstacle, FastPathStatus};
#[cfg(feature = "fast-path")]
pub use model::fast_path::{FastPathObstacle, FastPathStatus};
pub use model::open_files::OpenFileLimit;
pub use model::peer::Peer;
pub use model::report::{DataPlaneFailure, FailedObject, FailureSource, Report};
pub use privileges::check_privileges;
pub use state::{Refusal, ReplaceError, Resource, State, UpdateError, check_policy};
#[doc(no_inline)]
pub use tokio::sync::watch;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
