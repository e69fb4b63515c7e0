//! The neighbour entries that the kernel has learned with ARP and neighbour discovery.

use std::net::IpAddr;

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::{NeighbourMessage, NeighbourState};
use nix::errno::Errno;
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
        let request = Message::GetNeighbour(NeighbourMessage::default());

        for message in self.list_of("neighbours", &request)? {
            if let Message::NewNeighbour(message) = message
                && let Some(entry) = decode::resolved_neighbour(&message)
                && (entry.index, entry.ip) == (link.index, ip)
            {
                return Ok(Some(entry.mac));
            }
        }
        Ok(None)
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
        let request = Message::GetNeighbour(NeighbourMessage::default());

        let mut count = 0;
        for message in self.list_of("neighbours", &request)? {
            let Message::NewNeighbour(message) = message else {
                continue;
            };
            let is_learned = !matches!(
                message.header.state,
                NeighbourState::Permanent | NeighbourState::Noarp
            );
            let Some(entry) = decode::resolved_neighbour(&message) else {
                continue;
            };
            if !is_learned || entry.index != link.index || keep(entry.ip, entry.mac) {
                continue;
            }

            // `ENOENT` only means that the entry has expired since the dump.
            let deletion = Message::DelNeighbour(encode::neighbour(link.index, entry.ip, None));
            match self.request(&deletion, 0) {
                Ok(_) => count += 1,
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
