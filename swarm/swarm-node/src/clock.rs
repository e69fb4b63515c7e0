//! The only place of this crate that reads clocks and random numbers from the operating system.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ring::rand::{SecureRandom, SystemRandom};
use swarm_state::Timestamp;

/// The time of day.
pub(crate) fn now() -> Timestamp {
    timestamp(system_now())
}

/// The same time in the type of the swarm's state.
pub(crate) fn timestamp(time: SystemTime) -> Timestamp {
    let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_nanos(i64::try_from(since_1970.as_nanos()).unwrap_or(i64::MAX))
}

/// The same time in the type of the standard library.
pub(crate) fn system_time(time: Timestamp) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(u64::try_from(time.as_nanos()).unwrap_or(0))
}

/// The time of day, for certificates.
#[expect(clippy::disallowed_methods, reason = "drivers read the clock")]
pub(crate) fn system_now() -> SystemTime {
    SystemTime::now()
}

/// The monotonic clock, for intervals.
#[expect(clippy::disallowed_methods, reason = "drivers read the clock")]
pub(crate) fn instant() -> Instant {
    Instant::now()
}

/// Cryptographically secure random bytes.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the kernel has random bytes after boot");
    bytes
}

/// An id for a new member of the Raft group: 63 random bits and not 0, as in SwarmKit.
pub(crate) fn random_raft_id() -> u64 {
    (u64::from_be_bytes(random()) >> 1).max(1)
}
