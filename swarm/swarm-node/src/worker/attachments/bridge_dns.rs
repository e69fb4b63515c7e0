//! Finds the DNS servers of the bridge networks that attached namespaces are also in, such as Podman's
//! aardvark-dns, so that the names of both networks resolve.
//!
//! A runtime tells its plugins nothing about a container's other networks, and may connect them after ours,
//! so we have to look for ourselves. A server is any host socket on port 53 whose address is in the subnet of
//! one of the namespace's veth devices. If the host has no such sockets, each round costs only one query of
//! its socket table.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use overlay_dataplane::NetNs;
use overlay_linux::{link::Netlink, notifications::Notifications, sockets};
use swarm_io::blocking;
use swarm_state::TaskId;
use tokio::time::timeout_at;

use super::{entry::Attached, owner::Attachments};
use crate::clock;

/// Runs until the worker stops.
pub(super) async fn run(attachments: Arc<Attachments>) {
    let notifications = Notifications::of_links();
    let mut changes = attachments.changes.subscribe();
    let mut first_seen: BTreeMap<TaskId, Instant> = BTreeMap::new();
    let mut known_servers = Vec::new();
    let mut last_change = None;
    let mut next_full_round = clock::instant();

    loop {
        changes.mark_unchanged();
        let now = clock::instant();
        let is_recent = |time: Instant| now < time + SETUP_TIME;

        // New containers are polled often, because they are about to send their first query. Removed ones are
        // forgotten, so that a container that restarts with the same id counts as new.
        let mut candidates = attachments.select(may_join_bridges);
        first_seen = candidates
            .iter()
            .map(|attached| {
                (
                    attached.id(),
                    first_seen.get(&attached.id()).copied().unwrap_or(now),
                )
            })
            .collect();
        candidates.retain(|attached| {
            first_seen
                .get(&attached.id())
                .copied()
                .is_some_and(is_recent)
        });
        let is_starting = !candidates.is_empty();

        if !attachments.has_any() {
            changes.changed().await;
            continue;
        }

        let is_full_round = now >= next_full_round;
        if is_starting || is_full_round {
            let servers = blocking(servers_of_host).await;
            if servers != known_servers || have_links_changed(&notifications) {
                last_change = Some(now);
            }

            // A full round visits every attachment, but only after a change on the host.
            let has_servers = !(servers.is_empty() && known_servers.is_empty());
            if is_full_round {
                next_full_round = now + SLOW_POLL;
                if has_servers && last_change.is_some_and(is_recent) {
                    candidates = attachments.select(|_| true);
                }
            }
            for attached in &candidates {
                if update(attached, &servers).await {
                    attachments.tell(|supervisor, now| supervisor.reconnect(now, attached.id()));
                }
            }
            if is_full_round {
                known_servers = servers;
            }
        }
        drop(candidates); // they keep namespaces alive

        let next = if is_starting {
            now + FAST_POLL
        } else {
            next_full_round
        };
        let _ = timeout_at(next.into(), changes.changed()).await;
    }
}

/// Finds the servers for adopted attachments, before the queries that queued up during the restart are answered.
pub(super) async fn restore(adopted: &[Arc<Attached>]) {
    if adopted.is_empty() {
        return;
    }

    let servers = blocking(servers_of_host).await;
    for attached in adopted {
        update(attached, &servers).await;
    }
}

/// Whether a container runtime may be about to connect the namespace to a bridge, or has done so. Podman, which
/// has such servers, is the runtime that binds host ports itself.
fn may_join_bridges(attached: &Attached) -> bool {
    let settings = &attached.settings;
    settings.options.runtime_holds_ports || settings.has_other_links
}

/// `podman network connect` creates a link on the host, and the addresses follow a little later. Without working
/// notifications, we have to assume that the links have changed.
fn have_links_changed(notifications: &std::io::Result<Notifications>) -> bool {
    let drained = notifications
        .as_ref()
        .ok()
        .and_then(|socket| socket.drain().ok());
    drained.is_none_or(|changes| changes.links)
}

/// Finds the servers of an attachment, and returns whether they have changed.
async fn update(attached: &Attached, of_host: &[IpAddr]) -> bool {
    let entry = &attached.settings.entry;
    let Some(netns) = entry.device.netns().cloned() else {
        return false;
    };

    // Don't enter the namespace if there is nothing to find or clear, or if the caller has listed the servers itself.
    let has_none = of_host.is_empty() && entry.state.get().bridge_dns_servers.is_empty();
    if has_none || !attached.settings.options.namespace_dns_servers.is_empty() {
        return false;
    }

    let of_host = of_host.to_vec();
    let found = blocking(move || on_bridges(&netns, of_host)).await;
    found.is_some_and(|found| entry.change(|state| state.bridge_dns_servers = found))
}

/// Returns the specific IPv4 addresses that DNS servers on the host are bound to. Blocks on netlink.
fn servers_of_host() -> Vec<IpAddr> {
    let sockets = sockets::udp_listeners().unwrap_or_default();
    sockets
        .iter()
        .filter(|socket| socket.port() == 53)
        .map(SocketAddr::ip)
        .filter(|addr| !addr.is_loopback() && !addr.is_unspecified() && addr.is_ipv4())
        .collect()
}

/// Keeps the servers that are on-link in `netns`, or returns `None` if it cannot be inspected. Blocks on netlink.
fn on_bridges(netns: &NetNs, mut servers: Vec<IpAddr>) -> Option<Vec<IpAddr>> {
    let interfaces = Netlink::open_in(netns).ok()?.interfaces().ok()?;
    let veths = interfaces
        .iter()
        .filter(|interface| interface.kind == "veth");
    let subnets = veths.flat_map(|veth| &veth.addresses);

    servers.retain(|server| subnets.clone().any(|subnet| subnet.contains(server)));
    Some(servers)
}

/// How long a runtime may take to connect the other networks of a container.
const SETUP_TIME: Duration = Duration::from_secs(3);
/// Shorter than the time a runtime takes to start a container after connecting its networks.
const FAST_POLL: Duration = Duration::from_millis(20);
const SLOW_POLL: Duration = Duration::from_secs(1);
