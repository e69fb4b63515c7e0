//! The crate's only access to the operating system's clocks and random number generator.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rand::{TryRng, rngs::SysRng};
use swarm_state::Timestamp;

/// Returns the wall-clock time.
pub(crate) fn now() -> Timestamp {
    timestamp(system_now())
}

/// Converts to the timestamp type used in the cluster state, saturating if it is out of range.
pub(crate) fn timestamp(time: SystemTime) -> Timestamp {
    let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_nanos(i64::try_from(since_1970.as_nanos()).unwrap_or(i64::MAX))
}

/// The inverse of [`timestamp`].
pub(crate) fn system_time(time: Timestamp) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(u64::try_from(time.as_nanos()).unwrap_or(0))
}

/// Returns the wall-clock time in the form that certificates use.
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
    // Ask the kernel, because a generator in this process would repeat itself after a VM snapshot is restored.
    SysRng
        .try_fill_bytes(&mut bytes)
        .expect("the kernel has random bytes after boot");
    bytes
}

/// Generates a Raft member id: a non-zero random 63-bit number, as in SwarmKit.
#[cfg(feature = "manager")]
pub(crate) fn random_raft_id() -> u64 {
    (u64::from_be_bytes(random()) >> 1).max(1)
}
