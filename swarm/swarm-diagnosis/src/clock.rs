//! The crate's only access to the operating system's clocks.
#![expect(clippy::disallowed_methods, reason = "checks read the clock")]

use std::time::{Instant, SystemTime};

pub(crate) fn system_now() -> SystemTime {
    SystemTime::now()
}

pub(crate) fn instant() -> Instant {
    Instant::now()
}
