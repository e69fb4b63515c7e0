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
use tokio::time::timeout;

use super::{
    entry::{Entry, EntryState},
    owner::Attachments,
    table::Table,
};
use crate::clock;

/// Runs until the worker stops.
pub(super) async fn run(attachments: Arc<Attachments>) {
    let notifications = Notifications::open();
    let mut tables = attachments.subscribe();
    let mut first_seen: BTreeMap<TaskId, Instant> = BTreeMap::new();
    let mut known_servers = Vec::new();
    let mut last_change = None;
    let mut has_unvisited_change = false;
    let mut next_full_round = clock::instant();

    loop {
        tables.wait_until(|table| !table.is_empty()).await;
        let servers = blocking(servers_of_host).await;
        let now = clock::instant();
        let is_recent = |time: Instant| now < time + SETUP_TIME;

        // `podman network connect` creates a link on the host, and the addresses follow a little later.
        // Without working notifications, we have to assume that the links have changed.
        let drained = notifications
            .as_ref()
            .ok()
            .and_then(|notifications| notifications.drain().ok());
        let have_links_changed = drained.is_none_or(|changes| changes.links);
        if have_links_changed || servers != known_servers {
            last_change = Some(now);
            has_unvisited_change = true;
        }

        // Only connected attachments can be inspected. Note when each of them first appeared.
        let mut entries = attachments.table().select(|_, state| state.is_connected());
        for entry in &entries {
            first_seen.entry(entry.id).or_insert(now);
        }

        // Poll new containers more often, because they are about to send their first query.
        let is_starting = first_seen.values().copied().any(is_recent);

        // A full round visits every attachment. It runs at most once per `SLOW_POLL`, and only after a change
        // on the host. All other rounds visit just the new attachments.
        if now >= next_full_round && (has_unvisited_change || last_change.is_some_and(is_recent)) {
            has_unvisited_change = false;
            next_full_round = now + SLOW_POLL;
        } else {
            entries.retain(|entry| first_seen.get(&entry.id).copied().is_some_and(is_recent));
        }

        let mut has_changed = false;
        for entry in &entries {
            has_changed |= update(&attachments, entry, &servers).await;
        }
        known_servers = servers;
        drop(entries); // they keep namespaces alive

        // A busy data plane puts off an update that nobody waits for by up to two seconds, and the container is already running.
        if has_changed {
            attachments.network.data_plane.sync().await;
        }

        let pause = if is_starting { FAST_POLL } else { SLOW_POLL };
        let _ = timeout(pause, tables.changed()).await;

        // Forget removed attachments now, so that a container that restarts with the same id counts as new.
        let present = tables.get();
        first_seen.retain(|id, _| present.get(*id).is_some());
    }
}

/// Finds the servers for adopted attachments, before the queries that queued up during the restart are answered.
pub(super) async fn restore(adopted: &mut Table) {
    if adopted.is_empty() {
        return;
    }

    let servers = blocking(servers_of_host).await;
    for entry in adopted.select(|_, _| true) {
        if let Some(found) = find(&entry, &adopted.state(&entry), &servers).await {
            adopted.set_bridge_dns_servers(&entry, found);
        }
    }
}

/// Passes the servers of an entry to the data plane. Returns whether they have changed.
async fn update(attachments: &Attachments, entry: &Entry, of_host: &[IpAddr]) -> bool {
    let Some(found) = find(entry, &attachments.state(entry), of_host).await else {
        return false;
    };
    attachments.apply(|table| table.set_bridge_dns_servers(entry, found));

    // Skip removed entries: a container that has restarted since then reuses the id in a new namespace.
    let state = attachments.state(entry);
    if !state.is_removed {
        attachments
            .network
            .update(entry.id, entry.workload(&state))
            .await;
    }
    true
}

/// Returns the servers of an entry, if they differ from those in its state.
async fn find(entry: &Entry, state: &EntryState, of_host: &[IpAddr]) -> Option<Vec<IpAddr>> {
    let netns = Arc::clone(entry.device.netns()?);

    // Don't enter the namespace if there is nothing to find or clear, or if the caller has listed the servers itself.
    let has_none = of_host.is_empty() && state.bridge_dns_servers.is_empty();
    if has_none
        || !entry
            .current_options(state)
            .namespace_dns_servers
            .is_empty()
    {
        return None;
    }

    let of_host = of_host.to_vec();
    let found = blocking(move || on_bridges(&netns, of_host)).await?;
    (found != state.bridge_dns_servers).then_some(found)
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
