//! The steps `request` and `reply`: how many packets passed each checkpoint, and where the rest went.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Evidence, explain,
    hops::{self, Fate, Journey},
};
use crate::trace::{
    Checkpoint, Direction, Loss, Outcome, Remedy, Step, StepKind,
    probe::{Attempt, PacketKind, ProbeReply, Tap},
    text::list,
};

/// The packets at one checkpoint.
#[derive(Default)]
struct Total<'a> {
    expected: usize,
    seen: usize,
    names: BTreeSet<&'a str>,
}

/// Returns the steps of both directions.
pub(super) fn judge(evidence: &Evidence, journeys: &[Journey<'_>]) -> [Step; 2] {
    let path = &evidence.path;
    let flows = flow_count(journeys.iter());
    let sizes = if journeys
        .iter()
        .any(|journey| journey.kind == PacketKind::FullSizeEcho)
    {
        "with small and full-size packets"
    } else {
        "without data; full-size packets are not tested"
    };
    let configured = format!(
        "{flows} flows to port {}/{}, {sizes}",
        path.addr.port(),
        path.destination.protocol
    );

    let mut request =
        Step::new(StepKind::Request, &configured).seen(&counts(journeys, Direction::Request));

    let configured = "replies must return; the application's own protocol is not tested";
    let mut reply =
        Step::new(StepKind::Reply, configured).seen(&counts(journeys, Direction::Reply));

    let lost = hops::worst_hop(journeys);
    if let Some(journey) = lost.first()
        && let [last, .., missed] = journey.gap()
    {
        let step = if last.direction == Direction::Request {
            &mut request
        } else {
            &mut reply
        };
        *step = with_loss(step.clone(), evidence, journey, &lost, journeys);
        step.loss = Some(Loss {
            last_seen: last.checkpoint,
            first_missed: missed.checkpoint,
        });
    } else {
        reply = with_result(reply, evidence, journeys);
    }
    [request, reply]
}

/// For example `6 sent, 6 left web.1, 6 left node01, 4 reached node02, 4 reached db.1, 4 delivered`.
fn counts(journeys: &[Journey<'_>], direction: Direction) -> String {
    let mut totals = BTreeMap::<_, Total<'_>>::new();
    for stop in journeys.iter().flat_map(|journey| &journey.stops) {
        if stop.direction == direction
            && let Some(count) = stop.count
        {
            let total = totals.entry((stop.checkpoint, stop.tap)).or_default();
            total.expected += 1;
            total.seen += usize::from(count > 0);
            total.names.insert(stop.name());
        }
    }

    let mut texts = Vec::new();
    for ((checkpoint, tap), total) in totals {
        let names = match (total.names.len(), checkpoint) {
            (2.., Checkpoint::ServerTunnel) => "the other nodes".to_owned(),
            (2.., _) => "the backends".to_owned(),
            _ => list(total.names),
        };

        // Packets for a local backend skip the tunnel, which must not look like a loss.
        let count = if total.expected == journeys.len() {
            total.seen.to_string()
        } else {
            format!("{} of {}", total.seen, total.expected)
        };
        texts.push(match tap {
            Tap::Sent if direction == Direction::Reply => format!("{count} due"),
            Tap::Sent => format!("{count} sent"),
            Tap::Out | Tap::TunnelOut => format!("{count} left {names}"),
            Tap::In | Tap::TunnelIn => format!("{count} reached {names}"),
            Tap::Delivered => format!("{count} delivered"),
        });
    }

    if direction == Direction::Reply {
        texts.reverse();
    }
    texts.join(", ")
}

/// `journey` is an example of the `lost` ones, which all end at the same hop.
fn with_loss(
    step: Step,
    evidence: &Evidence,
    journey: &Journey<'_>,
    lost: &[&Journey<'_>],
    all: &[Journey<'_>],
) -> Step {
    let gap @ [last, .., missed] = journey.gap() else {
        return step;
    };

    // Flows to other backends never passed this hop, so they do not count as having survived it.
    let same_way = all.iter().filter(|journey| {
        gap.iter().all(|stop| {
            journey
                .stops
                .iter()
                .any(|other| other.name() == stop.name())
        })
    });
    let flows = flow_count(same_way);
    let affected = flow_count(lost.iter().copied());

    // The pattern of the loss narrows down the suspects. Losing only large packets suggests an MTU problem, and losing
    // only some flows suggests one bad path among several.
    let loses_only_full_size = all
        .iter()
        .all(|journey| journey.gap().is_empty() || journey.kind == PacketKind::FullSizeEcho);
    let (packets, pattern) = if loses_only_full_size {
        (
            "small packets got through. The full-size ones",
            "the MTU of each link, and ",
        )
    } else if affected < flows {
        (
            "packets",
            "for a lossy link or a bad member of a bond or ECMP group, and ",
        )
    } else {
        ("packets", "")
    };

    let absence = if last.direction == missed.direction {
        "not"
    } else if *journey.reply == ProbeReply::Refused {
        "no successful reply was seen"
    } else {
        "no reply was seen"
    };
    let result = describe_reply(journey.reply);

    let mut observed = vec![format!(
        "{}. In {affected} of {flows} flows, {packets} were seen {last}, but {absence} {missed}. Result: {result}",
        step.observed
    )];
    observed.extend(explain::clues(evidence, gap));
    let mut step = step.seen(&observed.join("; "));
    if last.host.id == missed.host.id {
        step = step.on(&last.host.name);
    }

    if let Some((cause, remedy)) = explain::cause(evidence, lost) {
        step.cause = Some(cause.to_owned());
        return step.failed(remedy);
    }
    if is_answered_but_untraceable(lost, all) {
        return step.warning(Remedy::advice(format!(
            "The connections were answered, but could not be followed to a backend, and the cause is \
             unknown. NAT that rewrites source ports has this effect and is harmless. Otherwise, check \
             whether a proxy or another machine answers for {}",
            journey.attempt.to
        )));
    }

    let mut remedy = explain::what_to_check(evidence, journey, pattern);
    remedy.advice.insert_str(0, "The cause is unknown. ");
    step = step.failed(remedy);

    // Healthy networks lose the odd packet, so one flow is tolerated if many others like it worked.
    let alike = all
        .iter()
        .filter(|other| other.kind == journey.kind && other.fate == Fate::Completed);
    let lossy_flows = flow_count(all.iter().filter(|journey| !journey.gap().is_empty()));
    if lossy_flows == 1 && flows > 1 && alike.count() >= MANY_FLOWS {
        step.outcome = Outcome::Warning;
    }
    step
}

/// What the client observed of a packet that the captures show as lost.
fn describe_reply(reply: &ProbeReply) -> String {
    match reply {
        ProbeReply::Answered { .. } if reply.is_prompt() => {
            "an answer that was not seen to come from the backend".to_owned()
        }
        ProbeReply::Answered { .. } => "an answer after a retransmission".to_owned(),
        ProbeReply::Refused | ProbeReply::TimedOut | ProbeReply::NoRoute | ProbeReply::Error(_) => {
            reply.to_string()
        }
    }
}

/// Whether NAT could explain the `lost` packets, given that the server answered every time. Echoes
/// prove nothing then, because the backend's node ignores or confuses flows whose ports have changed.
fn is_answered_but_untraceable(lost: &[&Journey<'_>], all: &[Journey<'_>]) -> bool {
    lost.iter()
        .any(|journey| journey.may_be_translated() && journey.reply.is_prompt())
        && all
            .iter()
            .filter(|journey| journey.kind == PacketKind::Opening)
            .all(|opening| opening.reply.is_prompt())
}

/// Completes the step `reply` when no packet was lost.
fn with_result(step: Step, evidence: &Evidence, journeys: &[Journey<'_>]) -> Step {
    let late = journeys
        .iter()
        .filter(|journey| journey.fate == Fate::Late)
        .count();
    let answer = evidence
        .attempts
        .iter()
        .filter_map(Attempt::opening)
        .find(|reply| reply.is_answered());
    let mut observed = match answer {
        _ if late > 0 => format!(
            "{}; {late} arrived after the probe had timed out",
            step.observed
        ),
        Some(answer) => format!("{}; {answer}", step.observed),
        None => format!("{}; the application itself did not respond", step.observed),
    };

    let serving = evidence.serving();
    if !serving.is_empty() {
        let reached = serving.iter().filter(|backend| {
            evidence
                .attempts
                .iter()
                .any(|attempt| evidence.has_seen(backend, attempt, Tap::In))
        });
        observed += &format!(
            "; seen at {} of {} backends",
            reached.count(),
            serving.len()
        );
    }

    let step = step.seen(&observed);
    let remedy =
        Remedy::advice("The cause of the delay is unknown. Check the load on the nodes and links");
    match late {
        _ if late == journeys.len() => step.failed(remedy),
        0 => step,
        _ => step.warning(remedy),
    }
}

fn flow_count<'j, 'a: 'j>(journeys: impl Iterator<Item = &'j Journey<'a>>) -> usize {
    BTreeSet::from_iter(journeys.map(|journey| journey.attempt.client_port)).len()
}

/// With at least this many successful flows, a single lossy one is only a warning.
const MANY_FLOWS: usize = 30;
