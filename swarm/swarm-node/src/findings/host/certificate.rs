//! Whether the node's certificate is valid, and is renewed in time.

use std::time::SystemTime;

use crate::{
    findings::{Cause, Finding},
    security::PeerIdentity,
};

/// A node renews its certificate before the last fifth of its validity. In the last tenth, that has
/// failed for a while.
const OVERDUE_FRACTION: u32 = 10;

pub(crate) fn examine(certificate: &PeerIdentity, now: SystemTime) -> Option<Finding> {
    let validity = certificate
        .not_after
        .duration_since(certificate.not_before)
        .ok()?;
    let remaining = certificate.remaining(now);

    let state = if now < certificate.not_before {
        "is not valid yet".to_owned()
    } else if remaining.is_zero() {
        "has expired".to_owned()
    } else if remaining < validity / OVERDUE_FRACTION {
        match remaining.as_secs() / 60 {
            minutes @ ..120 => format!("expires in {minutes} minutes"),
            minutes => format!("expires in {} hours", minutes / 60),
        }
    } else {
        return None;
    };

    Some(Finding::new(
        Cause::ExpiringCertificate,
        format!(
            "this node's certificate {state}, and renewing it has not helped; without a valid one, \
             the node cannot connect to managers"
        ),
        "Check the clock of this host, that the swarm has a leader, and the errors of the renewal in the daemon's log",
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use swarm_state::{ClusterId, NodeId};

    use super::*;
    use crate::security::CertRole;

    #[test]
    fn a_certificate_is_reported_only_after_the_time_for_its_renewal() {
        let at = |hours: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(3600 * hours);
        let certificate = PeerIdentity {
            node_id: NodeId::from_random([1; 16]),
            role: CertRole::Worker,
            cluster_id: ClusterId::from_random([2; 16]),
            not_before: at(100),
            not_after: at(200),
        };
        let problem = |now| examine(&certificate, now).map(|it| it.problem);

        assert_eq!(problem(certificate.renewal_time(u32::MAX)), None);
        assert!(problem(at(99)).unwrap().contains("not valid yet"));
        assert!(problem(at(195)).unwrap().contains("expires in 5 hours"));
        assert!(problem(at(201)).unwrap().contains("has expired"));
    }
}
