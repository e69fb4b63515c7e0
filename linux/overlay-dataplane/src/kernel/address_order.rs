//! Keeps glibc from sorting the IPv4 addresses of a name in a workload that has IPv6 only for its published ports.
//!
//! Once glibc finds an IPv6 address in the namespace, `getaddrinfo` puts the IPv4 address first that shares the
//! longest prefix with the client's own (RFC 3484 §6, rule 9). A client then sends everything to the same replica of
//! a `dnsrr` service. Hiding the IPv6 addresses from glibc prevents that, and leaves them working.
//!
//! They are hidden only when the workload first looks up such a name. Until then `AI_ADDRCONFIG` has to report IPv6,
//! because servers such as Apache choose by it where to listen.

use overlay_linux::link::{LinkError, Netlink};

use crate::model::{gateway::GatewayIpv6, topology::LocalNamespace};

/// Returns the number of changes.
pub(super) fn sync(netlink: &Netlink, namespace: &LocalNamespace) -> Result<usize, LinkError> {
    if !namespace.is_on_gateway_bridge() {
        return Ok(0);
    }

    let is_hidden = match namespace.ipv6 {
        GatewayIpv6::Inbound | GatewayIpv6::Replies if namespace.keeps_address_order => true,
        // Otherwise clients that use `AI_ADDRCONFIG` would not ask for IPv6 addresses.
        GatewayIpv6::Outbound => false,
        // What a previous data plane has hidden stays so.
        GatewayIpv6::Off | GatewayIpv6::Inbound | GatewayIpv6::Replies => return Ok(0),
    };
    netlink.set_ipv6_hidden(&namespace.gateway_interface, is_hidden)
}
