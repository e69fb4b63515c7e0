//! Checks an outside client. No probe can use its address, so the node that it contacts is asked
//! what would happen to its packets.

use std::net::SocketAddr;

use overlay_linux::shell::CommandLine;

use super::{Evidence, LossQuestion, Topic};
use crate::trace::{
    Remedy, Step, StepKind,
    cause::LossCause,
    path::{Path, Route},
    probe::{Header, HostPacket, Passage},
};

pub(super) fn questions(path: &Path, client_port: u16) -> Vec<LossQuestion> {
    let arrival = match path.route {
        _ if path.source.client.is_none() => return Vec::new(),
        Route::Mesh { .. } | Route::HostPort => Passage::Published,
        Route::HostProgram => Passage::Received,
        Route::Vip { .. } | Route::Direct | Route::Outside => return Vec::new(),
    };

    let source = &path.source;

    // Also ask about the node that sent the probes in the client's place. We know what happened to its packets, so
    // comparing the two results exposes rules that only appear to drop them.
    let stand_in = if source.host.id == path.entry.id {
        None
    } else {
        source.host.addr
    };
    let subjects = [
        (Topic::Client, source.client, arrival),
        (Topic::Client, source.client, Passage::Replied),
        (Topic::Client, source.client, Passage::Expected),
        (Topic::StandIn, stand_in, arrival),
    ];

    let questions = subjects.into_iter().filter_map(|(topic, addr, passage)| {
        let ip = addr.filter(|addr| addr.is_ipv4() == path.addr.is_ipv4())?;
        let client = SocketAddr::new(ip, client_port);

        let (from, to) = if passage == Passage::Replied {
            (path.addr, client)
        } else {
            (client, path.addr)
        };
        let header = Header {
            from,
            to,
            device: None,
        };
        let packet = HostPacket {
            passage,
            header,
            protocol: path.destination.protocol,
            is_tunnel: false,
        };
        Some(LossQuestion {
            topic,
            host: path.entry.clone(),
            packet,
        })
    });
    questions.collect()
}

/// Returns a step only if something stands in the client's way.
pub(super) fn judge(evidence: &Evidence) -> Option<Step> {
    let path = &evidence.path;
    let entry = &path.entry.name;
    let configured = format!("{} connects to {}", path.source.client?, path.addr);
    let step = Step::new(StepKind::Client, &configured);

    if matches!(path.route, Route::Outside) {
        let advice = "Only the stand-in's own connection is tested. If this is a load balancer, trace to the nodes behind it";
        return Some(
            step.seen("no node was found to have this address")
                .warning(Remedy::advice(advice)),
        );
    }

    let mut step = step.on(entry).seen(&format!(
        "{entry} checked its own configuration for this client, and found an obstacle"
    ));

    let of_stand_in = evidence
        .answers(Topic::StandIn)
        .find_map(|(_, examination)| examination.cause.as_ref());
    let mut causes = evidence
        .answers(Topic::Client)
        .filter_map(|(_, examination)| examination.cause.clone());

    // A rule that appears to drop the probes, although they passed, comes after DNAT and is harmless.
    let refuted = if evidence.has_any_passed() {
        of_stand_in.map(LossCause::name)
    } else {
        None
    };
    let Some(mut cause) = causes.find(|cause| Some(cause.name()) != refuted) else {
        let clue = evidence
            .answers(Topic::Client)
            .find_map(|(_, examination)| examination.clue.as_ref())?;
        return Some(step.warning(Remedy::advice(format!(
            "{entry} {clue}. Check that this route reaches the client"
        ))));
    };

    // Whether the other causes affect this client depends on the network in front of the node.
    let LossCause::FirewallRule { command, .. } = &mut cause else {
        return Some(step.warning(cause.remedy(entry, &CommandLine::default())));
    };

    // The next trace would fail again unless the stand-in is accepted as well.
    if let Some(LossCause::FirewallRule {
        command: second, ..
    }) = of_stand_in
    {
        *command += &format!(" && {second}");
    }
    step.cause = Some(cause.name().to_owned());
    Some(step.failed(cause.remedy(entry, &CommandLine::default())))
}
