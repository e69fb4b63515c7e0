//! The counters of a data plane, for monitoring.

use std::{collections::BTreeMap, fmt, sync::Arc};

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
            stats.user_plane_drops = user_plane_drops(user_plane);
            stats.encryption_drops = by_name(&user_plane.open_errors);
        }
        stats
    }
}

fn user_plane_packets(stats: &UserPlaneStats) -> BTreeMap<&'static str, u64> {
    BTreeMap::from([
        ("sent", stats.sent),
        ("delivered", stats.delivered),
        ("answered", stats.answered),
        ("sealed", stats.sealed),
        ("opened", stats.opened),
        ("merged", stats.sockets.received_merged),
    ])
}

fn user_plane_drops(stats: &UserPlaneStats) -> BTreeMap<String, u64> {
    let mut drops = by_name(&stats.drops);
    for (reason, count) in [
        ("receive_buffer_full", stats.sockets.kernel_drops),
        ("send_queue_full", stats.sockets.queue_full),
        ("send_failed", stats.sockets.send_errors),
        ("invalid_datagram", stats.sockets.invalid_datagrams),
        ("malformed", stats.sockets.invalid_frames),
    ] {
        *drops.entry(reason.to_owned()).or_default() += count;
    }
    drops
}

/// Keys each count by its variant's name in snake case, so that `TooBig` becomes `too_big`.
fn by_name(drops: &BTreeMap<impl fmt::Debug, u64>) -> BTreeMap<String, u64> {
    let mut named = BTreeMap::new();
    for (reason, count) in drops {
        let mut name = String::new();
        for letter in format!("{reason:?}").chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_lowercase());
        }
        named.insert(name, *count);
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
    fn reasons_are_named_in_snake_case() {
        let named = by_name(&[(DropReason::UnknownVtep, 1)].into());
        assert_eq!(named.get("unknown_vtep"), Some(&1));
    }
}
