//! Observes the network without configuring it: checks of the host, probes of the tunnels, and
//! counters.
//!
//! [`DataPlane::findings`](crate::DataPlane::findings) returns what the checks have found. The items
//! here are for control planes that refine those findings or add their own.

pub(crate) mod checksum_errors;
pub(crate) mod cluster_view;
pub(crate) mod echo;
mod evidence;
pub(crate) mod finding;
pub(crate) mod host;
mod names;
pub(crate) mod path_mtu;
pub(crate) mod presence;
pub(crate) mod samples;
pub(crate) mod stats;
pub(crate) mod traffic;
pub(crate) mod tunnels;
pub(crate) mod twin_probes;

pub use crate::pace::Pace;
pub use cluster_view::ClusterView;
pub use host::{check_docker_bridge_rules, check_forwarding, check_mesh_ports};
pub use names::list_names;
