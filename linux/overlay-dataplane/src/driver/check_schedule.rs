//! Decides whether a periodic check needs to read the kernel's state.
//!
//! Reading takes about 1 ms per workload, which would be most of the work of an
//! idle data plane. Since the kernel sends notifications for most changes, a host is read only
//! after a notification, and occasionally to catch the few sysctls that change silently.

use std::{mem, time::Duration};

use overlay_linux::notifications::SettingChanges;
use tokio::time::Instant;

use crate::{kernel::steering, pace::Pace};

/// Tracks what has happened in the host's namespace since it was last read.
#[derive(Debug)]
pub(crate) struct CheckSchedule {
    /// `None` if subscribing failed, in which case every check reads the kernel.
    settings: Option<SettingChanges>,
    /// Identifies the instance of `br_netfilter` that was loaded at the last check, if any.
    bridge_netfilter: Option<u64>,
    next_read: Instant,
    /// When the time that the last read took will have been paid off.
    affordable: Instant,
}

impl CheckSchedule {
    pub(crate) fn new() -> Self {
        Self {
            settings: SettingChanges::open().ok(),
            bridge_netfilter: steering::bridge_netfilter(),
            next_read: Instant::now(),
            affordable: Instant::now(),
        }
    }

    /// Whether the host's namespace is due to be read. Workload namespaces are not considered.
    pub(crate) fn is_due(&mut self) -> bool {
        self.note_foreign_changes();

        // Loading `br_netfilter` sends no notification, but cuts off user-space networks on a bridge until we add rules.
        let load = steering::bridge_netfilter();
        if mem::replace(&mut self.bridge_netfilter, load) != load {
            self.read_soon();
        }
        self.next_read <= Instant::now()
    }

    /// Call this before a pass, so that earlier notifications are not taken for its own.
    pub(crate) fn note_foreign_changes(&mut self) {
        if self.settings.as_ref().is_none_or(SettingChanges::drain) {
            self.read_soon();
        }
    }

    /// Discards the notifications about entries that a pass has added. A foreign one can hide among them, but rarely does, and in a
    /// large cluster entries are added all the time. So the read that would find it keeps to the budget.
    pub(crate) fn ignore_own_changes(&mut self) {
        if self
            .settings
            .as_ref()
            .is_none_or(SettingChanges::drain_except_new_entries)
        {
            self.read_soon();
        }
        self.next_read = self.next_read.min(self.affordable);
    }

    /// Makes the next check read the host.
    pub(crate) fn read_soon(&mut self) {
        self.next_read = Instant::now();
    }

    /// Schedules the next unprompted read, given how long this one took.
    pub(crate) fn record_read(&mut self, duration: Duration, pace: &Pace) {
        let now = Instant::now();
        self.affordable = now + (duration * PAUSE_FACTOR).min(2 * Pace::SLOW * pace.slowdown());
        self.next_read = self.affordable.max(now + Pace::SLOW);
    }
}

/// Limits unprompted reads to 0.05 % of the time.
const PAUSE_FACTOR: u32 = 2000;

#[cfg(test)]
mod tests {
    use overlay_linux::link::{Change, NeighbourKey, Netlink, Op};

    use super::*;
    use crate::{
        MacAddr, NetNs,
        driver::check::{create_netns, create_uplink, host_addr},
        model::link_names::name,
    };

    #[test(namespaces)]
    fn only_the_entries_that_a_pass_has_added_postpone_the_next_read() {
        create_netns().unwrap().enter().unwrap();
        let neighbour = create_netns().unwrap();
        create_uplink(&NetNs::current().unwrap(), &neighbour).unwrap();
        let key = || NeighbourKey {
            dev: name("eth1"),
            ip: host_addr(2),
        };
        let add = || Change::SetNeighbour {
            key: key(),
            mac: MacAddr::from_ipv4([10, 0, 0, 2].into()),
        };
        let delete = Change::DeleteNeighbour { key: key() };

        for (change, is_during_pass, is_due) in [
            (add(), true, false),
            (delete, true, true),
            (add(), false, true),
        ] {
            let mut schedule = CheckSchedule::new();
            schedule.record_read(Duration::from_secs(1), &Pace::new());

            assert!(Netlink::open().unwrap().apply(&[Op::new(change)]).is_ok());
            if !is_during_pass {
                schedule.note_foreign_changes();
            }
            schedule.ignore_own_changes();
            assert_eq!(schedule.is_due(), is_due);
        }
    }
}
