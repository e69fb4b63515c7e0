//! The only module that reads clocks.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The monotonic clock, for measurements.
#[expect(clippy::disallowed_methods, reason = "this program measures real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Seconds since 1970, to show the age of objects.
pub fn unix_seconds() -> u64 {
    since_1970().as_secs()
}

/// Milliseconds since 1970, to compare times from several processes.
pub fn unix_millis() -> u64 {
    since_1970().as_millis().try_into().unwrap_or(u64::MAX)
}

#[expect(clippy::disallowed_methods, reason = "this program shows real time")]
fn since_1970() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}
