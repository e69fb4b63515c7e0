//! Addresses for which a router answers ARP and neighbour discovery with its own MAC address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourMessage};

use super::error::LinkError;
use super::handle::Netlink;
use super::name::LinkName;
use super::{decode, encode};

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

        let mut entries = self.list_neighbours(request, decode::proxied_address)?;
        entries.retain(|(link, _)| *link == index);
        Ok(entries.into_iter().map(|(_, addr)| addr).collect())
    }
}
