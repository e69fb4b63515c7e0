//! The neighbour entries that the kernel has learned with ARP and neighbour discovery.

use std::net::IpAddr;

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::NeighbourMessage;
use nix::errno::Errno;
use nix::libc::{NUD_NOARP, NUD_PERMANENT};
use overlay_core::MacAddr;

use super::error::LinkError;
use super::handle::Netlink;
use super::name::LinkName;
use super::{decode, encode};
use crate::netlink::RequestError;

impl Netlink {
    /// The MAC address that the neighbour table has for `ip`, or `None` if it is unresolved.
    ///
    /// # Errors
    ///
    /// [`LinkError::NoLink`] if there is no link of that name; [`LinkError::Rejected`].
    pub fn neighbour_mac(&self, dev: &LinkName, ip: IpAddr) -> Result<Option<MacAddr>, LinkError> {
        let link = self.existing_link(dev)?;

        let found =
            self.list_neighbours(NeighbourMessage::default(), |body| {
                Ok(decode::neighbour(body)?
                    .filter(|entry| entry.index == link.index && entry.ip == ip))
            })?;
        Ok(found.first().map(|entry| entry.mac))
    }

    /// Deletes the learned neighbours of a link for which `keep` returns false, so that the kernel
    /// asks for their MAC addresses again. Permanent entries stay. Returns the number of deletions.
    ///
    /// # Errors
    ///
    /// [`LinkError::NoLink`] if the link does not exist, or [`LinkError::Rejected`] if the kernel
    /// rejects a request.
    pub fn retain_learned_neighbours(
        &self,
        dev: &LinkName,
        keep: impl Fn(IpAddr, MacAddr) -> bool,
    ) -> Result<usize, LinkError> {
        let link = self.existing_link(dev)?;

        let stale = self.list_neighbours(NeighbourMessage::default(), |body| {
            Ok(decode::neighbour(body)?.filter(|entry| {
                let is_learned = !matches!(entry.state, NUD_PERMANENT | NUD_NOARP);
                is_learned && entry.index == link.index && !keep(entry.ip, entry.mac)
            }))
        })?;

        let mut count = 0;
        for entry in stale {
            // `ENOENT` only means that the entry has expired since the dump.
            let deletion = Message::DelNeighbour(encode::neighbour(link.index, entry.ip, None));
            match self.request(&deletion, 0) {
                Ok(()) => count += 1,
                Err(RequestError::Rejected {
                    errno: Errno::ENOENT,
                    ..
                }) => {}
                Err(error) => {
                    let operation = format!("neighbour {} on {dev:?}: delete", entry.ip);
                    return Err(LinkError::new(operation, Some(dev), error));
                }
            }
        }
        Ok(count)
    }
}
