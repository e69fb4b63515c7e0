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
pub fn wait_for<T>(what: &str, timeout: Duration, attempt: impl FnMut() -> Option<T>) -> T {
    let timeout = scaled(timeout);
    let Some(value) = poll(timeout, attempt) else {
        panic!("not within {timeout:?}: {what}");
    };
    value
}

pub(crate) fn poll<T>(timeout: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return Some(value);
        }

        let elapsed = start.elapsed();
        if elapsed >= timeout {
            return None;
        }

        // Short waits are measured precisely, and long ones leave the CPU to other tests.
        thread::sleep((elapsed / 20).clamp(MIN_PAUSE, MAX_PAUSE));
    }
}

/// Calls `attempt` until it has succeeded `samples` times in a row, and returns its last value. Use
/// this to check a result, where [`wait_for`] would accept one lucky sample among many wrong ones.
///
/// # Panics
///
/// After the [`scaled`] timeout, or when a success is followed by a failure for the second time. One
/// such relapse is allowed, because a system may pass through the right state while it converges.
#[track_caller]
pub fn wait_until_stable<T>(
    what: &str,
    timeout: Duration,
    samples: u32,
    mut attempt: impl FnMut() -> Result<T, String>,
) -> T {
    let deadline = Instant::now() + scaled(timeout);
    let mut successes = 0;
    let mut has_relapsed = false;

    loop {
        match attempt() {
            Ok(value) if successes + 1 >= samples => return value,
            Ok(_) => successes += 1,
            Err(seen) => {
                if successes > 0 {
                    assert!(!has_relapsed, "holds only sometimes: {what}\n{seen}");
                    has_relapsed = true;
                }
                successes = 0;
                assert!(
                    Instant::now() < deadline,
                    "not within {timeout:?}: {what}\n{seen}"
                );
            }
        }
        thread::sleep(SAMPLE_INTERVAL);
    }
}

/// Extends a timeout that is enough on an idle machine, because several tests share each core and a
/// timeout is only there to end a test that hangs. The environment variable `TIMEOUT_FACTOR`
/// replaces the default factor of 4.
pub fn scaled(timeout: Duration) -> Duration {
    let Ok(factor) = env::var("TIMEOUT_FACTOR") else {
        return timeout * DEFAULT_FACTOR;
    };
    timeout * factor.parse().expect("TIMEOUT_FACTOR is an integer")
}

const DEFAULT_FACTOR: u32 = 4;
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(200);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
