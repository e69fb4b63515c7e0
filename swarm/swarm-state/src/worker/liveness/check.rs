//! The checks of a host that the driver makes, and their results.

use std::time::Duration;

use super::round_trip::{MAX_ROUND_TRIP, SLOW_ROUND_TRIP};
use crate::NodeId;

/// A request to the driver to probe a host until it answers, at most [`ATTEMPTS`](Self::ATTEMPTS) times.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HostCheck {
    /// The node.
    pub node: NodeId,
    /// The recent round-trip time, if the link is slow.
    pub round_trip: Option<Duration>,
    /// Whether the host has failed an earlier check, and so may have rebooted.
    pub was_silent: bool,
}

/// The result of checking a host, with the round-trip time if it is positive.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HostAnswer {
    /// An echo has returned through the tunnel: the node's network is still in its kernel.
    Echo(Duration),
    /// An echo could not be tried, but the host accepted or refused a connection. This is weaker
    /// evidence, because a rebooted host refuses connections too.
    Connection(Duration),
    /// The host accepted or refused a connection, but returned no echo. A firewall reload may have
    /// deleted its rules, in which case its tasks still run and its next daemon reconnects them.
    NotForwarding,
    /// No response.
    Silence,
}

impl HostCheck {
    /// With 10 % loss in each direction, two checks in a billion fail.
    pub const ATTEMPTS: u32 = 12;
    /// How long the driver keeps listening for answers after a check has failed.
    pub const LATE_ANSWER_TIMEOUT: Duration = MAX_ROUND_TRIP.saturating_mul(2);

    /// The pause after each attempt. A whole check takes half a second, or three round trips on a slow link.
    pub fn interval(&self) -> Duration {
        match self.round_trip {
            Some(round_trip) => MIN_ATTEMPT_INTERVAL.max(round_trip * 3 / Self::ATTEMPTS),
            None => MIN_ATTEMPT_INTERVAL,
        }
    }
}

impl HostAnswer {
    pub(super) fn round_trip(self) -> Option<Duration> {
        match self {
            Self::Echo(time) | Self::Connection(time) => Some(time),
            Self::NotForwarding | Self::Silence => None,
        }
    }

    pub(super) fn is_quick(self) -> bool {
        self.round_trip().is_some_and(|time| time < SLOW_ROUND_TRIP)
    }
}

const MIN_ATTEMPT_INTERVAL: Duration = Duration::from_millis(40);
