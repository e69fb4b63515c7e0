//! Deletes links without waiting until the kernel has freed them.
//!
//! The kernel removes a link within a few milliseconds. But it answers the request only after RCU
//! grace periods, which take about 30 ms for each link, one request after the other. So another
//! thread sends the request and waits for the answer, and the caller waits only for the removal.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::link::LinkMessage;
use nix::errno::Errno;

use super::encode;
use super::handle::Netlink;
use crate::netlink::RequestError;

impl Netlink {
    /// Deletes the link whose index the message has. When this returns, its name, addresses and
    /// routes are gone, and so is the other end of a veth pair.
    pub(super) fn delete(&self, link: LinkMessage) -> Result<(), RequestError> {
        let query = Message::GetLink(encode::indexed_link(link.header.index));
        let netns = self.netns().try_clone()?;
        let (sender, answer) = mpsc::channel();

        let thread = thread::Builder::new().name("delete-link".to_owned());
        thread.spawn(move || {
            let opened = netns.enter().and_then(|()| Self::open());
            let result = match opened {
                Ok(netlink) => netlink.request(&Message::DelLink(link), 0).map(drop),
                Err(error) => Err(error.into()),
            };
            let _ = sender.send(result); // fails if the caller has seen the removal
        })?;

        loop {
            match answer.recv_timeout(POLL_INTERVAL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => return Err(io::ErrorKind::BrokenPipe.into()),
                Err(RecvTimeoutError::Timeout) => {}
            }

            // The query waits for the lock that the kernel holds during the removal.
            if let Err(RequestError::Rejected {
                errno: Errno::ENODEV,
                ..
            }) = self.request(&query, 0)
            {
                return Ok(());
            }
        }
    }
}

const POLL_INTERVAL: Duration = Duration::from_micros(300);
