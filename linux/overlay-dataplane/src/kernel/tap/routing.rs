//! The routes, sysctls and proxy entries that a router needs to forward its guest's packets.

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;
use overlay_linux::link::{Desired, IpVersion, Ownership, Route, Rule};

use super::{Guest, has_ipv6, router_addr};
use crate::{
    NetworkId,
    kernel::{
        multicast,
        netlink::{self, set_sysctl},
        routing_mesh::delivery,
    },
    model::{
        link_names::{GUEST_LINK, name},
        topology::DesiredState,
    },
};

/// The table and the policy rules of [`desired`].
pub(super) fn ownership() -> Ownership {
    netlink::ownership_of_links()
        .with_tables(TABLE..=TABLE)
        .with_rules(GUEST_PREFERENCE..=LOCAL_PREFERENCE)
}

pub(super) fn desired(guest: Guest<'_>) -> Desired {
    let mut desired = Desired::default();

    for addr in guest.addresses.iter().map(IpNet::addr) {
        // The guest would drop an ICMP error that comes from its own address.
        desired.routes.insert(Route {
            src: Some(router_addr(addr)),
            ..Route::on_link(addr.into(), name(GUEST_LINK)).in_table(TABLE)
        });

        // The router has the guest's addresses too, so the local table would claim these packets. Its rule normally has
        // preference 0, and is moved back to make room for ours.
        let version = IpVersion::of(addr);
        let to_guest = Rule {
            to: Some(addr.into()),
            ..Rule::new(version, GUEST_PREFERENCE, TABLE)
        };
        let local = Rule::new(version, LOCAL_PREFERENCE, Route::LOCAL);
        desired.rules.extend([to_guest, local]);
    }

    add_sysctls(&mut desired, guest);
    desired
}

/// Sets every sysctl that the router relies on, since a new namespace inherits the host's IPv4
/// settings rather than the defaults.
fn add_sysctls(desired: &mut Desired, guest: Guest<'_>) {
    let overlay_link = guest.overlay_link;

    // Forward, and answer ARP on behalf of the other side. Without `proxy_delay = 0`, the kernel would delay each
    // proxied reply by up to 0.8 s.
    set_sysctl(desired, "net/ipv4/ip_forward", "1");
    set_sysctl(
        desired,
        &format!("net/ipv4/conf/{GUEST_LINK}/proxy_arp"),
        "1",
    );
    set_sysctl(
        desired,
        &format!("net/ipv4/neigh/{GUEST_LINK}/proxy_delay"),
        "0",
    );
    set_sysctl(
        desired,
        &format!("net/ipv4/neigh/{overlay_link}/proxy_delay"),
        "0",
    );

    // `ip_forward` overwrites the setting of each link only when its own value changes.
    for link in [&name(GUEST_LINK), overlay_link]
        .into_iter()
        .chain(guest.gateway_link)
    {
        set_sysctl(desired, &format!("net/ipv4/conf/{link}/forwarding"), "1");
    }

    // The host drops an ARP request whose sender address belongs to another interface.
    set_sysctl(desired, "net/ipv4/conf/all/arp_announce", "2");

    // Don't answer the guest's duplicate address probes (RFC 5227).
    set_sysctl(
        desired,
        &format!("net/ipv4/conf/{GUEST_LINK}/arp_ignore"),
        "1",
    );
    set_sysctl(desired, "net/ipv4/conf/all/arp_ignore", "0");

    // The DNS server listens on the loopback device.
    set_sysctl(
        desired,
        &format!("net/ipv4/conf/{GUEST_LINK}/route_localnet"),
        "1",
    );

    // Hairpin traffic through the guest's own VIP leaves on the link that it came from, which would
    // trigger redirects.
    set_sysctl(
        desired,
        &format!("net/ipv4/conf/{GUEST_LINK}/send_redirects"),
        "0",
    );
    set_sysctl(desired, "net/ipv4/conf/all/send_redirects", "0");

    if has_ipv6(guest.addresses) {
        set_sysctl(desired, "net/ipv6/conf/all/forwarding", "1");
        for link in [GUEST_LINK, overlay_link.as_str()] {
            set_sysctl(desired, &format!("net/ipv6/conf/{link}/forwarding"), "1");
        }
        set_sysctl(desired, "net/ipv6/conf/all/proxy_ndp", "1");
        set_sysctl(
            desired,
            &format!("net/ipv6/neigh/{GUEST_LINK}/proxy_delay"),
            "0",
        );
    }
}

/// The IPv6 addresses that a guest can reach in its network. IPv6 has no equivalent of `proxy_arp`,
/// so each one needs an entry.
pub(super) fn ipv6_neighbours(
    state: &DesiredState,
    network: &NetworkId,
    guest: Guest<'_>,
) -> BTreeSet<IpAddr> {
    let mut all = BTreeSet::new();
    if !has_ipv6(guest.addresses) {
        return all;
    }

    all.extend(state.tables.remote_of(network).keys().map(|key| key.ip));
    if let Some(vips) = state.tables.vips.get(network) {
        all.extend(vips.keys());
    }

    // Skip the guest's own addresses, or its duplicate address detection would fail.
    for (_, local) in state.topology.interfaces_in(network) {
        if local.addresses != guest.addresses {
            let addresses = local.addresses.iter().map(IpNet::addr);
            all.extend(multicast::with_link_local(addresses, local.mac));
        }
    }

    all.retain(IpAddr::is_ipv6);
    all
}

/// The table with the routes to the guest.
const TABLE: u32 = *delivery::TABLES.end() + 1;
const GUEST_PREFERENCE: u32 = 0;
/// Where the rule for the local table is moved to, just ahead of the [`delivery`] rules.
const LOCAL_PREFERENCE: u32 = *delivery::RULE_PREFERENCES.start() - 1;
