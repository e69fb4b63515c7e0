//! Virtual machines behind TAP devices.
//!
//! Each guest is given a *router*: a network namespace that the rest of this crate treats as an
//! ordinary workload. The guest thus has the same VIPs, DNS server, outside access and published
//! ports as a container, and cannot send anything that a container could not.
//!
//! ```text
//!   guest 10.0.1.5 ── TAP device ── macvlan `guest` ┌─ router ─┐ eth0 10.0.1.5 ── overlay network
//!                     (host)                        └──────────┘ gateway interface ── gateway bridge
//! ```
//!
//! The router holds the guest's IP and MAC addresses on `eth0` and uses them for ARP and neighbour
//! discovery, but a policy rule ahead of the local table forwards all packets for them to the
//! guest. On the guest's side it proxies ARP and neighbour discovery for the whole network, so
//! every unicast packet is routed ([`routing`]). Multicast and broadcast pass through unchanged
//! ([`rules`]).
//!
//! The TAP device is never moved, because VMMs open it by name. It is usually in the host's
//! namespace; [`jail`] handles the other case.

mod jail;
mod pins;
mod routers;
mod routing;
mod rules;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_linux::link::{Desired, Link, LinkName, NetnsLink};

pub(crate) use self::{pins::Pins, routers::Routers};
use crate::{
    MacAddr, WorkloadSettings,
    model::{
        link_names::{GUEST_LINK, guest_link_name, name},
        topology::{LocalInterface, LocalTap, LocalWorkload},
    },
};

impl LocalTap {
    /// What the guest is configured with, given the settings of its router.
    pub(crate) fn settings(
        &self,
        interface: &LocalInterface,
        router: WorkloadSettings,
    ) -> WorkloadSettings {
        WorkloadSettings {
            mtu: router.mtu.min(self.mtu),
            gateways: gateways(&interface.addresses),
            dns_server: ROUTER_IPV4.into(),
            ..router
        }
    }
}

/// The gateways of a guest with these addresses, one for each of its IP versions.
///
/// Since the router answers ARP for everything, any address in the subnet would work, even a
/// workload's. We use the first, as guests expect.
fn gateways(addresses: &[IpNet]) -> Vec<IpAddr> {
    let mut gateways = Vec::new();
    if let Some(own) = addresses.iter().find(|address| address.addr().is_ipv4()) {
        gateways.extend(own.hosts().find(|addr| *addr != own.addr()));
    }
    if has_ipv6(addresses) {
        gateways.push(ROUTER_LINK_LOCAL.into());
    }
    gateways
}

/// Adds the router's link to its guest, if the workload is a virtual machine whose TAP device is in
/// the host's namespace.
pub(crate) fn add_link(desired: &mut Desired, workload: &LocalWorkload) {
    if let Some(tap) = workload.tap.as_ref().filter(|tap| tap.jail.is_none()) {
        add_macvlan(desired, workload, &tap.device);
    }
}

fn add_macvlan(desired: &mut Desired, workload: &LocalWorkload, device: &LinkName) {
    // With a fixed MAC address, the guest's ARP cache stays valid if the router is created again.
    let mut link = NetnsLink::new(workload.netns.clone(), name(GUEST_LINK))
        .with_mac(MacAddr::from_ipv4(ROUTER_IPV4))
        .with_address(IpAddr::V4(ROUTER_IPV4));

    if workload
        .interfaces
        .iter()
        .any(|interface| has_ipv6(&interface.addresses))
    {
        link = link
            .with_address(IpAddr::V6(ROUTER_IPV6))
            .with_address(IpNet::new_assert(ROUTER_LINK_LOCAL.into(), 64));
    }

    let macvlan = Link::macvlan(device.clone(), link);
    desired
        .links
        .insert(guest_link_name(&workload.netns), macvlan);
}

/// A virtual machine of this host.
#[derive(Clone, Copy, Debug)]
struct Guest<'a> {
    /// Its addresses with their prefix lengths.
    addresses: &'a [IpNet],
    /// The router's interface in the overlay network.
    overlay_link: &'a LinkName,
    /// The router's interface on the gateway bridge, unless the network is internal.
    gateway_link: Option<&'a LinkName>,
    /// The address at which its DNS server listens in the router.
    dns_addr: Ipv4Addr,
    /// Whether it has an audited `allow_from`.
    is_audited: bool,
}

fn has_ipv6(addresses: &[IpNet]) -> bool {
    addresses.iter().any(|address| address.addr().is_ipv6())
}

/// The router's own address of the same IP version as `other`.
pub(crate) fn router_addr(other: IpAddr) -> IpAddr {
    match other {
        IpAddr::V4(_) => ROUTER_IPV4.into(),
        IpAddr::V6(_) => ROUTER_IPV6.into(),
    }
}

/// The router's own IPv4 address, where the guest finds its DNS server. Being link-local (RFC
/// 3927), it does not collide with an overlay subnet.
const ROUTER_IPV4: Ipv4Addr = Ipv4Addr::new(169, 254, 0, 53);
/// The source address of the router's ICMPv6 errors, in the next prefix after the routing mesh's.
const ROUTER_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 4, 0, 0, 0, 1);
/// The guest's IPv6 gateway.
const ROUTER_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_is_the_first_address_that_the_guest_does_not_have() {
        for (guest, gateway) in [("10.0.1.5/24", "10.0.1.1"), ("10.0.1.1/24", "10.0.1.2")] {
            let expected: IpAddr = gateway.parse().unwrap();
            assert_eq!(gateways(&[guest.parse().unwrap()]), [expected]);
        }
    }
}
