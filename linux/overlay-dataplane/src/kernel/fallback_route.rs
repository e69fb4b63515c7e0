//! The default route of a workload whose runtime may also connect it to networks of its own.
//!
//! Podman sets up a container's networks in random order, and publishes its ports in each of them. Its DNAT rules
//! come before ours, so requests arrive through its bridge. The replies have the container's address on that bridge
//! as their source, which the host does not accept from our gateway interface. Our default route therefore has a
//! metric that loses against that of any other network, however late it is added.
//!
//! Other workloads keep the metric 0, as under Docker, so that `ip route replace` removes our route at once.

use overlay_linux::link::{Change, Op, Route};

use crate::{
    kernel::other_networks::OtherNetworks,
    model::topology::{LocalNamespace, Mode},
};

/// The metric of a route that we give the namespace, unless it is the kernel's default.
pub(super) fn metric(namespace: &LocalNamespace, route: &Route) -> Option<u32> {
    (route.dest.prefix_len() == 0 && gives_way(namespace)).then_some(METRIC)
}

/// The operations that delete our default route where its metric is not enough. `copy` is the record of that route,
/// and `present` has the namespace's routes in the order of their metrics.
pub(super) fn withdrawals(
    namespace: &LocalNamespace,
    copy: &Route,
    present: &[Route],
    other_networks: &OtherNetworks,
) -> Vec<Op> {
    if copy.dest.prefix_len() != 0 || !gives_way(namespace) {
        return Vec::new();
    }

    let ours = copy.clone().in_table(Route::MAIN);
    let defaults: Vec<&Route> = present
        .iter()
        .filter(|route| route.table == Route::MAIN && route.dest == ours.dest)
        .collect();
    if !defaults.contains(&&ours) || defaults.iter().all(|route| route.dev == ours.dev) {
        return Vec::new();
    }

    let is_first = defaults.first().is_some_and(|first| first.dev == ours.dev);
    let has_other_network = other_networks.bypass.is_some();
    let has_host_ports = namespace
        .workloads
        .iter()
        .any(|workload| !workload.host_ports.is_empty());

    let mut withdrawn = Vec::new();
    if is_first && has_other_network && has_host_ports {
        // It has the metric 0, from version 0.3 or from a policy. Without its copy, it comes back as a fallback.
        withdrawn.extend([ours, copy.clone()]);
    } else if !is_first && !has_other_network {
        // The workload meant to replace it, and its traffic must not escape when its VPN is down.
        withdrawn.push(ours);
    }

    withdrawn
        .into_iter()
        .map(|route| Op::new(Change::DeleteRoute { route }))
        .collect()
}

/// A policy with addresses is enforced at the gateway, so its workload must not prefer another way out.
fn gives_way(namespace: &LocalNamespace) -> bool {
    let workloads = &namespace.workloads;
    let has_policy = workloads.iter().any(|workload| {
        Mode::BOTH
            .into_iter()
            .any(|mode| workload.policy(mode).lists_addresses())
    });

    !has_policy
        && workloads
            .iter()
            .any(|workload| workload.runtime_holds_ports)
}

/// netavark uses 100 unless the user chooses another. `/proc/net/route` would show a higher one as negative.
const METRIC: u32 = i32::MAX.unsigned_abs();
