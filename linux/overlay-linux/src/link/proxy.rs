//! Addresses for which a router answers ARP and neighbour discovery with its own MAC address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage,
};

use super::encode;
use super::error::LinkError;
use super::handle::Netlink;
use super::name::LinkName;

impl Netlink {
    /// Makes these addresses the only proxy entries of a link (`ip neigh add proxy`). Returns the
    /// number of changes.
    ///
    /// The kernel uses the entries only while forwarding is enabled, and for IPv6 only if
    /// `proxy_ndp` is set. They are lost when the link goes down.
    ///
    /// # Errors
    ///
    /// [`LinkError::NoLink`] if the link does not exist, or [`LinkError::Rejected`] if the kernel
    /// rejects a request.
    pub fn set_proxied_addresses(
        &self,
        dev: &LinkName,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<usize, LinkError> {
        let operation = format!("proxy entries on {dev:?}: set");
        let link = self.existing_link(dev)?;
        let present = self.proxied_addresses(link.index)?;

        let mut changes = 0;
        for ip in addresses.symmetric_difference(&present) {
            let mut entry = encode::neighbour(link.index, *ip, None);
            entry.header.flags = NeighbourFlags::Proxy;

            let outcome = if addresses.contains(ip) {
                self.request(&Message::NewNeighbour(entry), NLM_F_CREATE | NLM_F_REPLACE)
            } else {
                self.request(&Message::DelNeighbour(entry), 0)
            };
            outcome.map_err(|error| LinkError::new(&operation, Some(dev), error))?;
            changes += 1;
        }
        Ok(changes)
    }

    fn proxied_addresses(&self, index: u32) -> Result<BTreeSet<IpAddr>, LinkError> {
        // Proxy entries live in a separate table, which the kernel dumps only if the request has this flag.
        let mut request = NeighbourMessage::default();
        request.header.flags = NeighbourFlags::Proxy;

        let addresses = self.list_neighbours(request, |entry| {
            let addr = entry.attributes.iter().find_map(destination)?;
            (entry.header.ifindex == index).then_some(addr)
        })?;
        Ok(addresses.into_iter().collect())
    }
}

const fn destination(attribute: &NeighbourAttribute) -> Option<IpAddr> {
    if let NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) = attribute {
        return Some(IpAddr::V4(*ip));
    }
    if let NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) = attribute {
        return Some(IpAddr::V6(*ip));
    }
    None
}
