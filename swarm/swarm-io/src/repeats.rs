//! Keeps retry loops from filling the log.

use std::{
    collections::BTreeMap,
    fmt::Display,
    hash::{DefaultHasher, Hash, Hasher},
    panic::Location,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

/// Whether a failure should be logged, which it should not if this line of code has reported the same
/// `subject` and `reason` within the last five minutes. A failure that keeps recurring is thus logged once.
///
/// Like the log, this memory belongs to the process, so `subject` should tell its nodes apart.
#[track_caller]
pub fn is_new_failure(subject: impl Hash, reason: impl Display) -> bool {
    static LAST_SEEN: Mutex<BTreeMap<u64, Instant>> = Mutex::new(BTreeMap::new());

    let mut hasher = DefaultHasher::new();
    (Location::caller(), subject, reason.to_string()).hash(&mut hasher);

    let now = Instant::now();
    let mut last_seen = LAST_SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    last_seen.retain(|_, seen| now < *seen + MEMORY);
    if last_seen.len() >= MAX_FAILURES {
        last_seen.pop_first();
    }
    last_seen.insert(hasher.finish(), now).is_none()
}

/// Longer than the pause of any retry loop.
const MEMORY: Duration = Duration::from_secs(300);
/// Peers can cause failures, so their number has to be bounded.
const MAX_FAILURES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_new_again_only_after_it_has_ended() {
        for (pause, peer, reason, is_new) in [
            (0, 1, "refused", true),
            (0, 2, "refused", true),
            (0, 1, "reset", true),
            (200, 1, "refused", false),
            (200, 1, "refused", false),
            (0, 2, "refused", true),
        ] {
            tokio::time::sleep(Duration::from_secs(pause)).await;
            assert_eq!(is_new_failure(peer, reason), is_new, "{peer}: {reason}");
        }
    }
}
