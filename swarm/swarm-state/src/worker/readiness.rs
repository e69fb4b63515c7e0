//! Decides which ports a task must listen on before it receives connections through VIPs and published
//! ports and is reported as running. Updates, drains and clients all wait for that state. DNS never
//! waits for a port, because an application may need to find its peers before it listens.
//!
//! | port | earlier tasks have listened on it | the task waits |
//! |---|---|---|
//! | published | yes | 60 s, or 30 s if it may be a standby |
//! | published | no | 10 s, unless it listens on published ports that were used before |
//! | not published | yes | 30 s, if other tasks serve and it has no health check |
//!
//! If the service's update monitor period is longer, it replaces each of these timeouts.
//!
//! After the timeout the task is considered running anyway, with one exception that protects a service
//! from a broken version. During an update, a task that lacks a port from the first row keeps waiting.
//! After ten minutes it becomes overdue, which fails the update. The exception does not apply if the task is
//! healthy or may be a standby, or if the update has no other task to keep and no rollback to make.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::AssignedTask;
use crate::object::{TaskPort, TaskStatus, UNPUBLISHED_PORT_TIMEOUT};
use crate::spec::Protocol;

/// The ports that a task is listening on.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    pub(super) ports: BTreeSet<TaskPort>,
    /// A health check is better evidence that the task works than our guesses about its ports.
    pub(super) has_health_check: bool,
}

/// How ready a started task is at a given moment.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// The ports for which the task waits.
    pub(super) missing: BTreeSet<TaskPort>,
    /// The published ports among `missing` whose timeout has expired.
    pub(super) overdue: BTreeSet<TaskPort>,
    /// Whether its service's VIPs may forward to it.
    pub(super) may_serve: bool,
    /// Whether the routing mesh may forward to it.
    pub(super) may_serve_ports: bool,
    /// When the next timeout expires.
    pub(super) next_change: Option<Instant>,
}

impl Listeners {
    /// Assesses a task that started, or became healthy, at `since`.
    pub(super) fn judge(&self, assigned: &AssignedTask, since: Instant, now: Instant) -> Verdict {
        let rollout = assigned.rollout;
        let expected = &assigned.task.expected_ports;
        let published = published_ports(assigned);

        // The monitoring period of an update extends the timeouts.
        let monitor = rollout.monitor.min(MAX_TIMEOUT);
        let unused_end = since + UNUSED_PORT_TIMEOUT.max(monitor);
        let unpublished_end = since + UNPUBLISHED_PORT_TIMEOUT.max(monitor);
        let published_end = if assigned.task.may_be_standby {
            unpublished_end
        } else {
            since + PUBLISHED_PORT_TIMEOUT.max(monitor)
        };
        let overdue_at = since + OVERDUE_TIMEOUT.max(monitor);
        let alone_end = since + UNUSED_PORT_TIMEOUT;

        // The next three cases are the rows of the table in the module documentation. If no earlier task has
        // used any published port, all of them are awaited, but only briefly.
        let mut verdict = Verdict::default();
        let closed = published.difference(&self.ports);
        if !published.is_disjoint(expected) {
            let must_listen = !rollout.tolerates_closed_ports
                && !assigned.task.may_be_standby
                && !self.has_health_check;
            if must_listen || now < published_end {
                verdict.missing = closed
                    .filter(|port| expected.contains(port))
                    .copied()
                    .collect();
            }
            if must_listen && now < overdue_at {
                verdict.next_change = Some(overdue_at);
            } else if must_listen {
                verdict.overdue.clone_from(&verdict.missing);
            }
        } else if now < unused_end {
            verdict.missing = closed.copied().collect();
        }

        if rollout.others_serve && !self.has_health_check && now < unpublished_end {
            let unpublished = expected.difference(&published);
            verdict
                .missing
                .extend(unpublished.filter(|port| !port.is_among(&self.ports)));
        }

        // If no other replica is serving, there is no point in holding this one back. It could even
        // deadlock, if it has to reach one of its other ports through the VIP before it can listen.
        let is_alone = !rollout.others_serve;
        verdict.may_serve = verdict.missing.is_empty() || is_alone;
        verdict.may_serve_ports = verdict.missing.is_empty() || (is_alone && now >= alone_end);

        let ends = [alone_end, unused_end, unpublished_end, published_end];
        let later_ends = ends.into_iter().filter(|end| *end > now);
        verdict.next_change = later_ends.chain(verdict.next_change).min();
        verdict
    }

    /// The ports that later tasks can be expected to have. The state keeps only a few, so the published ones
    /// go first.
    pub(super) fn to_report(&self, assigned: &AssignedTask) -> BTreeSet<TaskPort> {
        let published = published_ports(assigned);

        // A UDP client's socket is indistinguishable from a server's, so ignore ephemeral ports unless
        // they are published.
        let unpublished = self
            .ports
            .difference(&published)
            .filter(|port| port.protocol != Protocol::Udp || !port.is_ephemeral());

        let ports = self.ports.intersection(&published).chain(unpublished);
        ports
            .take(TaskStatus::MAX_LISTENING_PORTS)
            .copied()
            .collect()
    }

    /// The published ports on which nothing listens.
    pub(super) fn closed(&self, assigned: &AssignedTask) -> BTreeSet<TaskPort> {
        &published_ports(assigned) - &self.ports
    }
}

/// `port 80/tcp`, or `port 80/tcp and 2 more`.
pub(super) fn describe(ports: &BTreeSet<TaskPort>) -> Option<String> {
    let first = ports.first()?;
    Some(match ports.len() - 1 {
        0 => format!("port {first}"),
        others => format!("port {first} and {others} more"),
    })
}

/// The targets of the task's published ports, except for SCTP, whose sockets nodes cannot see.
fn published_ports(assigned: &AssignedTask) -> BTreeSet<TaskPort> {
    assigned
        .task
        .endpoint_spec
        .ports
        .iter()
        .map(TaskPort::target_of)
        .filter(|port| port.protocol != Protocol::Sctp)
        .collect()
}

/// For a published port that no task has used. The program may never open it.
const UNUSED_PORT_TIMEOUT: Duration = Duration::from_secs(10);
/// For a published port that has answered before.
const PUBLISHED_PORT_TIMEOUT: Duration = Duration::from_secs(60);
/// A failed update may stop the task, so this has to be enough for a database migration in its entrypoint.
const OVERDUE_TIMEOUT: Duration = Duration::from_secs(600);
/// The monitor time comes from users, and must not overflow an [`Instant`].
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
