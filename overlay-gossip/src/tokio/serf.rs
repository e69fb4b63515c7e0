//! What an agent that speaks serf can do.

use std::io;
use std::net::SocketAddr;

use ::tokio::sync::mpsc::UnboundedReceiver;
use ::tokio::sync::oneshot;
use bytes::Bytes;

use super::Agent;
use crate::serf::{
    EventError, Options, Query, QueryError, QueryId, ReceivedQuery, Tags, check_event,
};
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

    /// Sends a query; see [`Membership::query`]. Responses arrive as events.
    ///
    /// # Errors
    ///
    /// [`QueryError`] when the query is invalid, too many are running, or serf is not enabled, or
    /// this node has been shut down.
    pub async fn query(&self, query: Query) -> Result<QueryId, QueryError> {
        let (done, id) = oneshot::channel();
        self.call(move |membership, now| drop(done.send(membership.query(now, &query))));
        id.await.unwrap_or(Err(QueryError::Stopped))
    }

    /// Responds to a query; see [`Membership::respond_to_query`]. A response that is too long or
    /// too late is not sent.
    pub fn respond_to_query(&self, query: ReceivedQuery, payload: Bytes) {
        self.call(move |membership, now| {
            let _ = membership.respond_to_query(now, &query, &payload);
        });
    }

    /// Changes the tags of this node.
    pub fn set_tags(&self, tags: &Tags) {
        self.set_metadata(tags.to_metadata());
    }
}
