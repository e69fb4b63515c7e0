//! The counters of a data plane, for monitoring.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use overlay_linux::{proc_net::DropCounters, userspace::UserPlaneStats};

use crate::dns::QueryCounters;

/// Counters of a [`DataPlane`](crate::DataPlane). None of them decreases while it runs.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct DataPlaneStats {
    /// DNS queries of workloads by outcome: `answered`, `not_found`, `forwarded`,
    /// `upstream_failed`, `no_upstream`, `overloaded` and `malformed`.
    pub dns_queries: BTreeMap<&'static str, u64>,
    /// Packets that the kernel has dropped in the host's namespace since its creation, by reason.
    /// This includes the packets of other programs.
    pub kernel_drops: BTreeMap<String, u64>,
    /// Packets that the user-space data plane has handled, by action: `sent`, `delivered`,
    /// `answered`, `sealed`, `opened` and `merged` (received in a GRO batch). Empty if it does not run.
    pub user_plane_packets: BTreeMap<&'static str, u64>,
    /// Packets that the user-space data plane has dropped, by reason. Empty if it does not run.
    pub user_plane_drops: BTreeMap<String, u64>,
    /// Packets of encrypted networks that were not accepted, by reason.
    pub encryption_drops: BTreeMap<String, u64>,
}

/// What a data plane keeps for its [`DataPlaneStats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) dns: Arc<QueryCounters>,
    receive_buffer_full: Mutex<GrowingSum>,
    send_queue_full: Mutex<GrowingSum>,
}

/// Turns the sum of the per-port counters, which drops when a port is removed, into a monotonic total.
#[derive(Debug, Default)]
struct GrowingSum {
    last: u64,
    total: u64,
}

impl Counters {
    pub(crate) fn read(&self, user_plane: Option<&UserPlaneStats>) -> DataPlaneStats {
        let mut stats = DataPlaneStats {
            dns_queries: self.dns.read(),
            kernel_drops: kernel_drops(),
            ..DataPlaneStats::default()
        };

        if let Some(user_plane) = user_plane {
            stats.user_plane_packets = user_plane_packets(user_plane);
            stats.user_plane_drops = self.user_plane_drops(user_plane);
            stats.encryption_drops = by_name(user_plane.seal.drops());
        }
        stats
    }

    fn user_plane_drops(&self, stats: &UserPlaneStats) -> BTreeMap<String, u64> {
        let unread = stats.ports.values().map(|port| port.kernel_drops).sum();
        let unsent = stats.ports.values().map(|port| port.queue_full).sum();
        let of_sockets = [
            (
                "receive_buffer_full",
                stats.underlay.kernel_drops + grow(&self.receive_buffer_full, unread),
            ),
            (
                "send_queue_full",
                stats.underlay.queue_full + grow(&self.send_queue_full, unsent),
            ),
            ("send_failed", stats.underlay.send_errors),
            ("invalid_datagram", stats.underlay.malformed),
        ];

        let mut drops = by_name(stats.vtep.drops());
        drops.extend(of_sockets.map(|(reason, count)| (reason.to_owned(), count)));
        drops
    }
}

fn user_plane_packets(stats: &UserPlaneStats) -> BTreeMap<&'static str, u64> {
    BTreeMap::from([
        ("sent", stats.vtep.sent + stats.vtep.flooded),
        ("delivered", stats.vtep.delivered),
        ("answered", stats.vtep.replied),
        ("sealed", stats.seal.sealed),
        ("opened", stats.seal.opened),
        ("merged", stats.underlay.received_merged),
    ])
}

/// Takes the current sum over all ports, and returns the running total.
fn grow(sum: &Mutex<GrowingSum>, present: u64) -> u64 {
    let mut sum = sum.lock().unwrap_or_else(PoisonError::into_inner);
    sum.total += present.saturating_sub(sum.last);
    sum.last = present;
    sum.total
}

/// Keys each count by its variant's name in snake case, so that `TooBig` becomes `too_big`.
fn by_name(drops: impl Iterator<Item = (impl fmt::Debug, u64)>) -> BTreeMap<String, u64> {
    let mut named = BTreeMap::new();
    for (reason, count) in drops {
        let mut name = String::new();
        for letter in format!("{reason:?}").chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_lowercase());
        }
        named.insert(name, count);
    }
    named
}

/// Omits the reasons that this kernel does not count.
fn kernel_drops() -> BTreeMap<String, u64> {
    let counters = DropCounters::read();

    let mut drops = BTreeMap::new();
    for (reason, name) in [
        ("conntrack", "ConntrackDrops"),
        ("no_route", "IpOutNoRoutes"),
        ("too_big", "IpFragFails"),
        ("reassembly_failed", "IpReasmFails"),
    ] {
        if let Some(count) = counters.0.get(name) {
            drops.insert(reason.to_owned(), *count);
        }
    }
    drops
}

#[cfg(test)]
mod tests {
    use overlay_core::DropReason;

    use super::*;

    #[test]
    fn a_sum_keeps_the_count_of_a_removed_port() {
        let sum = Mutex::default();
        assert_eq!([5, 2, 3].map(|present| grow(&sum, present)), [5, 5, 6]);
    }

    #[test]
    fn reasons_are_named_in_snake_case() {
        let named = by_name([(DropReason::UnknownVtep, 1)].into_iter());
        assert_eq!(named.get("unknown_vtep"), Some(&1));
    }
}
