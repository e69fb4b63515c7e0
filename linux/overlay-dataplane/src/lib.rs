//! Overlay networking for one Linux host: you describe the cluster, and this crate configures the
//! kernel to match and repairs any drift.
//!
//! Start a [`DataPlane`] on each host, describe the cluster in its [`State`], and check the
//! [`Report`]:
//!
//! ```no_run
//! use overlay_dataplane::{Config, DataPlane, Endpoint, Host, Interface};
//! use overlay_dataplane::{NetNs, Network, Vni, Workload};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let config = Config::new("host-1", "192.0.2.1".parse()?, "/var/lib/mine");
//! let plane = DataPlane::start(config)?;
//!
//! let app = Network::new(Vni::new(4097)?, "10.0.1.0/24".parse()?);
//! let web = Interface::new("app", "10.0.1.2".parse()?);
//! let db = Interface::new("app", "10.0.1.3".parse()?);
//! let netns = NetNs::open("/run/netns/web")?;
//!
//! plane.update(|state| -> Result<(), Box<dyn std::error::Error>> {
//!     // The cluster, which is the same on all hosts.
//!     state.set_host("host-1", Host::new("192.0.2.1".parse()?));
//!     state.set_host("host-2", Host::new("192.0.2.2".parse()?));
//!     state.set_network("app", app)?;
//!     state.set_endpoint("web", Endpoint::new("host-1", web.clone()))?;
//!     state.set_endpoint("db", Endpoint::new("host-2", db))?;
//!
//!     // The workloads of this host.
//!     state.set_workload("web", Workload::new(netns, [web]))?;
//!     Ok(())
//! })?;
//!
//! plane.sync().await.check()?; // `web` can now reach 10.0.1.3
//! # Ok(())
//! # }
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
//! The data plane runs on its own thread, so its async methods work with any runtime, and it logs
//! through `tracing`. The README lists what a workload gets, such as DNS, VIPs and published ports.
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
pub use driver::announcements::ProbeAnnouncement;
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
pub use kernel::disconnect::disconnect;
pub use kernel::host;
pub use kernel::namespace_sync::clear_namespace;
#[cfg(not(feature = "fast-path"))]
use model::fast_path::{FastPathObstacle, FastPathStatus};
#[cfg(feature = "fast-path")]
pub use model::fast_path::{FastPathObstacle, FastPathStatus};
pub use model::open_files::OpenFileLimit;
pub use model::peer::Peer;
pub use model::report::{DataPlaneFailure, FailedObject, Report};
pub use privileges::check_privileges;
pub use state::{Refusal, ReplaceError, Resource, State, UpdateError, check_policy};
#[doc(no_inline)]
pub use tokio::sync::watch;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
