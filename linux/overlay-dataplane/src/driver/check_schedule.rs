//! Decides whether a periodic check needs to read the kernel's state.
//!
//! Reading takes about 1 ms per workload, which would be most of the work of an
//! idle data plane. Since the kernel sends notifications for most changes, a host is read only
//! after a notification, and occasionally to catch the few sysctls that change silently.

use std::time::Duration;

use overlay_linux::notifications::SettingChanges;
use tokio::time::Instant;

use crate::pace::Pace;

/// Tracks what has happened in the host's namespace since it was last read.
#[derive(Debug)]
pub(crate) struct CheckSchedule {
    /// `None` if subscribing failed, in which case every check reads the kernel.
    settings: Option<SettingChanges>,
    /// Whether a pass has changed something, or has failed to.
    has_changes: bool,
    next_read: Instant,
}

impl CheckSchedule {
    pub(crate) fn new() -> Self {
        Self {
            settings: SettingChanges::open().ok(),
            has_changes: true,
            next_read: Instant::now(),
        }
    }

    /// Returns whether the host's namespace is due to be read, and resets the recorded changes.
    /// Workload namespaces are not considered.
    pub(crate) fn take_is_due(&mut self) -> bool {
        let has_new_settings = self.settings.as_ref().is_none_or(SettingChanges::drain);
        let has_changes = std::mem::take(&mut self.has_changes);
        has_new_settings || has_changes || self.next_read <= Instant::now()
    }

    pub(crate) const fn record_change(&mut self) {
        self.has_changes = true;
    }

    /// Schedules the next unprompted read, given how long this one took.
    pub(crate) fn record_read(&mut self, duration: Duration) {
        self.next_read =
            Instant::now() + (duration * PAUSE_FACTOR).clamp(Pace::SLOW, 2 * Pace::SLOW);
    }
}

/// Limits unprompted reads to 0.05 % of the time.
const PAUSE_FACTOR: u32 = 2000;
