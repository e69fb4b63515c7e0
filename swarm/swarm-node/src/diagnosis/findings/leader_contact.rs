//! Why a node has no session with the leader.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use super::{Cause, Finding};
use crate::{clock, security::PeerIdentity};

/// An election or the restart of a manager takes less than this, and needs no operator.
const MIN_DURATION: Duration = Duration::from_secs(4);
/// Managers can name any number of addresses as their leader.
const MAX_MANAGERS: usize = 16;

/// The attempts of a worker to get a session with the leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    /// `None` while there is a session.
    outage: Mutex<Option<Outage>>,
}

/// How an attempt to get a session has ended.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum SessionFailure {
    /// No connection, or it has ended; with the reason.
    Unreachable(String),
    /// The manager has answered, but it does not lead.
    NotLeader,
    /// One side does not accept the certificate of the other; with the reason.
    Certificate(String),
    /// The manager does not accept this node's version; with the reason.
    Version(String),
}

#[derive(Debug)]
struct Outage {
    since: Instant,
    /// The last failure at each manager.
    failures: BTreeMap<SocketAddr, SessionFailure>,
}

impl LeaderContact {
    pub(crate) fn session_started(&self) {
        *self.outage() = None;
    }

    pub(crate) fn has_session(&self) -> bool {
        self.outage().is_none()
    }

    pub(crate) fn session_failed(&self, manager: SocketAddr, failure: SessionFailure) {
        let mut guard = self.outage();
        let outage = guard.get_or_insert_with(|| Outage {
            since: clock::instant(),
            failures: BTreeMap::new(),
        });

        if outage.failures.len() < MAX_MANAGERS || outage.failures.contains_key(&manager) {
            outage.failures.insert(manager, failure);
        }
    }

    /// The finding of a node with this certificate, if it has had no session for a while.
    pub(crate) fn finding(&self, certificate: &PeerIdentity) -> Option<Finding> {
        let guard = self.outage();
        let outage = guard.as_ref()?;
        if clock::instant().duration_since(outage.since) < MIN_DURATION {
            return None;
        }

        let is_valid = certificate.is_valid_at(clock::system_now());
        Some(explain(&outage.failures, is_valid))
    }

    fn outage(&self) -> MutexGuard<'_, Option<Outage>> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Selects the most specific cause that the failures show.
fn explain(failures: &BTreeMap<SocketAddr, SessionFailure>, is_valid: bool) -> Finding {
    let details = describe(failures);
    let reaches_manager = failures
        .values()
        .any(|failure| *failure == SessionFailure::NotLeader);
    let is_rejected = failures
        .values()
        .any(|failure| matches!(failure, SessionFailure::Certificate(_)));

    if failures
        .values()
        .any(|it| matches!(it, SessionFailure::Version(_)))
    {
        return Finding::new(
            Cause::IncompatibleVersion,
            format!("this node has no leader, because its version is rejected ({details})"),
            "Upgrade the oldest nodes until all are within one minor version of each other",
        );
    }

    if !is_valid {
        return Finding::new(
            Cause::RejectedCertificate,
            format!(
                "this node's certificate has expired or is not valid yet, and no manager has renewed it ({details})"
            ),
            "Check the clock of this host, and that the swarm has a leader",
        );
    }

    // A manager that has answered accepts the certificate. The other addresses may belong to
    // another swarm by now.
    if reaches_manager {
        return Finding::new(
            Cause::NoLeader,
            format!(
                "this node finds no leader of the swarm; its tasks keep running, but nothing can change ({details})"
            ),
            "More than half of the managers must run and reach each other. Start them, and repair the network between them. Only if they are lost for good, and not merely cut off, run \"docker swarm init --force-new-cluster\" on exactly one that is left; otherwise that splits the swarm",
        );
    }

    if is_rejected {
        return Finding::new(
            Cause::RejectedCertificate,
            format!("this node has no leader, because a certificate is rejected ({details})"),
            "Check the clocks of the hosts. Only if the other managers have a leader, and the swarm or its certificate authority was replaced, run \"docker swarm leave\" here and join again; that stops this node's tasks",
        );
    }

    Finding::new(
        Cause::NoLeader,
        format!(
            "this node has no leader, because it reaches no manager; its tasks keep running ({details})"
        ),
        "Start the managers, and check that firewalls allow TCP connections to these addresses",
    )
}

fn describe(failures: &BTreeMap<SocketAddr, SessionFailure>) -> String {
    let mut parts = Vec::new();
    for (manager, failure) in failures {
        let reason = match failure {
            SessionFailure::NotLeader => "does not lead",
            SessionFailure::Unreachable(reason)
            | SessionFailure::Certificate(reason)
            | SessionFailure::Version(reason) => reason,
        };
        parts.push(format!("manager {manager}: {reason}"));
    }
    parts.join("; ")
}
