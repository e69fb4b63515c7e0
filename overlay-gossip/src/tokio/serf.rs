//! The serf-specific methods of `Agent`.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;

use super::{Agent, Events};
use crate::serf::{EventError, Options, Tags, check_event};
use crate::{Config, Membership};

impl Agent {
    /// Like [`bind`](Self::bind), but the member also speaks serf and appears with its tags in
    /// `serf members`.
    ///
    /// # Errors
    ///
    /// See [`bind`](Self::bind).
    pub async fn bind_serf(
        config: Config,
        options: Options,
        bind: SocketAddr,
        advertise: SocketAddr,
    ) -> io::Result<(Self, Events)> {
        Self::start(config, bind, advertise, |config, now, seed| {
            Membership::with_serf(config, options, now, seed)
        })
        .await
    }

    /// Sends a user event to all members; see [`Membership::send_event`].
    ///
    /// # Errors
    ///
    /// [`EventError::TooLong`] if the name and payload together exceed 512 bytes. If serf is not
    /// enabled, the event is silently discarded.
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
