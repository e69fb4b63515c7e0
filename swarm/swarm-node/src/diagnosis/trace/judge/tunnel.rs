//! The tunnels from the entry node to the nodes of the backends, and the size of their packets.

use std::collections::BTreeMap;

use super::{Evidence, host_firewall};
use crate::diagnosis::{
    Link, LinkState,
    trace::{
        Remedy, Step, StepKind, path::Backend, probe::Reply, remedies, text::list, workload::Host,
    },
};

pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let entry = &path.entry;

    if evidence.serving().is_empty() {
        return None;
    }

    let remote = remote_backends(evidence);
    if remote.is_empty() {
        let configured = format!("no backend is on another node than {}", entry.name);
        return Some(
            Step::new(StepKind::Tunnel, &configured)
                .seen("no tunnel is used")
                .skipped(),
        );
    }
    if let Some(step) = remote.iter().find_map(|it| find_fault(evidence, it)) {
        return Some(step);
    }

    let hosts = remote.iter().map(|it| &it.workload.host);
    let peers: BTreeMap<&str, &Host> = hosts.map(|it| (it.name.as_str(), it)).collect();
    let configured = describe(evidence, &list(peers.keys()));

    let mut returned = peers;
    returned.retain(|_, peer| echo(evidence, peer) == Some(true));

    let step = Step::new(StepKind::Tunnel, &configured).on(&entry.name);
    Some(if !returned.is_empty() {
        step.seen(&format!("an echo returns from {}", list(returned.keys())))
    } else if remote.iter().all(|it| evidence.is_reached(it)) {
        step.seen("the connections have passed")
    } else {
        step.seen("no echo could be sent").skipped()
    })
}

pub(super) fn judge_mtu(evidence: &Evidence) -> Option<Step> {
    let entry = &evidence.path.entry;
    let remote = remote_backends(evidence);
    let first = remote.first()?;

    let pings = remote.iter().filter_map(|backend| {
        let ping = evidence.direct_attempt(backend)?.full_size?;
        Some((*backend, ping))
    });
    let worst = pings.min_by_key(|(_, ping)| ping.is_answered);
    let peer = &worst.map_or(*first, |(backend, _)| backend).workload.host;

    let measured = match link(evidence, entry, peer).and_then(|link| link.mtu) {
        Some(mtu) => format!("; the path to {} carries {mtu} bytes", peer.name),
        None => String::new(),
    };

    let Some((backend, ping)) = worst else {
        let configured = "packets of full size must fit into the tunnel";
        let observed = format!("no ping has reached a backend{measured}");
        return Some(
            Step::new(StepKind::Mtu, configured)
                .seen(&observed)
                .skipped(),
        );
    };

    let configured = format!("{} has the MTU {}", evidence.path.source.name(), ping.bytes);
    let step = Step::new(StepKind::Mtu, &configured).on(&entry.name);
    if ping.is_answered {
        return Some(step.seen(&format!("pings of that size return{measured}")));
    }

    let observed = format!(
        "{} answers small pings, but none of that size, so connections hang at their first \
         large packet{measured}",
        backend.workload
    );
    let advice = format!(
        "A link between {} and {} drops large packets. The nodes lower their MTU within a minute \
         if their own probes notice it. Otherwise raise the MTU of that link, or lower that of the \
         nodes' interfaces. See what the nodes have measured",
        entry.name, peer.name
    );
    Some(
        step.seen(&observed)
            .failed(Remedy::command(advice, "swarm-bin doctor")),
    )
}

/// The failed step, if the tunnel keeps the connections from this backend.
fn find_fault(evidence: &Evidence, backend: &Backend) -> Option<Step> {
    let entry = &evidence.path.entry;
    let peer = &backend.workload.host;

    // A refusal has passed the tunnel in both directions.
    let attempt = evidence.failed_attempt(backend);
    let is_refused = backend.addr.is_some() && attempt.is_some_and(|it| it.reply == Reply::Refused);
    if evidence.has_answered(backend) || is_refused {
        return None;
    }

    let configured = describe(evidence, &peer.name);
    let step = Step::new(StepKind::Tunnel, &configured);
    if attempt.is_some() && !evidence.inspections.contains_key(&peer.id) {
        let observed = format!(
            "{} is not reached, and its node does not answer the managers",
            backend.workload
        );
        let remedy = remedies::check_node(&peer.name);
        return Some(step.seen(&observed).on(&peer.name).failed(remedy));
    }

    // The echo is newer than the states of the links.
    let forward = link(evidence, entry, peer).map(|link| link.state);
    let backward = link(evidence, peer, entry).map(|link| link.state);
    let seems_down = matches!(forward, Some(LinkState::ReceiveOnly | LinkState::Silent));
    if echo(evidence, peer).unwrap_or(!seems_down) {
        return None;
    }

    let mut attempts = evidence.attempts.iter();
    let has_arrived = attempts.any(|it| evidence.arrival(backend, it).is_some());

    // A rule of one of the two hosts tells the direction, too.
    let forward_drop = host_firewall::tunnel_drop(evidence, entry, peer);
    let backward_drop = host_firewall::tunnel_drop(evidence, peer, entry);
    let is_backward = has_arrived
        || (backward_drop.is_some() && forward_drop.is_none())
        || (backward == Some(LinkState::ReceiveOnly) && forward != Some(LinkState::ReceiveOnly));
    let (from, to, dropped) = if is_backward {
        (peer, entry, backward_drop)
    } else {
        (entry, peer, forward_drop)
    };

    let port = evidence.path.vxlan_port;
    let detail = if has_arrived {
        format!("the request arrives in {}, but", backend.workload.name)
    } else {
        format!("{} is not reached:", backend.workload.name)
    };
    let mut observed = format!(
        "{detail} packets from {} to {port}/udp of {} are lost",
        from.name, to.name
    );
    if !is_backward && forward == Some(LinkState::Silent) && backward == forward {
        observed += ", and those in the other direction too";
    }

    let Some(dropped) = dropped else {
        return Some(
            step.seen(&observed)
                .on(&to.name)
                .failed(allow(from, to, port)),
        );
    };
    let observed = format!("{observed}; {dropped}");
    Some(
        step.seen(&observed)
            .on(&dropped.host.name)
            .failed(dropped.remedy()),
    )
}

/// For packets that no rule of the two hosts certainly drops.
fn allow(from: &Host, to: &Host, port: u16) -> Remedy {
    let (Some(source), Some(destination)) = (from.vtep, to.vtep) else {
        return Remedy::advice(format!(
            "Allow {port}/udp from {} to {}",
            from.name, to.name
        ));
    };

    let program = if source.is_ipv4() {
        "iptables"
    } else {
        "ip6tables"
    };
    Remedy::command(
        format!(
            "No rule of {} or {} was found that drops them. Allow {port}/udp from {source} to \
             {destination} in the firewalls between them, such as a cloud's security groups. If \
             that is a router with Linux, run there",
            from.name, to.name
        ),
        format!(
            "{program} -I FORWARD -s {source} -d {destination} -p udp --dport {port} -j ACCEPT"
        ),
    )
}

fn remote_backends(evidence: &Evidence) -> Vec<&Backend> {
    let mut backends = evidence.serving();
    backends.retain(|backend| backend.workload.host.id != evidence.path.entry.id);
    backends
}

fn describe(evidence: &Evidence, peers: &str) -> String {
    let entry = &evidence.path.entry.name;
    let port = evidence.path.vxlan_port;
    format!("VXLAN on {port}/udp between {entry} and {peers}")
}

fn echo(evidence: &Evidence, peer: &Host) -> Option<bool> {
    let entry = evidence.inspections.get(&evidence.path.entry.id)?;
    entry.echoes.get(&peer.id).copied()
}

fn link<'a>(evidence: &'a Evidence, from: &Host, to: &Host) -> Option<&'a Link> {
    let links = &evidence.inspections.get(&from.id)?.report.links;
    links.iter().find(|link| link.peer == to.id)
}
