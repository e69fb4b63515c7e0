//! The health check of a container.

use std::time::Duration;

use super::Nanos;
use super::lenient::is_default;
use crate::api_objects;

api_objects! {
    /// A command that runs periodically inside a task, and exits with 0 if the task is healthy.
    ///
    /// Services and images use the same format. A zero in any numeric field falls back to the image's
    /// value, and then to Docker's default.
    #[non_exhaustive]
    pub struct HealthCheck {
        /// `["CMD", program, args…]`, `["CMD-SHELL", line]`, `["NONE"]`, or empty for the image's.
        test: Vec<String> = "Test",
        /// The time from the end of one check to the start of the next. Defaults to 30 s.
        interval: Nanos = "Interval",
        /// How long a check may run before it fails. Defaults to 30 s.
        timeout: Nanos = "Timeout",
        /// A grace period after the start during which failures are ignored until the first success. There
        /// is none by default.
        start_period: Nanos = "StartPeriod",
        /// The interval during the start period. Defaults to 5 s.
        start_interval: Nanos = "StartInterval",
        /// How many consecutive failures make the task unhealthy. Defaults to 3.
        retries: i64 = "Retries",
    }
}

impl HealthCheck {
    /// Combines the service's check with the image's. Returns `None` if the task ends up without one.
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
            rest: service.rest,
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
