//! The engine's defaults for name resolution in containers.

use std::net::IpAddr;

/// How a container resolves names unless it has settings of its own: dockerd's `dns`, `dns-search`,
/// `dns-opts` and `host-gateway-ip`, or their equivalents in Podman's `containers.conf`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct NameDefaults {
    /// The DNS servers for names outside the swarm. Empty means the host's servers.
    pub servers: Vec<IpAddr>,
    /// The search domains. Empty means the host's domains, and `.` means none.
    pub search: Vec<String>,
    /// The options of `resolv.conf`.
    pub options: Vec<String>,
    /// The addresses that `host-gateway` stands for; empty if the engine has none.
    pub host_gateway: Vec<IpAddr>,
}
