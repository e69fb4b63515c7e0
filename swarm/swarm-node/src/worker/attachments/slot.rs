//! Picks an interface name and a DNS address for a new attachment.

use std::{collections::BTreeSet, net::Ipv4Addr, ops::Range};

use overlay_dataplane::{LinkName, dns};
use swarm_state::{RequestError, RequestErrorKind};

use super::{
    AttachOptions,
    device::{OpenDevice, link_name},
};
use crate::worker::network::GATEWAY_INTERFACE;

/// The resources that must be unique among the attachments of one namespace.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    /// `None` for a TAP device.
    pub(super) interface: Option<LinkName>,
    /// Each attachment has its own DNS address, because Podman deletes every `resolv.conf` line with that
    /// address when it disconnects a network.
    pub(super) dns_addr: Ipv4Addr,
}

impl Default for Slot {
    fn default() -> Self {
        Self {
            interface: None,
            dns_addr: dns::SERVER_ADDR,
        }
    }
}

/// Picks a slot that is free in the device's namespace. `neighbours` are the other attachments of that device,
/// and `links` lists its existing interfaces.
pub(super) fn select<'a>(
    options: &AttachOptions,
    device: &OpenDevice,
    neighbours: impl Iterator<Item = (&'a AttachOptions, &'a Slot)>,
    mut links: BTreeSet<String>,
) -> Result<Slot, RequestError> {
    // Other attachments in this namespace may not have created their interfaces yet, so `links` alone does
    // not show which names are taken.
    let mut dns_addrs = BTreeSet::new();
    for (other, slot) in neighbours {
        let name = &other.name;
        if device.netns().is_none() {
            return Err(conflict(format!("the TAP device is attached as {name}")));
        }
        if other.network == options.network {
            let network = &options.network;
            return Err(conflict(format!(
                "the network namespace is already in network {network}, as {name}"
            )));
        }

        links.extend(slot.interface.iter().map(ToString::to_string));
        dns_addrs.insert(slot.dns_addr);
    }

    let interface = match (device.netns(), &options.interface) {
        (Some(_), _) if !options.has_network() => Some(link_name(GATEWAY_INTERFACE)?),
        (Some(_), name) => Some(select_interface(name.as_deref(), &links)?),
        (None, None) => None,
        (None, Some(_)) => {
            let text = "cannot set an interface name for a virtual machine; the guest chooses it";
            return Err(invalid(text.to_owned()));
        }
    };

    let Some(dns_addr) = DNS_ADDRS.into_iter().find(|addr| !dns_addrs.contains(addr)) else {
        let text = format!("the network namespace has {MAX_PER_NAMESPACE} attachments, the limit");
        return Err(RequestError::new(RequestErrorKind::ResourceExhausted, text));
    };

    Ok(Slot {
        interface,
        dns_addr,
    })
}

fn select_interface(
    requested: Option<&str>,
    links: &BTreeSet<String>,
) -> Result<LinkName, RequestError> {
    let Some(name) = requested else {
        // There is one more candidate than there are links, so at least one is free.
        let free = (0..=links.len())
            .map(|index| format!("eth{index}"))
            .find(|name| !links.contains(name));
        return link_name(&free.unwrap_or_default());
    };

    if name == GATEWAY_INTERFACE {
        return Err(invalid(format!(
            "the interface name {name} is reserved for the gateway interface"
        )));
    }
    if links.contains(name) {
        return Err(conflict(format!(
            "the network namespace already has an interface {name}"
        )));
    }
    link_name(name)
}

pub(super) fn invalid(text: String) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, text)
}

pub(super) fn conflict(text: String) -> RequestError {
    RequestError::new(RequestErrorKind::AlreadyExists, text)
}

/// Whether an attachment can have this DNS address.
#[cfg(feature = "unstable")]
#[must_use]
pub fn is_attachment_dns_addr(addr: Ipv4Addr) -> bool {
    DNS_ADDRS.contains(&addr)
}

const DNS_ADDRS: Range<Ipv4Addr> =
    dns::SERVER_ADDR..Ipv4Addr::from_bits(dns::SERVER_ADDR.to_bits() + MAX_PER_NAMESPACE);
/// Keeps the per-attachment DNS addresses below 127.0.0.53, which systemd-resolved uses.
const MAX_PER_NAMESPACE: u32 = 32;
