//! Hides the IPv6 addresses of a link from glibc's `getaddrinfo`.
//!
//! glibc decides whether a namespace has IPv6 by looking for an `IFA_ADDRESS` other than `::1`. If an address has a
//! peer, that attribute is the peer, so an address whose peer is `::1` goes unnoticed. It otherwise works as before,
//! and `getifaddrs` still lists it.

use std::net::{IpAddr, Ipv6Addr};

use netlink_packet_core::{NLM_F_REPLACE, Parseable};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};

use super::decode;
use super::error::LinkError;
use super::handle::Netlink;
use super::handle::dump::Dump;
use super::name::LinkName;
use crate::netlink::Malformed;

impl Netlink {
    /// Hides the current IPv6 addresses of a link from glibc's `getaddrinfo`, or shows them again. Their connections
    /// are not disturbed. Returns the number of changes.
    ///
    /// # Errors
    ///
    /// [`LinkError::NoLink`] if the link does not exist, or [`LinkError::Rejected`] if the kernel
    /// rejects a request.
    pub fn set_ipv6_hidden(&self, dev: &LinkName, is_hidden: bool) -> Result<usize, LinkError> {
        let operation = format!("peers of the IPv6 addresses on {dev:?}: set");
        let link = self.existing_link(dev)?;

        // The kernel takes `::` for "no peer".
        let peer = if is_hidden {
            Ipv6Addr::LOCALHOST
        } else {
            Ipv6Addr::UNSPECIFIED
        };

        let mut changes = 0;
        for (address, mut message) in self.ipv6_addresses(link.index)? {
            if message.attributes.contains(&HIDDEN) == is_hidden {
                continue;
            }

            // The other attributes are sent back, because a replacement would reset them.
            message.attributes.retain(|attribute| {
                !matches!(
                    attribute,
                    AddressAttribute::Local(_) | AddressAttribute::Address(_)
                )
            });
            message.attributes.extend([
                AddressAttribute::Local(address),
                AddressAttribute::Address(peer.into()),
            ]);

            self.request(&Message::NewAddress(message), NLM_F_REPLACE)
                .map_err(|error| LinkError::new(&operation, Some(dev), error))?;
            changes += 1;
        }
        Ok(changes)
    }

    fn ipv6_addresses(&self, index: u32) -> Result<Vec<(IpAddr, AddressMessage)>, LinkError> {
        let mut request = AddressMessage::default();
        request.header.family = AddressFamily::Inet6;
        request.header.index = index;

        let dump = Dump::new("addresses", &Message::GetAddress(request)).filtered();
        let listed = self.list(&dump, |body| match decode::address(body)? {
            Some(raw) if raw.index == index && raw.address.addr().is_ipv6() => {
                let message = AddressMessage::parse(body).map_err(|_| Malformed)?;
                Ok(Some((raw.address.addr(), message)))
            }
            _ => Ok(None),
        })?;
        Ok(listed.entries)
    }
}

const HIDDEN: AddressAttribute = AddressAttribute::Address(IpAddr::V6(Ipv6Addr::LOCALHOST));
