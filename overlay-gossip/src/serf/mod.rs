//! Interoperability with serf: join and leave intents, tags and user events. Nodes using this
//! module can share a cluster with serf agents and appear in `serf members`.
//!
//! ```text
//!   user message ──▶ clock ─┬─ join, leave ──▶ status of members: left or failed
//!                           └─ user event ───▶ without duplicates, coalesced ──▶ Event::User
//! ```
//!
//! Create such a node with [`Membership::with_serf`](crate::Membership::with_serf) or
//! `Agent::bind_serf`. Queries, including those behind `serf keys`, are not supported: they are
//! neither answered nor relayed, only counted in [`Stats::ignored`](crate::Stats::ignored).
//!
//! This module, and the methods that its feature adds, are exempt from semver.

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

pub(crate) use self::push_pull::after_serf_state;
pub(crate) use self::state::{Effect, Serf};

/// Configuration of serf's protocol.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// How long to hold a coalescable event in case a newer one with the same name follows. The
    /// default of zero disables coalescing, as in the serf library; the serf agent uses 1 s.
    pub quiescent_period: Duration,
    /// The longest that events are held while newer ones keep arriving. The serf agent uses 3 s.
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
#[non_exhaustive]
pub struct UserEvent {
    /// The Lamport timestamp, which orders this event after all that its sender had seen.
    pub ltime: u64,
    /// The event's name.
    pub name: String,
    /// The event's payload.
    pub payload: Bytes,
    /// Whether this event may be superseded by a newer one with the same name.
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
