//! How long an election takes. Every timeout that has to outlast one is derived from [`ELECTION_TIME`].

use std::time::Duration;

/// The longest that the managers take to notice that their leader is gone, and to start an election. This is the
/// upper end of Raft's randomised election timeout, and determines its tick. The vote itself takes milliseconds.
pub const ELECTION_TIME: Duration = Duration::from_secs(2);

/// How long to wait for a leader before concluding that there is no quorum. It allows for several split votes.
pub const LEADER_TIMEOUT: Duration = ELECTION_TIME.saturating_mul(5);

/// The time for one election, and for something that has to follow it.
pub const fn election_and(rest: Duration) -> Duration {
    ELECTION_TIME.saturating_add(rest)
}
