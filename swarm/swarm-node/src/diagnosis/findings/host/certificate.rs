//! Whether the node's certificate is valid, and is renewed in time.

use std::time::SystemTime;

use crate::{
    diagnosis::findings::{Cause, Finding},
    security::PeerIdentity,
};

/// Certificates are renewed before the last fifth of their lifetime, so reaching the last tenth means that
/// renewal has been failing for a while.
const OVERDUE_FRACTION: u32 = 10;

pub(crate) fn examine(certificate: &PeerIdentity, now: SystemTime) -> Option<Finding> {
    let remaining = certificate.remaining(now);

    let state = if now < certificate.not_before {
        "is not valid yet".to_owned()
    } else if remaining.is_zero() {
        "has expired".to_owned()
    } else if remaining < certificate.lifetime() / OVERDUE_FRACTION {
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
            "this node's certificate {state}, and renewal has not fixed that; without a valid one, \
             the node cannot connect to managers"
        ),
        "Check the clock of this host, that the swarm has a leader, and any renewal errors in the daemon's log",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_only_after_the_time_for_its_renewal() {
        let certificate = PeerIdentity::valid_between(100, 200);
        let last_renewal = certificate.renewal_time(u32::MAX);
        assert_eq!(examine(&certificate, last_renewal), None);

        for (hour, state) in [
            (99, "not valid yet"),
            (195, "expires in 5 hours"),
            (201, "has expired"),
        ] {
            let finding = examine(&certificate, PeerIdentity::at_hour(hour)).unwrap();
            assert!(finding.problem.contains(state), "{finding}");
        }
    }
}
