//! The wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

use swarm_state::Timestamp;

/// The current time.
#[expect(clippy::disallowed_methods, reason = "a driver: it reads the clock")]
pub(crate) fn now() -> Timestamp {
    let since_1970 = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp::from_nanos(i64::try_from(since_1970.as_nanos()).unwrap_or(i64::MAX))
}
