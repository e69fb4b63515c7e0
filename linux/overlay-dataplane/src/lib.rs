//! Keeps the networking state of the kernel equal to the desired state.
//!
//! ```text
//!   assignment ──┐
//!   endpoints ───┼─▶ DesiredState ──▶ links, routing_mesh, virtual IPs ──▶ differences ──▶ netlink
//!   local tasks ─┘        ▲                                                     │
//!                         └───────── after changes, and every 5 s ◀─────────────┘
//! ```
//!
//! After a change of the desired state, a pass applies the differences to the last one and reads
//! nothing. If only endpoints have changed, there is no pass: transactions change the map elements
//! of their ports ([`published_ports`], `routing_mesh::port_maps`) and of their virtual IPs
//! (`virtual_ips`). The large tables are [`shared_map`]s, so neither copying nor comparing them
//! reads the other services.
//!
//! Other passes compare the state of the kernel with the complete desired state. So a lost update,
//! a change by another program and a restart of the daemon are repaired in the same way.

mod check;
pub(crate) mod desired_state;
mod direct_tasks;
mod driver;
mod host;
mod ip_fields;
mod link_names;
mod links;
mod mark;
mod mesh_addresses;
pub(crate) mod node_records;
mod node_rules;
pub(crate) mod published_ports;
mod reconciler;
mod repair_budget;
mod report;
mod reserved_ports;
mod routing_mesh;
pub(crate) mod shared_map;
mod stale_flows;
mod user_plane;
mod user_plane_rules;
mod virtual_ips;

pub use check::{check_kernel, has_privileges};
pub(crate) use driver::{DataPlane, EndpointUpdate, remove_everything};
pub(crate) use host::{
    GATEWAY_FILE, configured_gateway_network, external_devices, gateway_network, host_ipv6,
    is_own_link, shorten_time_wait_timeout, supports_vxlan,
};
pub(crate) use report::SyncReport;
pub use report::{DataPlaneFailure, FailedObject};
