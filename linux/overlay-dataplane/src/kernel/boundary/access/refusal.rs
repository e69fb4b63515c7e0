//! What happens to a packet that a policy does not allow.

use overlay_linux::nft::{Chain, Expression, Field, Reject, Rule, Statement, Table, Verdict};

use super::{
    matches::both,
    tally::{self, Outcome, Path},
};

/// The verdict for such a packet.
pub(super) fn verdict(path: Path, is_audit: bool) -> Verdict {
    Verdict::Goto(chain_name(path, is_audit))
}

/// Adds the chain behind a [`verdict`], and returns a rule that jumps to it.
pub(super) fn rule(table: &mut Table, path: Path, is_audit: bool) -> Rule {
    let rules = if is_audit {
        audit(table, path)
    } else {
        refuse(table, path)
    };
    table.chain(chain_name(path, is_audit), Chain { base: None, rules });
    Rule::new().verdict(verdict(path, is_audit))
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

fn refuse(table: &mut Table, path: Path) -> Vec<Rule> {
    // A late packet of an allowed connection can be invalid, and a reset would end that connection.
    let without_connection =
        Rule::new().when_any_bit(Field::CtState, Field::INVALID | Field::UNTRACKED);
    // After a permission was removed, the client's reset is how the server learns of it. But a
    // reset can carry data, so it may not leave the swarm.
    let reset = Rule::new()
        .when_any_bit(Field::CtState, Field::ESTABLISHED)
        .when_any_bit(Field::TcpFlags, Field::RST);

    let mut rules = vec![without_connection.verdict(Verdict::Drop)];
    if !matches!(path, Path::UnknownSender | Path::Outgoing) {
        rules.push(reset.verdict(Verdict::Accept));
    }
    rules.extend(tally::rules(table, &requests(), path, Outcome::Denied));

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

fn audit(table: &mut Table, path: Path) -> Vec<Rule> {
    // Conntrack confirms an entry once its first packet has passed all hooks, so an unconfirmed entry identifies that
    // packet.
    let is_confirmed = Expression::from(Field::CtStatus).masked(Field::CONFIRMED);
    let first = requests().when(is_confirmed.clone(), 0_u32);
    let later = requests().unless(is_confirmed, 0_u32);

    let mut rules = tally::rules(table, &first, path, Outcome::Audited);
    rules.extend(tally::rules(table, &later, path, Outcome::StillAudited));
    rules.push(Rule::new().verdict(Verdict::Accept));
    rules
}

/// Matches the packets worth counting. Multicast and broadcast reach everyone in a network, so they say
/// nothing about who depends on whom.
fn requests() -> Rule {
    Rule::new()
        .when(Field::CtDirection, Field::ORIGINAL)
        .when(Field::PacketType, Field::HOST)
}

fn chain_name(path: Path, is_audit: bool) -> String {
    let action = if is_audit { "audit" } else { "refuse" };
    format!("{action}-{}", path.name())
}
