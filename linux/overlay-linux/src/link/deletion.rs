//! Deletes links in batches, without waiting for the kernel to free them.
//!
//! The kernel unregisters a link within a few milliseconds, but acknowledges the request only after
//! RCU grace periods totalling about 30 ms. A helper thread therefore sends the request and waits
//! for the reply, while the caller waits only until the link has disappeared.
//!
//! Unregistering involves grace periods too, which block all other requests but are shared by the
//! links in one request. The only way to delete several links with one request is by group, so they
//! are first moved to their owner's [deletion group](LinkGroup::for_deletion). That also tells the readers of
//! notifications that the deletion is the owner's.

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use nix::errno::Errno;

use super::encode;
use super::group::LinkGroup;
use super::handle::Netlink;
use super::name::LinkName;
use super::op::{Change, Op};
use crate::netlink::RequestError;

/// A deletion request in flight on a helper thread.
struct Deletion {
    indexes: Vec<u32>,
    answer: Receiver<Result<(), RequestError>>,
}

impl Netlink {
    /// Deletes a link if it has this group. When this returns, its name, addresses and routes are
    /// gone, and so is the other end of a veth pair.
    pub(super) fn delete(&self, name: &LinkName, group: LinkGroup) -> Result<(), RequestError> {
        match self.start_deletion(&[name], group)? {
            Some(deletion) => self.wait_for(&deletion),
            None => Ok(()),
        }
    }

    /// Applies steps that delete links, with one request for each namespace and group. Returns
    /// whether all links are gone. If not, applying the steps one by one shows which one fails.
    pub(super) fn delete_together(&self, ops: &[Op]) -> bool {
        let mut batches: BTreeMap<_, (_, Vec<&LinkName>)> = BTreeMap::new();
        for op in ops {
            let Change::DeleteLink { name, group } = &op.change else {
                return false;
            };
            let Ok(other) = op.netns.as_ref().map(|netns| self.other(netns)).transpose() else {
                return false;
            };

            let key = (op.netns.as_ref().map(|netns| netns.inode()), *group);
            let (_, names) = batches.entry(key).or_insert((other, Vec::new()));
            names.push(name);
        }

        // Start all deletions before waiting for any, so that their waits overlap.
        let mut started = Vec::new();
        for ((_, group), (other, names)) in &batches {
            let netlink = other.as_deref().unwrap_or(self);
            started.push((netlink, netlink.start_deletion(names, *group)));
        }

        let mut are_gone = true;
        for (netlink, deletion) in started {
            are_gone &= match deletion {
                Ok(Some(deletion)) => netlink.wait_for(&deletion).is_ok(),
                Ok(None) => true,
                Err(_) => false,
            };
        }
        are_gone
    }

    /// Deletes any links that a crashed process left in this owner's deletion group.
    pub(super) fn finish_deletions(&self, owner: LinkGroup) -> Result<(), RequestError> {
        let request = Message::DelLink(links_of(owner.for_deletion()));
        allow_missing(self.request(&request, 0))
    }

    /// Returns `None` if none of the links exists with this group.
    fn start_deletion(
        &self,
        names: &[&LinkName],
        group: LinkGroup,
    ) -> Result<Option<Deletion>, RequestError> {
        // Another program may have replaced a link since the step was planned. Check the group,
        // and use the index, which the kernel does not reuse as it does names.
        let mut indexes = Vec::new();
        for name in names {
            let link = self.link_by_name(name)?;
            let owned =
                link.filter(|link| link.group == group || link.group == group.for_deletion());
            indexes.extend(owned.map(|link| link.index));
        }

        if indexes.is_empty() {
            return Ok(None);
        }
        let links = self.move_to_group(&indexes, group.for_deletion())?;

        // The thread opens its own socket, because ours is needed for polling while the request
        // blocks.
        let netns = self.netns().try_clone()?;
        let (sender, answer) = mpsc::channel();
        let thread = thread::Builder::new().name("delete-link".to_owned());
        thread.spawn(move || {
            let opened = netns.enter().and_then(|()| Self::open());
            let result = match opened {
                Ok(netlink) => allow_missing(netlink.request(&Message::DelLink(links), 0)),
                Err(error) => Err(error.into()),
            };
            let _ = sender.send(result); // fails if the caller has seen the removal
        })?;

        Ok(Some(Deletion { indexes, answer }))
    }

    /// Moves links into `group` and returns a message that selects the whole group.
    fn move_to_group(
        &self,
        indexes: &[u32],
        group: LinkGroup,
    ) -> Result<LinkMessage, RequestError> {
        for &index in indexes {
            let mut link = links_of(group);
            link.header.index = index;
            allow_missing(self.request(&Message::SetLink(link), 0))?;
        }
        Ok(links_of(group))
    }

    fn wait_for(&self, deletion: &Deletion) -> Result<(), RequestError> {
        for &index in &deletion.indexes {
            while self.has_link(index) {
                match deletion.answer.recv_timeout(POLL_INTERVAL) {
                    Ok(result) => return result,
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => {
                        return Err(io::ErrorKind::BrokenPipe.into());
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether a link still exists. The query blocks on the RTNL lock, so it never sees a
    /// half-removed link.
    fn has_link(&self, index: u32) -> bool {
        !matches!(self.find_index(encode::indexed_link(index)), Ok(None))
    }
}

fn links_of(group: LinkGroup) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.attributes.push(LinkAttribute::Group(group.into()));
    message
}

fn allow_missing(reply: Result<(), RequestError>) -> Result<(), RequestError> {
    match reply {
        Err(error) if !is_missing(&error) => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

const fn is_missing(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::Rejected {
            errno: Errno::ENODEV,
            ..
        }
    )
}

const POLL_INTERVAL: Duration = Duration::from_micros(300);
