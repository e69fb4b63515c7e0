//! Keeps this node's certificate up to date.
//!
//! | reason | action |
//! |---|---|
//! | 50% to 80% of its lifetime has passed | request a new certificate |
//! | it expired while the node was off | the same, except that a manager signs its own |
//! | it is not valid yet, because a clock was or is wrong | as for an expired one |
//! | it has replaced an invalid one | renew again, which supersedes that one |
//! | a root rotation has started | request a certificate from the new CA |
//! | a root rotation has finished | trust the new root certificate |

use std::{
    error::Error,
    sync::Arc,
    time::{Duration, SystemTime},
};

use overlay_dataplane::health::Pace;
use swarm_io::{Subscriber, is_new_failure, tick};
use swarm_state::{Assignment, object::Epoch};
use tokio::time::sleep;

use crate::{
    clock,
    config::NodeConfig,
    credentials::Credentials,
    manager::Manager,
    security::{NodeIdentity, PeerIdentity, tls_info},
    state_file::save_identity,
    worker::{RenewError, Worker},
};

/// Minimum interval between age-based renewals. With clock skew, a new certificate can look due immediately.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before retrying after a failure, or after reaching a manager that hasn't seen the rotation yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// During a root rotation, requests are spread over this duration times the number of nodes.
const TIME_PER_NODE: Duration = Duration::from_millis(2);

/// What has to change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Step {
    /// The certificate is due for renewal.
    Renew,
    /// A new CA has started issuing certificates.
    ChangeIssuer,
    /// The new CA has become the trust root.
    ChangeRoot,
}

/// Runs until the node stops.
pub(super) async fn maintain(config: &NodeConfig, worker: &Worker, manager: Option<&Manager>) {
    let mut assignments = worker.watch_assignment();
    let mut pause = Duration::ZERO;
    let mut to_supersede = None;
    let epoch = worker.credentials().epochs.own();
    loop {
        let identity = worker.credentials().identity;
        let step = tokio::select! {
            () = sleep_until_renewal(identity.subject(), pause, to_supersede.is_some()) => Step::Renew,
            step = wait_for_step(&mut assignments, epoch, &identity) => step,
        };

        let was_valid = is_valid(&identity);
        let assignment = worker.assignment();
        let result = take(step, config, worker, manager, assignment.as_deref()).await;
        pause = pause_after(step, was_valid, result.is_ok());

        match result {
            Ok(credentials) => {
                tracing::info!(reason = ?step, "this node has new certificates");
                if step != Step::ChangeRoot {
                    let replaced = identity.subject().generation;
                    to_supersede = left_to_supersede(to_supersede, replaced, was_valid);
                }

                // The manager may not have known about the new issuer yet, so back off before asking again.
                let is_unchanged =
                    next_step(&credentials.identity, assignment.as_deref()) == Some(step);
                if is_unchanged {
                    sleep(RETRY_INTERVAL).await;
                }
            }
            Err(error) if matches!(error.downcast_ref(), Some(RenewError::Removed)) => {
                worker.note_removal();
                return;
            }
            Err(error) => {
                if is_new_failure(&config.data_dir, &error) {
                    tracing::warn!(
                        %error,
                        reason = ?step,
                        "cannot change this node's certificates; trying again"
                    );
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Returns the generation that is still to be superseded after `replaced` has been renewed. That takes the
/// renewal of a later generation, which a manager's self-signed certificate is not.
fn left_to_supersede(pending: Option<u64>, replaced: u64, was_valid: bool) -> Option<u64> {
    if was_valid {
        pending.filter(|invalid| replaced <= *invalid)
    } else {
        Some(replaced)
    }
}

/// Waits for an assignment of `epoch` with another issuer or root.
async fn wait_for_step(
    assignments: &mut Subscriber<Option<Arc<Assignment>>>,
    epoch: Epoch,
    identity: &NodeIdentity,
) -> Step {
    let mut examined = None;
    loop {
        let current = assignments
            .latest()
            .filter(|assignment| assignment.epoch == epoch);

        // Parsing the certificates takes longer than handling a typical assignment.
        let authorities = current.as_ref().map(|assignment| {
            [&assignment.trust_root, &assignment.certificate_issuer].map(String::clone)
        });
        if authorities != examined
            && let Some(step) = next_step(identity, current.as_deref())
        {
            return step;
        }

        examined = authorities;
        assignments.changed().await;
    }
}

/// Returns the minimum delay before the next age-based renewal. An invalid certificate is replaced without
/// delay, but only once: if our clock is far behind, every new one will look invalid too.
fn pause_after(step: Step, was_valid: bool, has_succeeded: bool) -> Duration {
    let is_renewed = step == Step::Renew && has_succeeded;
    if was_valid || is_renewed {
        MIN_RENEWAL_INTERVAL
    } else {
        Duration::ZERO
    }
}

/// Carries out `step`, then persists the new credentials and uses them for future connections.
async fn take(
    step: Step,
    config: &NodeConfig,
    worker: &Worker,
    manager: Option<&Manager>,
    assignment: Option<&Assignment>,
) -> Result<Credentials, Box<dyn Error + Send + Sync>> {
    let identity = worker.credentials().identity;
    let changed = if step == Step::ChangeRoot
        && let Some(assignment) = assignment
    {
        identity.with_root(&assignment.trust_root)?
    } else if let Some(manager) = manager
        && !is_valid(&identity)
    {
        // Managers whose certificates have all expired cannot reach each other.
        manager.renew_own_identity()?
    } else {
        if step == Step::ChangeIssuer
            && let Some(assignment) = assignment
        {
            sleep(random_delay(assignment.nodes.len())).await;
        }
        let (renewed, _issuer) = worker.renew_certificate().await?;
        renewed
    };
    let credentials = worker.credentials().with_identity(changed)?;

    // Persist before use, because the managers may reject the old certificate once they have seen the new one.
    save_identity(
        config,
        manager.map(Manager::data_key),
        &credentials.identity,
    )
    .await?;

    if let Some(manager) = manager {
        manager.set_credentials(credentials.clone());
    }
    worker.set_credentials(credentials.clone());
    Ok(credentials)
}

/// Spreads the requests of all nodes over time.
fn random_delay(nodes: usize) -> Duration {
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    let fraction = f64::from(u32::from_be_bytes(clock::random())) / f64::from(u32::MAX);
    TIME_PER_NODE.saturating_mul(nodes).mul_f64(fraction)
}

fn is_valid(identity: &NodeIdentity) -> bool {
    identity.subject().is_valid_at(clock::system_now())
}

/// Returns the change that the assignment calls for, if any.
fn next_step(identity: &NodeIdentity, assignment: Option<&Assignment>) -> Option<Step> {
    let assignment = assignment?;
    let wanted = tls_info(&assignment.trust_root, &assignment.certificate_issuer);
    let present = identity.tls_info();

    // The issuer comes first, because the new root is only usable with a certificate that was issued under
    // it.
    if present.cert_issuer_public_key != wanted.cert_issuer_public_key {
        Some(Step::ChangeIssuer)
    } else if present.trust_root != wanted.trust_root {
        Some(Step::ChangeRoot)
    } else {
        None
    }
}

/// Polls the wall clock rather than sleeping once, because timers stop during suspend and the clock may be stepped.
async fn sleep_until_renewal(certificate: &PeerIdentity, pause: Duration, is_due: bool) {
    let renewal_time = certificate.renewal_time(u32::from_be_bytes(clock::random()));
    let start = clock::instant();
    let was_valid = certificate.is_valid_at(clock::system_now());

    loop {
        // A step of the clock that makes the certificate useless ends the pause.
        let now = clock::system_now();
        let may_renew = start.elapsed() >= pause || (was_valid && !certificate.is_valid_at(now));
        if may_renew && (is_due || time_until_renewal(certificate, renewal_time, now).is_none()) {
            return;
        }
        // The machine may resume from suspend, or have its clock corrected.
        tick(Pace::LONG_ROUND).await;
    }
}

/// `None` if the certificate should be renewed now.
fn time_until_renewal(
    certificate: &PeerIdentity,
    renewal_time: SystemTime,
    now: SystemTime,
) -> Option<Duration> {
    if certificate.is_valid_at(now) {
        renewal_time.duration_since(now).ok()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_when_it_is_old_or_not_valid() {
        let certificate = PeerIdentity::valid_between(10, 20);
        let renewal_time = PeerIdentity::at_hour(16);

        // At hour 9, the clock was ahead when it was issued.
        for (hour, hours_left) in [
            (9, None),
            (10, Some(6)),
            (12, Some(4)),
            (17, None),
            (21, None),
        ] {
            let left = time_until_renewal(&certificate, renewal_time, PeerIdentity::at_hour(hour));
            assert_eq!(left.map(|left| left.as_secs() / 3600), hours_left, "{hour}");
        }
    }

    #[test]
    fn renewals_continue_until_an_invalid_certificate_is_superseded() {
        let self_signed = left_to_supersede(None, 5, false);
        let renewed = left_to_supersede(self_signed, 5, true);
        assert_eq!(renewed, Some(5));
        assert_eq!(left_to_supersede(renewed, 6, true), None);
        assert_eq!(left_to_supersede(None, 7, true), None);
    }

    #[test]
    fn a_late_clock_does_not_cause_one_renewal_after_the_other() {
        assert_eq!(pause_after(Step::Renew, false, true), MIN_RENEWAL_INTERVAL);
        assert_eq!(
            pause_after(Step::Renew, false, false),
            Duration::ZERO,
            "the managers could not be reached"
        );
        assert_eq!(
            pause_after(Step::ChangeRoot, false, true),
            Duration::ZERO,
            "it has the same certificate"
        );
    }
}
