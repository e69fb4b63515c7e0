//! The overlay network of one host: you describe it, and this crate makes the kernel match.
//!
//! ```text
//!   your control plane ── update ──▶ State ──▶ ┌───────────────────────────────────┐
//!     hosts, networks, services,               │ VXLAN, encryption, gateway and NAT │
//!     endpoints, local workloads               │ VIPs, routing mesh, DNS server     │
//!                      ◀── Report ──────────── └── repairs changes of other programs┘
//! ```
//!
//! The types below describe the cluster. The only Cargo feature, `serde`, makes them serialisable
//! so that a control plane can send them to its hosts.
//!
//! | type | describes |
//! |---|---|
//! | [`Host`] | a host of the cluster, this one included |
//! | [`Network`] | subnets, VNI and keys |
//! | [`Service`] | a name, virtual IPs and published ports |
//! | [`Endpoint`] | a workload of any host in one network, and whether it is ready |
//! | [`Workload`] | the interfaces that a network namespace or virtual machine of this host gets |
//! | [`AccessPolicy`] | who may connect to a service or workload, and where it may connect |
//! | [`Description`] | all of these together, for [`DataPlane::replace`] |
//!
//! [`DataPlane`] runs on a thread of its own, and its async methods work with any runtime. It logs
//! with `tracing`. The README has a complete example.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
#[macro_use]
extern crate test_harness;

mod connections;
mod data_plane;
mod description;
pub mod dns;
mod driver;
pub mod health;
mod kernel;
mod model;
mod state;
mod user_plane;

pub use connections::Connections;
pub use data_plane::{DataPlane, StartError};
pub use description::*;
pub use driver::check::{check_kernel, has_privileges};
pub use driver::reconciler::remove_all;
pub use health::finding::{Cause, Finding, Severity};
#[cfg(any(test, fuzzing))]
pub use health::path_mtu::fuzz;
pub use health::path_mtu::{Tunnel, TunnelState};
pub use health::presence::wait_for_presence;
pub use health::stats::DataPlaneStats;
pub use health::traffic::Traffic;
pub use kernel::host;
pub use kernel::namespace_sync::clear_namespace;
pub use model::open_files::OpenFileLimit;
pub use model::peer::Peer;
pub use model::report::{DataPlaneFailure, FailedObject, Report};
pub use state::{Refusal, ReplaceError, Resource, State, UpdateError};

#[cfg(test)]
fn main() -> std::process::ExitCode {
    test_harness::main()
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
