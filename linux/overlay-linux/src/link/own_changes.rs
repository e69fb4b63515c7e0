//! Tells the notifications about an owner's routine changes from those that call for a comparison.
//!
//! The kernel rarely says who has changed a link, and reports some effects late. But the notifications
//! themselves show whether a link follows the course that [`plan`](super::plan()) gives it:
//!
//! ```text
//!   created with its settings ─▶ joins its bridge ─▶ up ─▶ carrier ─▶ in the deletion group ─▶ gone
//! ```
//!
//! Whatever departs from that course counts as foreign, including the owner's repairs.

use std::collections::{BTreeMap, BTreeSet};

use nix::libc;

use super::decode::{self, RawLink, index_in_header};
use super::ownership::Ownership;
use crate::netlink::{Message, find};

/// What the notifications so far have shown about an owner's links.
#[derive(Debug)]
pub(crate) struct OwnChanges {
    is_own_group: fn(u32) -> bool,
    /// The socket through which the owner changes routes. Without it, we go by their protocol number.
    pub(crate) port: Option<u32>,
    links: BTreeMap<u32, RawLink>,
    /// The links that the owner is deleting.
    leaving: BTreeSet<u32>,
}

impl OwnChanges {
    pub(crate) const fn new(is_own_group: fn(u32) -> bool) -> Self {
        Self {
            is_own_group,
            port: None,
            links: BTreeMap::new(),
            leaving: BTreeSet::new(),
        }
    }

    /// Call this when notifications were lost.
    pub(crate) fn forget(&mut self) {
        self.links.clear();
        self.leaving.clear();
    }

    /// Takes in the next notification, and returns whether it is about a routine change of the owner's.
    pub(crate) fn explains(&mut self, message: Message<'_>) -> bool {
        let explained = match message.kind {
            libc::RTM_NEWLINK | libc::RTM_DELLINK => self.explains_link(message),
            libc::RTM_NEWADDR | libc::RTM_DELADDR => self.explains_address(message),
            libc::RTM_NEWROUTE | libc::RTM_DELROUTE => self.explains_route(message),
            _ => None,
        };
        explained.unwrap_or(false)
    }

    fn explains_link(&mut self, message: Message<'_>) -> Option<bool> {
        let index = index_in_header(message.body)?;
        let is_about_port = i32::from(*message.body.first()?) == libc::AF_BRIDGE;

        if message.kind == libc::RTM_DELLINK && !is_about_port {
            self.links.remove(&index);
            return Some(self.leaving.remove(&index));
        }
        if self.leaving.contains(&index) {
            return Some(true);
        }
        if !is_about_port {
            return self.explains_state(message);
        }

        let port = find(message.body.get(LINK_HEADER_LEN..)?, IFLA_PROTINFO)?;
        let is_isolated = find(port, IFLA_BRPORT_ISOLATED) == Some(&[1]);
        let was_isolated = self.links.get(&index)?.isolated;
        Some(message.kind == libc::RTM_NEWLINK && (is_isolated || !was_isolated))
    }

    fn explains_state(&mut self, message: Message<'_>) -> Option<bool> {
        let link = decode::link(message.body).ok()?;
        let earlier = self.links.remove(&link.index);

        let group = link.group.before_deletion();
        if !(self.is_own_group)(group.into()) {
            return None;
        }
        if group != link.group {
            // The other end of a veth pair goes too.
            let other_end = link.other_end.filter(|_| link.other_nsid.is_none());
            self.leaving
                .extend(other_end.into_iter().chain([link.index]));
            return Some(true);
        }

        let is_explained = match earlier {
            Some(earlier) => may_become(&earlier, &link),
            None => link.is_new(),
        };
        self.links.insert(link.index, link);
        Some(is_explained)
    }

    fn explains_address(&self, message: Message<'_>) -> Option<bool> {
        let index = index_in_header(message.body)?;
        let [family, _, _, scope] = *message.body.first_chunk()?;

        let is_link_local = i32::from(family) == libc::AF_INET6 && scope == libc::RT_SCOPE_LINK;
        let is_requested = self.port.is_none_or(|port| port == message.port);
        let is_added = message.kind == libc::RTM_NEWADDR && self.links.contains_key(&index);
        Some(self.leaving.contains(&index) || (is_added && (is_link_local || is_requested)))
    }

    fn explains_route(&self, message: Message<'_>) -> Option<bool> {
        let (header, attributes) = message.body.split_first_chunk::<ROUTE_HEADER_LEN>()?;
        let [_, _, _, _, _, protocol, ..] = *header;
        let is_requested = match self.port {
            Some(port) => port == message.port,
            None => protocol == Ownership::PROTOCOL,
        };
        if is_requested {
            return Some(true);
        }

        // The kernel adds routes along with the addresses of a link.
        let index = u32::from_ne_bytes(*find(attributes, libc::RTA_OIF)?.first_chunk()?);
        let follows_address = message.kind == libc::RTM_NEWROUTE
            && protocol == libc::RTPROT_KERNEL
            && message.port == 0
            && self.links.contains_key(&index);
        Some(follows_address || self.leaving.contains(&index))
    }
}

fn may_become(old: &RawLink, new: &RawLink) -> bool {
    let has_same_settings = old.name == new.name
        && old.group == new.group
        && old.kind == new.kind
        && old.mac == new.mac
        && old.mtu == new.mtu
        && old.gso_max_size == new.gso_max_size;

    // A link joins its bridge and is isolated before it comes up.
    let is_same_port = old.master == new.master && old.isolated == new.isolated;
    let stays_up = new.up && (new.has_carrier || !old.has_carrier);
    has_same_settings && (!old.up || (is_same_port && stays_up))
}

/// The length of `struct ifinfomsg`.
const LINK_HEADER_LEN: usize = 16;
/// The length of `struct rtmsg`.
const ROUTE_HEADER_LEN: usize = 12;
const IFLA_PROTINFO: u16 = 12;
const IFLA_BRPORT_ISOLATED: u16 = 33;
