//! Waiting for a condition.
#![expect(clippy::disallowed_methods, reason = "tests wait in real time")]

use std::time::{Duration, Instant};
use std::{env, thread};

/// Calls `condition` until it returns true. Returns the time that has passed.
///
/// # Panics
///
/// After the [`scaled`] timeout.
#[track_caller]
pub fn wait_until(what: &str, timeout: Duration, mut condition: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    wait_for(what, timeout, || condition().then_some(()));
    start.elapsed()
}

/// Calls `attempt` until it returns a value.
///
/// # Panics
///
/// After the [`scaled`] timeout.
#[track_caller]
pub fn wait_for<T>(what: &str, timeout: Duration, mut attempt: impl FnMut() -> Option<T>) -> T {
    let timeout = scaled(timeout);
    let start = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }

        let elapsed = start.elapsed();
        assert!(elapsed < timeout, "not within {timeout:?}: {what}");

        // Short waits are measured precisely, and long ones leave the CPU to other tests.
        thread::sleep((elapsed / 20).clamp(MIN_PAUSE, MAX_PAUSE));
    }
}

/// Multiplies a timeout by the environment variable `TIMEOUT_FACTOR`, for slow machines.
pub fn scaled(timeout: Duration) -> Duration {
    let Ok(factor) = env::var("TIMEOUT_FACTOR") else {
        return timeout;
    };
    timeout * factor.parse().expect("TIMEOUT_FACTOR is an integer")
}

const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(50);
