//! serf's protocol above the membership: intents, tags, user events and queries. `serf members`
//! shows nodes of this crate like its own, and both can be in one cluster.
//!
//! ```text
//!   user message ──▶ clock ─┬─ join, leave ──▶ status of members: left or failed
//!                           ├─ user event ───▶ without duplicates, coalesced ──▶ Event::User
//!                           └─ query ────────▶ relayed; if its filters match: acknowledged ──▶ Event::Query
//!   Membership::query ──────▶ all members, or those that match ──▶ Event::QueryAck, QueryResponse, QueryFinished
//! ```
//!
//! [`Membership::with_serf`](crate::Membership::with_serf) and `Agent::bind_serf` create nodes that
//! speak it.

mod clock;
mod events;
mod filter;
mod keys;
mod pattern;
mod push_pull;
mod query;
mod queue;
mod state;
mod tags;
mod wire;

use std::time::Duration;

use bytes::Bytes;

use crate::{Key, NodeName, ProtocolVersions};

pub use self::events::EventError;
pub use self::query::{Query, QueryError, QueryId, ReceivedQuery, ResponseError};
pub use self::tags::{Tags, TagsError};

#[cfg(feature = "tokio")]
pub(crate) use self::events::check_event;
pub(crate) use self::keys::handle_key_query;
pub(crate) use self::push_pull::after_serf_state;
pub(crate) use self::state::{Effect, LocalNode, QueryContext, Serf};
pub(crate) use self::wire::{conflict_response, relay_message};

/// Configuration of serf's protocol.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The node's tags. They replace [`Config::metadata`](crate::Config::metadata).
    pub tags: Tags,
    /// Time for which a user event that may be coalesced waits for a newer one of its name. Zero,
    /// as serf's library: events do not wait. The serf agent: 1 s.
    pub quiescent_period: Duration,
    /// Longest time that such an event waits while newer ones arrive. The serf agent: 3 s.
    pub coalesce_period: Duration,
}

/// An event of serf's protocol.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// A member sent an event to all members.
    User(UserEvent),
    /// A member sent a query. Call [`respond_to_query`](crate::Membership::respond_to_query) if you
    /// know its name.
    Query(ReceivedQuery),
    /// A member has received a query of this node.
    QueryAck {
        /// The query.
        query: QueryId,
        /// The member.
        from: NodeName,
    },
    /// A member has responded to a query of this node.
    QueryResponse {
        /// The query.
        query: QueryId,
        /// The member.
        from: NodeName,
        /// The response.
        payload: Bytes,
    },
    /// The timeout of a query of this node has passed.
    QueryFinished {
        /// The query.
        query: QueryId,
        /// Number of members that acknowledged it.
        acks: usize,
        /// Number of members that responded.
        responses: usize,
    },
    /// A member changed the keys of the cluster, as `serf keys` does. They are in use already: the
    /// first one encrypts, all of them decrypt. Store them for the next start.
    KeysChanged {
        /// All keys.
        keys: Vec<Key>,
    },
}

/// An event that a member sent to all members.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UserEvent {
    /// Lamport time. An event is greater than all events that its sender had received before.
    pub ltime: u64,
    /// Its name.
    pub name: String,
    /// Its content.
    pub payload: Bytes,
    /// Of several events of this name within a short time, only the last one is delivered.
    pub coalesce: bool,
}

impl ProtocolVersions {
    /// The versions of serf, and [`EXTENSIONS`](Self::EXTENSIONS).
    pub const SERF: Self = Self {
        delegate_min: 2,
        delegate: 5,
        ..Self::MEMBERLIST
    };
}
