//! The firewalls of the hosts on the way. Each node evaluates its rules for the packets that pass it.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};

use swarm_state::{NodeId, spec::Protocol};

use super::Evidence;
use crate::diagnosis::trace::{
    Remedy, Step, StepKind,
    path::{Path, Route},
    probe::{HostDrop, HostPacket, Passage},
    text::shell_word,
    workload::Host,
};

/// A rule that drops a packet, with its host.
#[derive(Clone, Copy)]
pub(super) struct Dropped<'a> {
    pub(super) host: &'a Host,
    by: &'a HostDrop,
}

/// The packets of this path that pass the firewall of a node.
pub(super) fn packets_at(path: &Path, node: NodeId) -> Vec<HostPacket> {
    let mut hops = probe_hops(path);
    hops.extend(client_hop(path));

    for backend in &path.backends {
        let peer = &backend.workload.host;
        hops.extend(tunnel_hops(path, &path.entry, peer));
        hops.extend(tunnel_hops(path, peer, &path.entry));
    }

    let mut packets = Vec::new();
    for (host, packet) in hops {
        if host.id == node && !packets.contains(&packet) {
            packets.push(packet);
        }
    }
    packets
}

/// The failed step, if a host drops the connection while that is outside of the tunnels.
pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let of_probes = find_drop(evidence, probe_hops(path));
    let of_client = find_drop(evidence, client_hop(path));

    // The probes have passed a rule that seems to drop them if DNAT comes before it.
    if of_probes.is_some() && evidence.has_any_passed() {
        return None;
    }

    let port = format!("{}/{}", path.addr.port(), path.destination.protocol);
    let entry = &path.entry.name;
    let configured = match path.route {
        Route::Mesh { .. } | Route::HostPort => format!("{entry} forwards {port} to the backends"),
        Route::HostProgram => {
            format!("no service publishes {port}, so it is for a program of {entry}")
        }
        Route::Vip { .. } | Route::Direct | Route::Outside => {
            format!(
                "the connection passes the firewall of {}",
                path.source.host.name
            )
        }
    };

    let dropped = of_client.or(of_probes)?;
    let step = Step::new(StepKind::Firewall, &configured).on(&dropped.host.name);

    let remedy = match (of_client, of_probes) {
        // The next trace fails unless the node that connects in the client's place passes, too.
        (Some(client), Some(probes)) if client.host.id == probes.host.id => Remedy::command(
            client.advice(),
            format!("{} && {}", client.by.command, probes.by.command),
        ),
        (None, Some(_)) if client_hop(path).is_some() => Remedy::command(
            "That rule drops only the node that connects in the client's place. Trace the rest of \
             the way",
            format!(
                "swarm-bin trace {} {}",
                shell_word(entry),
                shell_word(&path.destination.to_string())
            ),
        ),
        _ => dropped.remedy(),
    };
    Some(step.seen(&dropped.to_string()).failed(remedy))
}

/// The rule of either host that drops the packets of the tunnel in this direction.
pub(super) fn tunnel_drop<'a>(
    evidence: &'a Evidence,
    from: &'a Host,
    to: &'a Host,
) -> Option<Dropped<'a>> {
    find_drop(evidence, tunnel_hops(&evidence.path, from, to))
}

impl Dropped<'_> {
    pub(super) fn remedy(self) -> Remedy {
        Remedy::command(self.advice(), &self.by.command)
    }

    fn advice(self) -> String {
        format!(
            "Accept these packets in the saved configuration of that firewall. Until then, run on {}",
            self.host.name
        )
    }
}

impl fmt::Display for Dropped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostDrop { packet, rule, .. } = self.by;
        let from = packet
            .from
            .map_or("its tasks".to_owned(), |it| it.to_string());
        write!(
            f,
            "{} drops packets from {from} to {}/{} by {rule}",
            self.host.name, packet.to, packet.protocol
        )
    }
}

fn find_drop<'a>(
    evidence: &'a Evidence,
    hops: impl IntoIterator<Item = (&'a Host, HostPacket)>,
) -> Option<Dropped<'a>> {
    hops.into_iter().find_map(|(host, packet)| {
        let drops = &evidence.inspections.get(&host.id)?.drops;
        let by = drops.iter().find(|it| it.packet == packet)?;
        Some(Dropped { host, by })
    })
}

/// The hosts that the source's connections pass, each with the packet that it sees. In
/// an overlay network, hosts see only the tunnels.
fn probe_hops(path: &Path) -> Vec<(&Host, HostPacket)> {
    if matches!(path.route, Route::Vip { .. } | Route::Direct) || path.addr.ip().is_loopback() {
        return Vec::new();
    }

    let host = &path.source.host;
    let is_in_workload = path.source.namespace().is_some();
    if host.id == path.entry.id && is_in_workload {
        return vec![(host, packet(path, passage_at_entry(path), None))];
    }

    let mut hops = Vec::new();
    if is_in_workload {
        hops.push((host, packet(path, Passage::Outbound, None)));
    }

    // The host's address is also that of its workloads, because of masquerade.
    let Some(addr) = host.addr.filter(|it| it.is_ipv4() == path.addr.is_ipv4()) else {
        return hops;
    };
    if !is_in_workload {
        hops.push((host, packet(path, Passage::Sent, Some(addr))));
    }
    if host.id != path.entry.id {
        hops.push((
            &path.entry,
            packet(path, passage_at_entry(path), Some(addr)),
        ));
    }
    hops
}

/// The hop of an outside client at the node that it contacts. No probe has its address.
fn client_hop(path: &Path) -> Option<(&Host, HostPacket)> {
    let client = path.source.client?;
    let is_to_node = path.is_published() || matches!(path.route, Route::HostProgram);
    if !is_to_node || client.is_ipv4() != path.addr.is_ipv4() {
        return None;
    }
    Some((
        &path.entry,
        packet(path, passage_at_entry(path), Some(client)),
    ))
}

fn tunnel_hops<'a>(path: &Path, from: &'a Host, to: &'a Host) -> Vec<(&'a Host, HostPacket)> {
    let Some((source, destination)) = from.vtep.zip(to.vtep) else {
        return Vec::new();
    };

    let sent = HostPacket {
        passage: Passage::Sent,
        from: Some(source),
        to: SocketAddr::new(destination, path.vxlan_port),
        protocol: Protocol::Udp,
        is_tunnel: true,
    };
    let received = HostPacket {
        passage: Passage::Received,
        ..sent
    };
    vec![(from, sent), (to, received)]
}

const fn passage_at_entry(path: &Path) -> Passage {
    match path.route {
        Route::HostProgram => Passage::Received,
        Route::Mesh { .. } | Route::HostPort => Passage::Published,
        Route::Vip { .. } | Route::Direct | Route::Outside => Passage::Outbound,
    }
}

const fn packet(path: &Path, passage: Passage, from: Option<IpAddr>) -> HostPacket {
    HostPacket {
        passage,
        from,
        to: path.addr,
        protocol: path.destination.protocol,
        is_tunnel: false,
    }
}
