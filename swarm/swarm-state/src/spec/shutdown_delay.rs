//! Keeps a task serving after it has left the task list, for proxies that poll that list.

use std::time::Duration;

use super::Labels;
use super::duration::parse_duration;

/// The service label with the time between the decision to stop a task and its stop signal.
pub const SHUTDOWN_DELAY_LABEL: &str = "shutdown-delay";

/// The delay of a service with these labels.
pub(crate) fn shutdown_delay(labels: &Labels) -> Duration {
    labels
        .get(SHUTDOWN_DELAY_LABEL)
        .and_then(|text| parse_delay(text))
        .unwrap_or_default()
}

pub(super) fn parse_delay(text: &str) -> Option<Duration> {
    parse_duration(text)
        .ok()
        .filter(|delay| *delay <= MAX_DELAY)
}

const MAX_DELAY: Duration = Duration::from_secs(3600);
