//! Data plane metrics: traffic, DNS, drops and tunnels.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use swarm_node::{
    FastPathObstacle, FastPathStatus,
    diagnosis::LinkState,
    unstable::{DataPlaneStats, NodeStats, Traffic, diagnosis::LinkReport},
};
use swarm_state::Assignment;

use super::writer::{Writer, by};

pub(super) fn write(out: &mut Writer<'_>, stats: &NodeStats) -> fmt::Result {
    write_traffic(out, &stats.services)?;
    write_drops(out, &stats.data_plane)?;
    write_fast_path(out, &stats.fast_path)?;

    out.counters(
        "swarm_user_plane_packets",
        "Packets that the user-space data plane has handled.",
        by("action", stats.data_plane.user_plane_packets.clone()),
    )?;
    out.counters(
        "swarm_dns_queries",
        "DNS queries of this node's tasks and attachments.",
        by("outcome", stats.data_plane.dns_queries.clone()),
    )
}

pub(super) fn write_links(
    out: &mut Writer<'_>,
    links: &[LinkReport],
    assignment: &Assignment,
) -> fmt::Result {
    let names: BTreeMap<_, _> = assignment
        .nodes
        .iter()
        .map(|node| (node.id, node.hostname.as_str()))
        .collect();

    let mut up = Vec::new();
    let mut round_trips = Vec::new();
    let mut mtus = Vec::new();
    let mut sent = Vec::new();
    for link in links.iter().filter(|link| link.state != LinkState::Unknown) {
        let Some(name) = names.get(&link.peer) else {
            continue;
        };

        // Host names are not unique, so include the ID.
        let labels = [("peer", *name), ("peer_id", link.peer.as_str())];
        let is_up = link.state == LinkState::Up;
        up.push((labels, u32::from(is_up)));
        sent.extend(link.sent_bytes.map(|bytes| (labels, bytes)));

        if is_up {
            let round_trip = link.round_trip_us.map(Duration::from_micros);
            round_trips.extend(round_trip.map(|time| (labels, time.as_secs_f64())));
            mtus.extend(link.mtu.map(|mtu| (labels, u32::from(mtu))));
        }
    }

    out.gauges(
        "swarm_link_up",
        "1 if probes through the tunnel to a peer are answered.",
        up,
    )?;
    out.gauges(
        "swarm_link_round_trip_seconds",
        "Round-trip time of the last probe through the tunnel to a peer.",
        round_trips,
    )?;
    out.gauges(
        "swarm_link_mtu_bytes",
        "The largest IP packet that arrives at a peer, with the headers of the tunnel.",
        mtus,
    )?;
    out.counters(
        "swarm_link_sent_bytes",
        "Bytes that this node has sent through the tunnel to a peer, with headers.",
        sent,
    )
}

fn write_traffic(out: &mut Writer<'_>, services: &BTreeMap<String, Traffic>) -> fmt::Result {
    for TrafficCounter { name, help, value } in TRAFFIC_COUNTERS {
        let samples = services
            .iter()
            .map(|(service, traffic)| (service, value(traffic)));
        out.counters(name, help, by("service", samples))?;
    }
    Ok(())
}

fn write_drops(out: &mut Writer<'_>, stats: &DataPlaneStats) -> fmt::Result {
    let layers = [
        ("kernel", &stats.kernel_drops),
        ("user_plane", &stats.user_plane_drops),
        ("encryption", &stats.encryption_drops),
    ];

    let mut samples = Vec::new();
    for (layer, drops) in layers {
        for (reason, count) in drops {
            samples.push(([("layer", layer), ("reason", reason.as_str())], *count));
        }
    }
    out.counters(
        "swarm_dropped_packets",
        "Packets that this host has dropped.",
        samples,
    )
}

fn write_fast_path(out: &mut Writer<'_>, status: &FastPathStatus) -> fmt::Result {
    let obstacle = status
        .obstacle
        .as_ref()
        .map_or("none", FastPathObstacle::name);
    out.gauges(
        "swarm_fast_path_active",
        "1 if this node uses the eBPF fast path.",
        by("obstacle", [(obstacle, u32::from(status.is_active()))]),
    )?;

    let mut peers = BTreeMap::from([("none", u32::try_from(status.peers).unwrap_or(u32::MAX))]);
    for obstacle in status.excluded_peers.values() {
        *peers.entry(obstacle.name()).or_default() += 1;
    }
    out.gauges(
        "swarm_fast_path_peers",
        "Peers that share an unencrypted network with this node, by what keeps them off the fast path.",
        by("obstacle", peers),
    )?;

    let packets = [
        ("sent", status.sent_packets),
        ("received", status.received_packets),
        ("local", status.local_packets),
    ];
    out.counters(
        "swarm_fast_path_packets",
        "Packets that the fast path has carried.",
        by("direction", packets),
    )
}

/// A metric for one field of [`Traffic`].
struct TrafficCounter {
    name: &'static str,
    help: &'static str,
    value: fn(&Traffic) -> u64,
}

const TRAFFIC_COUNTERS: [TrafficCounter; 4] = [
    TrafficCounter {
        name: "swarm_service_accepted_connections",
        help: "TCP connections to the tasks of a service on this node.",
        value: |traffic| traffic.accepted_connections,
    },
    TrafficCounter {
        name: "swarm_service_opened_connections",
        help: "TCP connections that the tasks of a service on this node have tried to open.",
        value: |traffic| traffic.opened_connections,
    },
    TrafficCounter {
        name: "swarm_service_received_bytes",
        help: "Bytes that the tasks of a service on this node have received, with headers.",
        value: |traffic| traffic.received_bytes,
    },
    TrafficCounter {
        name: "swarm_service_sent_bytes",
        help: "Bytes that the tasks of a service on this node have sent, with headers.",
        value: |traffic| traffic.sent_bytes,
    },
];
