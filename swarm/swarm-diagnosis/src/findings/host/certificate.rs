//! Whether the node's certificate is valid, and is renewed in time.

use std::{ops::Range, time::SystemTime};

use crate::findings::{Cause, Finding};

/// Certificates are renewed before the last fifth of their lifetime, so reaching the last tenth means that
/// renewal has been failing for a while.
const OVERDUE_FRACTION: u32 = 10;

pub(crate) fn examine(validity: &Range<SystemTime>, now: SystemTime) -> Option<Finding> {
    let remaining = validity.end.duration_since(now).unwrap_or_default();
    let lifetime = validity
        .end
        .duration_since(validity.start)
        .unwrap_or_default();

    let state = if now < validity.start {
        "is not valid yet".to_owned()
    } else if remaining.is_zero() {
        "has expired".to_owned()
    } else if remaining < lifetime / OVERDUE_FRACTION {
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
        let certificate = at_hour(100)..at_hour(200);
        let last_renewal = at_hour(180);
        assert_eq!(examine(&certificate, last_renewal), None);

        for (hour, state) in [
            (99, "not valid yet"),
            (195, "expires in 5 hours"),
            (201, "has expired"),
        ] {
            let finding = examine(&certificate, at_hour(hour)).unwrap();
            assert!(finding.problem.contains(state), "{finding}");
        }
    }

    fn at_hour(hour: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(3600 * hour)
    }
}
