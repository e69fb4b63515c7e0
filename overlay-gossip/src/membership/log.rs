//! Logging for the `tracing` feature. The `node` field is this node and `peer` is the other one.
//!
//! Failed joins, suspicions and deaths are logged at info level rather than as warnings. They
//! accompany every ordinary restart, and only the application knows whether one was intended.

use std::time::{Duration, Instant};

use tracing::{debug, info, warn};

use super::suspicion::Suspicion;
use crate::{Event, Evidence, Member, NodeName};

/// Limits the rate of log lines, because a hostile member can invent any number of joins and failures.
#[derive(Debug)]
pub(super) struct LogLimit {
    period_start: Instant,
    lines: u64,
}

impl LogLimit {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            period_start: now,
            lines: 0,
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if now >= self.period_start + PERIOD {
            *self = Self::new(now);
        }
    }

    /// Counts a line, and returns whether to write it.
    pub(super) fn allows_line(&mut self) -> bool {
        self.lines += 1;
        if self.lines == MAX_LINES + 1 {
            warn!("members change too often; not logging them for up to a minute");
        }
        self.lines <= MAX_LINES
    }

    /// Messages are not counted, because a busy cluster has many, and they are logged only for debugging.
    pub(super) fn allows_event(&mut self, event: &Event) -> bool {
        #[cfg(feature = "serf")]
        if matches!(event, Event::Serf(_)) {
            return true;
        }
        matches!(event, Event::Message { .. }) || self.allows_line()
    }
}

/// Logs an event. Suspicions and deaths are logged separately, along with their evidence.
pub(super) fn event(node: &NodeName, event: &Event) {
    match event {
        Event::MemberUp { name, addr } => info!(%node, peer = %name, %addr, "member is up"),
        Event::AddrChanged {
            name,
            old_addr,
            addr,
        } => {
            info!(%node, peer = %name, %old_addr, %addr, "member has a new address");
        }
        Event::MemberUpdated { name, .. } => {
            debug!(%node, peer = %name, "member changed its metadata")
        }
        Event::MemberLeft { name } => info!(%node, peer = %name, "member has left"),
        Event::NameConflict {
            name,
            known,
            claimed,
        } => {
            warn!(%node, peer = %name, %known, %claimed, "two nodes use the same name");
        }
        Event::NameProbed { from } => debug!(%node, %from, "another node has this name"),
        Event::Joined { peer, members } => info!(%node, %peer, members, "joined the cluster"),
        Event::JoinFailed { peer, error } => {
            info!(%node, %peer, reason = %error, "cannot join; trying again")
        }
        Event::SelfSuspected { by, incarnation } => {
            info!(%node, peer = %by, incarnation, "refuted a suspicion of this node");
        }
        Event::UdpBlocked { name } => {
            info!(%node, peer = %name, "member replies over TCP but not over UDP")
        }
        Event::Message { payload } => debug!(%node, len = payload.len(), "received a message"),
        Event::Left => info!(%node, "left the cluster"),
        Event::MemberSuspect { .. }
        | Event::SuspicionRefuted { .. }
        | Event::MemberDead { .. }
        | Event::Lagged { .. } => {}
        #[cfg(feature = "serf")]
        Event::Serf(crate::serf::Event::User(event)) => {
            debug!(%node, name = event.name, ltime = event.ltime, "received a serf event");
        }
    }
}

pub(super) fn suspected(node: &NodeName, member: &Member, suspicion: &Suspicion) {
    let Member {
        name,
        addr,
        incarnation,
        ..
    } = member;
    let Suspicion {
        by,
        refused,
        unanswered,
        timeouts,
        ..
    } = suspicion;

    let reason = if !refused.is_empty() {
        // Both are the same flag on the wire.
        "a connection to it was lost or refused"
    } else if !unanswered.is_empty() {
        "no reply over UDP and TCP"
    } else {
        "no reply over UDP"
    };
    let timeout = timeouts.max;
    info!(%node, peer = %name, %addr, incarnation, reason, %by, ?timeout, "member is suspected to be dead");
}

pub(super) fn refuted(node: &NodeName, now: Instant, member: &Member, suspicion: &Suspicion) {
    let Member {
        name,
        addr,
        incarnation,
        ..
    } = member;
    let Suspicion {
        by,
        confirmed_by,
        refused,
        unanswered,
        started,
        ..
    } = suspicion;

    let after = now.saturating_duration_since(*started);
    info!(
        %node, peer = %name, %addr, incarnation, ?after, %by, ?confirmed_by, ?refused, ?unanswered,
        "member has refuted the suspicion"
    );
}

/// Logs a death. `suspicion` is `None` if another member reported it before we suspected anything.
pub(super) fn dead(
    node: &NodeName,
    now: Instant,
    member: &Member,
    evidence: &Evidence,
    suspicion: Option<&Suspicion>,
) {
    let Member {
        name,
        addr,
        incarnation,
        ..
    } = member;

    let reason = match evidence {
        Evidence::Unresponsive { .. } => "did not refute the suspicion in time",
        Evidence::ConnectionRefused { .. } => {
            "a connection to it was refused or lost, so its process has probably exited"
        }
        Evidence::Reported { .. } => "declared dead by another member",
    };
    let reported_by = if let Evidence::Reported { by } = evidence {
        Some(by.as_str())
    } else {
        None
    };

    let Some(Suspicion {
        by,
        confirmed_by,
        refused,
        unanswered,
        started,
        ..
    }) = suspicion
    else {
        info!(%node, peer = %name, %addr, incarnation, reason, reported_by, "member is dead");
        return;
    };

    let after = now.saturating_duration_since(*started);
    info!(
        %node, peer = %name, %addr, incarnation, reason, reported_by, ?after, %by, ?confirmed_by, ?refused, ?unanswered,
        "member is dead"
    );
}

const PERIOD: Duration = Duration::from_secs(60);
const MAX_LINES: u64 = 2000;

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test needs some instant")]
mod tests {
    use std::{io, sync::Arc};

    use super::*;
    use crate::{Action, Config, DialError, Input, Membership, Output, Profile};

    #[test]
    fn a_flood_of_events_is_logged_only_up_to_a_limit_per_minute() {
        let now = Instant::now();
        let mut limit = LogLimit::new(now);
        let lines = (0..10_000).filter(|_| limit.allows_event(&Event::Left));
        assert_eq!(lines.count(), 2000);

        limit.handle_timeout(now + PERIOD / 2);
        assert!(!limit.allows_line());
        limit.handle_timeout(now + PERIOD);
        assert!(limit.allows_line());
    }

    #[test]
    fn a_join_that_keeps_failing_is_reported_each_time_but_logged_once() {
        let (log, writer) = io::pipe().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(writer));
        let logging = tracing::subscriber::set_default(subscriber.finish());

        let now = Instant::now();
        let config = Config::new(NodeName::new("a").unwrap(), Profile::Fast);
        let mut membership = Membership::new(config, now, 1);
        let mut failures = 0;
        for _ in 0..3 {
            membership.join(now, "192.0.2.1:7946".parse().unwrap());
            while let Some(output) = membership.poll_output() {
                if let Output::Action(Action::Dial { id, .. }) = output {
                    let error = DialError::Refused;
                    membership
                        .handle_input(now, Input::DialFailed { id, error })
                        .unwrap();
                } else if let Output::Event(Event::JoinFailed { .. }) = output {
                    failures += 1;
                }
            }
        }

        drop(logging);
        let log = io::read_to_string(log).unwrap();
        assert_eq!(failures, 3);
        assert_eq!(log.matches("cannot join").count(), 1, "{log}");
    }
}
