//! Everything that the data plane programs into the kernel: links, routes, neighbours, nf_tables
//! rules and conntrack entries.
//!
//! Each module compares one kind of kernel object with the [`model`](crate::model) and changes what
//! differs. When that happens is decided by the [`driver`](crate::driver).

pub(crate) mod address_order;
pub(crate) mod boundary;
pub(crate) mod disconnect;
mod echo_device;
mod fallback_route;
pub(crate) mod fast_path;
pub(crate) mod firewalld;
mod gro_port_rules;
pub mod host;
pub(crate) mod host_access;
pub(crate) mod host_rules;
pub(crate) mod ip_forwarding;
pub(crate) mod link_indexes;
pub(crate) mod links;
pub(crate) mod masquerade;
pub(crate) mod multicast;
pub(crate) mod namespace;
pub(crate) mod namespace_sync;
pub(crate) mod netlink;
pub(crate) mod other_networks;
pub(crate) mod peer_tags;
pub(crate) mod port_history;
pub(crate) mod probe_rules;
mod reply_sources;
pub(crate) mod reserved_ports;
pub(crate) mod routing_mesh;
mod rule_fragments;
pub(crate) mod stale_flows;
pub(crate) mod stale_neighbours;
pub(crate) mod steering;
pub(crate) mod switch;
pub(crate) mod tap;
pub(crate) mod tunnel_traffic;
mod udp_port;
pub(crate) mod underlay;
pub(crate) mod workload_routes;
pub(crate) mod workload_rules;
mod workload_sysctls;
mod workload_vips;
