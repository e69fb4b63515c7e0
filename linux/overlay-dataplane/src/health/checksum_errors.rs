//! Notices corrupt packets, which the fast path would hide.
//!
//! The [loss check](super::samples) relies on the kernel dropping a corrupt tunnel packet before it is
//! counted. The fast path neither sends nor verifies an outer checksum, so such a packet counts as received,
//! and only fails in the workload. Its counters do not name the sender, so all peers return to the ordinary
//! path, where the loss check can find the tunnel at fault.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use overlay_linux::proc_net::DropCounters;

use super::twin_probes::BAR_TIME;
use crate::model::topology::Topology;

/// The checksum errors of each network namespace, by its inode.
#[derive(Debug, Default)]
pub(crate) struct Reading(BTreeMap<u64, u64>);

#[derive(Debug, Default)]
pub(crate) struct ChecksumErrors {
    last: Reading,
    last_time: Option<Instant>,
    /// The errors since the last reading that had no new ones.
    streak: u64,
    suspect_until: Option<Instant>,
}

impl Reading {
    /// This blocks, and has to run in the host's namespace.
    pub(crate) fn take(topology: &Topology) -> Self {
        let mut errors = BTreeMap::new();

        // We cannot read a VM's counters, but the packets that renew a lease take the ordinary path, and fail
        // in the host. That counter is a last resort, because anyone who can reach the host can raise it.
        if topology
            .workloads
            .values()
            .any(|workload| workload.tap.is_some())
        {
            let of_host = DropCounters::read().count("UdpInCsumErrors");
            errors.insert(topology.host_netns.inode(), of_host);
        }

        for (&inode, namespace) in &topology.namespaces {
            // A namespace that cannot be entered already makes the passes fail.
            if let Ok(counters) = namespace.netns.run(DropCounters::read) {
                let count = counters.count("TcpInCsumErrors") + counters.count("UdpInCsumErrors");
                errors.insert(inode, count);
            }
        }
        Self(errors)
    }
}

impl ChecksumErrors {
    pub(crate) fn record(&mut self, now: Instant, reading: Reading) {
        let new_errors: u64 = reading
            .0
            .iter()
            .filter_map(|(inode, count)| count.checked_sub(*self.last.0.get(inode)?))
            .sum();
        self.last = reading;

        // Readings are rare while the tunnels are unused, and sporadic errors must not add up meanwhile.
        let follows_gap = self
            .last_time
            .replace(now)
            .is_none_or(|last| last + MAX_GAP < now);
        self.streak = if new_errors == 0 || follows_gap {
            0
        } else {
            self.streak + new_errors
        };
        if self.streak >= MIN_ERRORS {
            self.suspect_until = Some(now + BAR_TIME);
        }
    }

    pub(crate) fn are_recent(&self, now: Instant) -> bool {
        self.suspect_until.is_some_and(|until| now < until)
    }
}

/// Any network corrupts a packet now and then.
const MIN_ERRORS: u64 = 3;
const MAX_GAP: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_sporadic_errors_are_ignored_and_repeated_ones_count_for_an_hour() {
        let now = tokio::time::Instant::now().into_std();
        let mut errors = ChecksumErrors::default();
        for count in [100, 102, 102, 0, 1, 2] {
            errors.record(now, Reading([(7, count)].into()));
            assert!(!errors.are_recent(now), "{count}");
        }

        errors.record(now, Reading([(7, 3)].into()));
        assert!(errors.are_recent(now + BAR_TIME / 2));
        errors.record(now + BAR_TIME, Reading([(7, 30)].into()));
        assert!(!errors.are_recent(now + BAR_TIME));
    }
}
