//! serf's protocol above the membership: intents, tags and user events. `serf members` shows nodes
//! of this crate like its own, and both can be in one cluster.
//!
//! ```text
//!   user message ──▶ clock ─┬─ join, leave ──▶ status of members: left or failed
//!                           └─ user event ───▶ without duplicates, coalesced ──▶ Event::User
//! ```
//!
//! [`Membership::with_serf`](crate::Membership::with_serf) and `Agent::bind_serf` create nodes that
//! speak it. They neither answer nor relay queries, which includes those of `serf keys`;
//! [`Stats::ignored`](crate::Stats::ignored) counts them.

mod clock;
mod events;
mod push_pull;
mod queue;
mod state;
mod tags;
mod wire;

use std::time::Duration;

use bytes::Bytes;

use crate::ProtocolVersions;

pub use self::events::EventError;
pub use self::tags::{Tags, TagsError};

#[cfg(feature = "tokio")]
pub(crate) use self::events::check_event;
pub(crate) use self::push_pull::after_serf_state;
pub(crate) use self::state::{Effect, Serf};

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
