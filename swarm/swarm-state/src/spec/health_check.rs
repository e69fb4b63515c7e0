//! The health check of a container.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Nanos;
use super::lenient::{is_default, nullable};

/// A command that runs in a task regularly. Exit code 0 means that the task is healthy.
///
/// Services and images have the same format. In all numbers, 0 means that of the image, or else
/// Docker's default.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HealthCheck {
    /// `["CMD", program, args…]`, `["CMD-SHELL", line]`, `["NONE"]`, or empty for the image's.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub test: Vec<String>,
    /// Time from the end of one run to the next; 30 s.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub interval: Nanos,
    /// A run that takes longer has failed; 30 s.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub timeout: Nanos,
    /// Time after the start in which failures do not count, until the first success; none.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub start_period: Nanos,
    /// The interval during the start period; 5 s.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub start_interval: Nanos,
    /// The number of failures in a row after which the task is unhealthy; 3.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub retries: i64,
}

impl HealthCheck {
    /// The check of a task from those of its service and its image; `None` if it has none.
    pub fn merge(service: Option<&Self>, image: Option<&Self>) -> Option<Self> {
        let service = service.cloned().unwrap_or_default();
        let image = image.cloned().unwrap_or_default();

        let merged = Self {
            test: set_or(service.test, image.test),
            interval: set_or(service.interval, image.interval),
            timeout: set_or(service.timeout, image.timeout),
            start_period: set_or(service.start_period, image.start_period),
            start_interval: set_or(service.start_interval, image.start_interval),
            retries: set_or(service.retries, image.retries),
        };
        merged.command().is_some().then_some(merged)
    }

    /// The program and its arguments; `None` if there is nothing to run.
    pub fn command(&self) -> Option<Vec<String>> {
        let (kind, rest) = self.test.split_first()?;
        let prefix: &[&str] = match kind.as_str() {
            "CMD" if !rest.is_empty() => &[],
            "CMD-SHELL" if !rest.is_empty() => &["/bin/sh", "-c"],
            _ => return None,
        };

        let words = prefix
            .iter()
            .copied()
            .chain(rest.iter().map(String::as_str));
        Some(words.map(str::to_owned).collect())
    }

    /// The interval, with its default.
    pub fn interval(&self) -> Duration {
        set_or(self.interval.duration(), Duration::from_secs(30))
    }

    /// The timeout, with its default.
    pub fn timeout(&self) -> Duration {
        set_or(self.timeout.duration(), Duration::from_secs(30))
    }

    /// The start interval, with its default. It is never longer than the interval.
    pub fn start_interval(&self) -> Duration {
        set_or(self.start_interval.duration(), Duration::from_secs(5)).min(self.interval())
    }

    /// The retries, with their default.
    pub fn retries(&self) -> u64 {
        set_or(u64::try_from(self.retries).unwrap_or(0), 3)
    }
}

fn set_or<T: Default + PartialEq>(value: T, fallback: T) -> T {
    if is_default(&value) { fallback } else { value }
}
