//! Why a node has no session with the leader.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    ops::Range,
    time::{Duration, Instant, SystemTime},
};

use swarm_io::Publisher;
use swarm_state::{election::election_and, object::Hold};

use super::{Cause, Finding};
use crate::{clock, wording::wording};

/// Elections and manager restarts finish within this time, and are not worth reporting.
const MIN_DURATION: Duration = election_and(Duration::from_secs(2));
/// The addresses include redirects from managers, so their number has to be bounded.
const MAX_MANAGERS: usize = 16;

/// Tracks a worker's attempts to open a session with the leader.
#[derive(Debug, Default)]
pub struct LeaderContact {
    /// `None` while there is a session.
    outage: Publisher<Option<Outage>>,
}

/// Why an attempt to open a session failed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SessionFailure {
    /// The connection failed or was closed, for the given reason.
    Unreachable(String),
    /// The manager responded, but is not the leader.
    NotLeader,
    /// One side rejected the other's certificate, for the given reason.
    Certificate(String),
    /// The manager does not accept this node's version; with the reason.
    Version(String),
    /// The managers have never heard of this node, because they were recovered from an older state.
    UnknownNode,
    /// The managers' state is older than what this node runs or has seen.
    Held(Hold),
    /// The leader does not accept what the node says about itself; with the reason.
    Rejected(String),
}

#[derive(Clone, Debug)]
struct Outage {
    since: Instant,
    /// The last failure at each manager.
    failures: BTreeMap<SocketAddr, SessionFailure>,
    /// Why the node could not renew its certificate.
    renewal_failure: Option<String>,
}

impl LeaderContact {
    /// Ends the outage, if there is one.
    pub fn session_started(&self) {
        self.outage.set(None);
    }

    /// Whether no attempt has failed since the last session started.
    pub fn has_session(&self) -> bool {
        self.outage.get().is_none()
    }

    /// Why recovered managers have turned the node away, if they have.
    pub fn return_failure(&self) -> Option<Finding> {
        explain_return(&self.outage.get()?.failures)
    }

    /// Records a failed attempt at this manager.
    pub fn session_failed(&self, manager: SocketAddr, failure: SessionFailure) {
        self.outage.update(|outage| {
            let outage = outage.get_or_insert_with(|| Outage {
                since: clock::instant(),
                failures: BTreeMap::new(),
                renewal_failure: None,
            });

            if outage.failures.len() < MAX_MANAGERS || outage.failures.contains_key(&manager) {
                outage.failures.insert(manager, failure);
            }
        });
    }

    /// Records why the last renewal of the certificate failed, or `None` if it succeeded.
    pub fn set_renewal_failure(&self, reason: Option<String>) {
        self.outage.update(|outage| {
            if let Some(outage) = outage {
                outage.renewal_failure = reason;
            }
        });
    }

    /// Waits until an attempt has succeeded or failed after this call.
    pub fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut outages = self.outage.subscribe();
        async move { outages.changed().await }
    }

    /// The finding of a node whose certificate has this validity, if it has had no session for a while.
    pub fn finding(&self, validity: &Range<SystemTime>) -> Option<Finding> {
        let outage = self.outage.get()?;
        if clock::instant().duration_since(outage.since) < MIN_DURATION {
            return None;
        }

        let is_valid = validity.contains(&clock::system_now());
        explain_return(&outage.failures).or_else(|| Some(explain(&outage, is_valid)))
    }
}

/// Explains a hold, both on the node and on the managers.
pub(super) fn held_node(subject: &str, hold: &Hold) -> Finding {
    let (reason, remedy) = match hold {
        Hold::MissingHistory => (
            "it reports changes that the managers lack, as after a rollback to a snapshot",
            wording().continue_after_rollback(),
        ),
        Hold::Workloads(reason) => (reason.as_str(), wording().settle_unknown_workloads()),
    };
    let problem = format!("{subject} takes no changes and keeps its workloads running: {reason}");
    Finding::new(Cause::CannotReturn, problem, remedy)
}

fn explain_return(failures: &BTreeMap<SocketAddr, SessionFailure>) -> Option<Finding> {
    for failure in failures.values() {
        if let SessionFailure::Held(hold) = failure {
            return Some(held_node("this node", hold));
        }
    }

    let is_unknown = failures
        .values()
        .any(|failure| *failure == SessionFailure::UnknownNode);
    is_unknown.then(|| {
        let details = describe(failures);
        let problem = format!(
            "this node is newer than the managers' state; its workloads keep running ({details})"
        );
        Finding::new(Cause::CannotReturn, problem, wording().join_again())
    })
}

/// Selects the most specific cause that the failures show.
fn explain(outage: &Outage, is_valid: bool) -> Finding {
    let failures = &outage.failures;
    let details = describe(failures);
    let reaches_manager = failures
        .values()
        .any(|failure| *failure == SessionFailure::NotLeader);
    let is_rejected = failures
        .values()
        .any(|failure| matches!(failure, SessionFailure::Certificate(_)));
    let is_incompatible = failures
        .values()
        .any(|failure| matches!(failure, SessionFailure::Version(_)));

    if is_incompatible {
        return Finding::new(
            Cause::IncompatibleVersion,
            format!("this node has no leader, because its version is rejected ({details})"),
            "Upgrade the oldest nodes until all are within one minor version of each other",
        );
    }

    if failures
        .values()
        .any(|failure| matches!(failure, SessionFailure::Rejected(_)))
    {
        return Finding::new(
            Cause::NoLeader,
            format!("the leader does not accept this node ({details})"),
            "Correct that on this host and restart its node, or remove the other node if it is gone for good",
        );
    }

    if !is_valid {
        let details = outage.renewal_failure.as_ref().unwrap_or(&details);
        return Finding::new(
            Cause::RejectedCertificate,
            format!(
                "this node's certificate has expired or is not valid yet by its clock, and no manager has renewed it ({details})"
            ),
            wording().regain_trust(),
        );
    }

    // If any manager responded, the certificate is fine. Addresses that reject it may belong to a different
    // swarm by now.
    if reaches_manager {
        return Finding::new(
            Cause::NoLeader,
            format!(
                "this node finds no leader of the swarm; its tasks keep running, but nothing can change ({details})"
            ),
            wording().regain_quorum(),
        );
    }

    if is_rejected {
        return Finding::new(
            Cause::RejectedCertificate,
            format!("this node has no leader, because a certificate is rejected ({details})"),
            wording().regain_trust(),
        );
    }

    Finding::new(
        Cause::NoLeader,
        format!(
            "this node has no leader, because it reaches no manager; its tasks keep running ({details})"
        ),
        "Check that the managers are running, and that routes and firewalls allow TCP connections to these addresses",
    )
}

fn describe(failures: &BTreeMap<SocketAddr, SessionFailure>) -> String {
    let mut parts = Vec::new();
    for (manager, failure) in failures {
        let reason = match failure {
            SessionFailure::NotLeader => "does not lead",
            SessionFailure::Held(_) => "has an older state",
            SessionFailure::UnknownNode => "does not know this node",
            SessionFailure::Unreachable(reason)
            | SessionFailure::Rejected(reason)
            | SessionFailure::Certificate(reason)
            | SessionFailure::Version(reason) => reason,
        };
        parts.push(format!("manager {manager}: {reason}"));
    }
    parts.join("; ")
}
