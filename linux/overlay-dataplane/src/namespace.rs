//! Settings of whole network namespaces.

use std::{fs, io, net::IpAddr};

use ipnet::IpNet;
use overlay_linux::{link::Netlink, netns::NetNs};

use crate::link_names;

/// Prepares the namespace of a workload for its first interface. Returns the addresses that it has.
pub(crate) fn prepare(netns: &NetNs) -> io::Result<Vec<IpAddr>> {
    netns.run(|| {
        shorten_time_wait_timeout();

        // Another workload could redirect traffic with router advertisements. This is the default
        // for later interfaces. The file is missing without IPv6, and /proc may be read-only.
        let _ = fs::write("/proc/sys/net/ipv6/conf/default/accept_ra", "0");

        // The DNS server listens on the loopback device.
        let netlink = Netlink::open()?;
        netlink
            .set_up(&link_names::name("lo"))
            .map_err(io::Error::other)?;

        let interfaces = netlink.interfaces().map_err(io::Error::other)?;
        let addresses = interfaces.iter().flat_map(|interface| &interface.addresses);
        Ok(addresses.map(IpNet::addr).collect())
    })?
}

/// Makes conntrack forget closed TCP connections of this thread's namespace after 10 s instead of
/// 120 s. With 10,000 connections per second there are then 100,000 such entries, and at most as
/// many expired ones. The kernel's table has room for 262,144 by default.
pub(crate) fn shorten_time_wait_timeout() {
    // If this process may not change it, the table is full at 2,000 connections per second.
    let _ = fs::write(
        "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_time_wait",
        "10",
    );
}
