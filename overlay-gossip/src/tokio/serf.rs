//! The serf-specific methods of `Agent`.

use std::io;
use std::net::SocketAddr;

use ::tokio::sync::oneshot;
use bytes::Bytes;

use super::{Agent, Events, invalid_input};
use crate::serf::{EventError, Options, Tags};
use crate::{Config, Membership};

impl Agent {
    /// Like [`bind`](Self::bind), but the member also speaks serf and appears with its tags in
    /// `serf members`.
    ///
    /// # Errors
    ///
    /// As for [`bind`](Self::bind), and `InvalidInput` if [`Config::user_messages`] is set.
    pub async fn bind_serf(
        config: Config,
        options: Options,
        addr: SocketAddr,
    ) -> io::Result<(Self, Events)> {
        if config.user_messages {
            return Err(invalid_input(
                "`Config::user_messages` cannot be combined with serf",
            ));
        }

        Self::start(config, addr, |config, now, seed| {
            Membership::with_serf(config, options, now, seed)
        })
        .await
    }

    /// Sends a user event to all members; see [`Membership::send_event`].
    ///
    /// # Errors
    ///
    /// [`EventError`]; nothing was sent.
    pub async fn send_event(
        &self,
        name: &str,
        payload: Bytes,
        coalesce: bool,
    ) -> Result<(), EventError> {
        let name = name.to_owned();
        let (done, sent) = oneshot::channel();
        self.call(move |membership, now| {
            let _ = done.send(membership.send_event(now, &name, &payload, coalesce));
        });
        sent.await.unwrap_or(Err(EventError::Stopped))
    }

    /// Changes the tags of this node.
    pub fn set_tags(&self, tags: &Tags) {
        self.set_metadata(tags.to_metadata());
    }
}
