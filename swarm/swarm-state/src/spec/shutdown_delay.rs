//! Keeps a task serving after it has left the task list, for proxies that poll that list.

use std::time::Duration;

use super::Labels;

/// The service label with the time between the decision to stop a task and its stop signal.
pub const SHUTDOWN_DELAY_LABEL: &str = "shutdown-delay";

/// Parses a duration of whole hours, minutes and seconds, such as `1m30s`.
pub fn parse_duration(mut text: &str) -> Option<Duration> {
    if text.is_empty() {
        return None;
    }

    let mut seconds = 0_u64;
    for (unit, factor) in [('h', 3600), ('m', 60), ('s', 1)] {
        if let Some((number, rest)) = text.split_once(unit) {
            let count: u64 = number.parse().ok()?;
            seconds = seconds.checked_add(count.checked_mul(factor)?)?;
            text = rest;
        }
    }
    text.is_empty().then_some(Duration::from_secs(seconds))
}

/// The delay of a service with these labels.
pub(crate) fn shutdown_delay(labels: &Labels) -> Duration {
    labels
        .get(SHUTDOWN_DELAY_LABEL)
        .and_then(|text| parse_delay(text))
        .unwrap_or_default()
}

pub(super) fn parse_delay(text: &str) -> Option<Duration> {
    parse_duration(text).filter(|delay| *delay <= MAX_DELAY)
}

const MAX_DELAY: Duration = Duration::from_secs(3600);
