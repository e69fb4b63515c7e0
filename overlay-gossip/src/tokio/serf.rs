//! What an agent that speaks serf can do.

use std::io;
use std::net::SocketAddr;

use ::tokio::sync::mpsc::UnboundedReceiver;
use bytes::Bytes;

use super::Agent;
use crate::serf::{EventError, Options, Tags, check_event};
use crate::{Config, Event, Membership};

impl Agent {
    /// As [`bind`](Self::bind), for a member that speaks serf: `serf members` shows it with its
    /// tags.
    ///
    /// # Errors
    ///
    /// Those of [`bind`](Self::bind).
    pub async fn bind_serf(
        config: Config,
        options: Options,
        bind: SocketAddr,
        advertise: SocketAddr,
    ) -> io::Result<(Self, UnboundedReceiver<Event>)> {
        Self::start(config, bind, advertise, |config, now, seed| {
            Membership::with_serf(config, options, now, seed)
        })
        .await
    }

    /// Sends a user event to all members; see [`Membership::send_event`].
    ///
    /// # Errors
    ///
    /// [`EventError::TooLong`] when name and payload have more than 512 bytes. A node without serf
    /// sends nothing.
    pub fn send_event(&self, name: &str, payload: Bytes, coalesce: bool) -> Result<(), EventError> {
        check_event(name, &payload)?;
        let name = name.to_owned();
        self.call(move |membership, now| {
            let _ = membership.send_event(now, &name, &payload, coalesce); // checked above
        });
        Ok(())
    }

    /// Changes the tags of this node.
    pub fn set_tags(&self, tags: &Tags) {
        self.set_metadata(tags.to_metadata());
    }
}
