//! What happens to a packet that a policy does not allow.

use overlay_linux::nft::{Chain, Expression, Field, Reject, Rule, Statement, Table, Verdict};

use super::{
    matches::both,
    tally::{self, Outcome, Path},
};
use crate::{
    kernel::boundary::classify::{ICMP, ICMPV6, ROUTER_ADVERTISEMENT},
    model::topology::Mode,
};

/// The verdict for such a packet.
pub(super) fn verdict(path: Path) -> Verdict {
    Verdict::Goto(chain_name(path))
}

/// Adds the chain behind a [`verdict`], and returns a rule that jumps to it.
pub(super) fn rule(table: &mut Table, path: Path, mode: Mode) -> Rule {
    let rules = refuse(table, path, mode);
    table.chain(chain_name(path), Chain { base: None, rules });
    Rule::new().verdict(verdict(path))
}

/// Counts the `selected` packets as violations of a policy.
pub(super) fn count(table: &mut Table, selected: &Rule, path: Path, mode: Mode) -> Vec<Rule> {
    if mode == Mode::Enforce {
        return tally::rules(table, selected, path, Outcome::Denied);
    }

    // Conntrack confirms an entry once its first packet has passed all hooks, so an unconfirmed entry identifies that
    // packet.
    let is_confirmed = Expression::from(Field::CtStatus).masked(Field::CONFIRMED);
    let first = selected.clone().when(is_confirmed.clone(), 0_u32);
    let later = selected.clone().unless(is_confirmed, 0_u32);

    let mut rules = tally::rules(table, &first, path, Outcome::Audited);
    rules.extend(tally::rules(table, &later, path, Outcome::StillAudited));
    rules
}

/// Like [`count`], for packets without a conntrack entry.
pub(super) fn count_untracked(
    table: &mut Table,
    selected: &Rule,
    path: Path,
    mode: Mode,
) -> Vec<Rule> {
    let outcome = match mode {
        Mode::Enforce => Outcome::Denied,
        Mode::Audit => Outcome::StillAudited,
    };
    tally::untracked_rules(table, selected, path, outcome)
}

/// Resets the matching TCP connections if conntrack would pick them up in mid-stream.
///
/// A refusal makes conntrack forget a connection, but the server's socket stays open if the client
/// ignores the reset. The server's next segment would then count as a new connection of its own, and
/// everything that the client sends as a reply.
pub(super) fn reset_forgotten(of_server: &Rule) -> Rule {
    let forgotten = Rule::new()
        .when_any_bit(Field::CtState, Field::NEW)
        .when(Expression::from(Field::TcpFlags).masked(Field::SYN), 0_u32);
    both(&forgotten, of_server).then(Statement::Reject(Reject::TcpReset))
}

fn refuse(table: &mut Table, path: Path, mode: Mode) -> Vec<Rule> {
    // A late packet of an allowed connection can be invalid, and a reset would end that connection.
    let without_connection =
        Rule::new().when_any_bit(Field::CtState, Field::INVALID | Field::UNTRACKED);
    // After a permission was removed, the client's reset is how the server learns of it. But a
    // reset can carry data, so it may not leave the swarm.
    let reset = Rule::new()
        .when_any_bit(Field::CtState, Field::ESTABLISHED)
        .when_any_bit(Field::TcpFlags, Field::RST);

    let mut rules = Vec::new();
    if matches!(path, Path::Overlay | Path::UnknownSender | Path::Outgoing) {
        for kind in useful_without_connection() {
            let selected = both(&without_connection, &kind);
            rules.extend(count_untracked(table, &selected, path, mode));
        }
    }

    rules.push(without_connection.verdict(Verdict::Drop));
    if !matches!(path, Path::UnknownSender | Path::Outgoing) {
        rules.push(reset.verdict(Verdict::Accept));
    }
    rules.extend(count(table, &worth_counting(path), path, mode));

    // Drop rather than reject an unknown sender. This host usually has no FDB entry to deliver a
    // rejection with, and the sender may be an allowed client that we are late in learning about. Such
    // a client retries after a lost packet, but would give up after a refusal.
    if path == Path::UnknownSender {
        rules.push(Rule::new().verdict(Verdict::Drop));
    } else {
        // The reset rule only matches TCP, so other protocols fall through to the ICMP error.
        let errors = [Reject::TcpReset, Reject::PortUnreachable];
        rules.extend(errors.map(|error| Rule::new().then(Statement::Reject(error))));
    }
    rules
}

/// Matches the packets without a conntrack entry that someone would miss: answers to a broadcast or
/// multicast ping, router advertisements, and whatever a `notrack` rule has exempted. The rest are
/// stragglers of closed connections, and the ICMPv6 messages that every kernel sends.
fn useful_without_connection() -> [Rule; 3] {
    [
        // ICMP has its type and code in the place of a source port, and both are 0 in an echo reply.
        Rule::new()
            .when(Field::L4Protocol, ICMP)
            .when(Field::TransportSource, 0_u16),
        Rule::new().when_in(Field::Icmp6Type, [ECHO_REPLY, ROUTER_ADVERTISEMENT]),
        Rule::new()
            .when_any_bit(Field::CtState, Field::UNTRACKED)
            .unless(Field::L4Protocol, ICMPV6),
    ]
}

fn worth_counting(path: Path) -> Rule {
    match path {
        // A forged reply says nothing about the connection that it poses as.
        Path::UnknownSender => Rule::new().when(Field::CtDirection, Field::ORIGINAL),
        // The gateway passes no broadcast or multicast, with or without a policy.
        Path::Outgoing => Rule::new().when(Field::PacketType, Field::HOST),
        Path::Overlay
        | Path::WorkloadToPort
        | Path::Published
        | Path::RoutedDestination
        | Path::RoutedSource => Rule::new(),
    }
}

fn chain_name(path: Path) -> String {
    format!("refuse-{}", path.name())
}

const ECHO_REPLY: u8 = 129;
