//! Turns IPv6 on and off for [links that only have it on demand](NetnsLink::has_ipv6_on_demand).
//!
//! The kernel treats any value of `disable_ipv6` other than 0 as "off". We write 2, so that the sysctl
//! itself records whether we may turn IPv6 on again, or whether another program wants it off.

use std::collections::BTreeSet;
use std::io;

use ipnet::IpNet;
use overlay_core::mtu;

use super::compare::is_link_local;
use super::device::NetnsLink;
use super::name::LinkName;
use super::observed::{Ipv6State, ObservedNetnsLink};
use super::sysctl;
use crate::netns::NetNs;

impl Ipv6State {
    pub(super) const fn from_disable_ipv6(value: i32) -> Self {
        match value {
            0 => Self::On,
            OFF_UNTIL_NEEDED => Self::OffUntilNeeded,
            _ => Self::Off,
        }
    }
}

/// Whether IPv6 has to be turned on or off; `None` if it stays as it is.
pub(super) fn switch(observed: Option<&ObservedNetnsLink>, desired: &NetnsLink) -> Option<bool> {
    if !desired.has_ipv6_on_demand {
        return None;
    }
    let is_needed = has_address(&desired.addresses);

    // The kernel deletes a link's IPv6 settings while its MTU is too small, and starts afresh afterwards.
    let is_fresh =
        |link: &ObservedNetnsLink| link.mtu < mtu::MIN_IPV6.into() && desired.mtu > Some(link.mtu);
    let Some(observed) = observed.filter(|link| !is_fresh(link)) else {
        return Some(is_needed);
    };

    match observed.ipv6 {
        Ipv6State::OffUntilNeeded if is_needed => Some(true),
        // If we never gave it an address, it was another program that turned IPv6 on.
        Ipv6State::On if !is_needed && has_address(&observed.addresses) => Some(false),
        Ipv6State::On | Ipv6State::OffUntilNeeded | Ipv6State::Off => None,
    }
}

/// The desired addresses, without those that the link's namespace has ruled out by the sysctl or by a small MTU.
pub(super) fn usable_addresses(
    observed: Option<&ObservedNetnsLink>,
    desired: &NetnsLink,
) -> BTreeSet<IpNet> {
    let mut addresses = desired.addresses.clone();
    let is_ruled_out = observed.is_some_and(|link| link.ipv6 == Ipv6State::Off)
        || desired.mtu.is_some_and(|mtu| mtu < mtu::MIN_IPV6.into());
    if desired.has_ipv6_on_demand && is_ruled_out {
        addresses.retain(|address| address.addr().is_ipv4());
    }
    addresses
}

/// Whether there is an IPv6 address besides the kernel's link-local one.
pub(super) fn has_address(addresses: &BTreeSet<IpNet>) -> bool {
    addresses
        .iter()
        .any(|address| address.addr().is_ipv6() && !is_link_local(address))
}

pub(super) fn set(netns: &NetNs, link: &LinkName, is_on: bool) -> io::Result<()> {
    let disable_ipv6 = if is_on { 0 } else { OFF_UNTIL_NEEDED };

    for (key, value) in [("accept_ra", 0), ("disable_ipv6", disable_ipv6)] {
        let name = format!("net/ipv6/conf/{link}/{key}");
        match sysctl::write(netns, &name, &value.to_string()) {
            // The kernel has no IPv6, or the link's MTU is too small for it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            written => written?,
        }
    }
    Ok(())
}

const OFF_UNTIL_NEEDED: i32 = 2;
