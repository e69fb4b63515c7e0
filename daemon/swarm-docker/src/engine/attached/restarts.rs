//! The count and the back-off of a restart policy, by Docker's rules.
//!
//! The engine would restart a container in the namespace of its last run. We [end](super::run_end) that namespace
//! first, so the engine's attempt fails and only tells us that the policy applies. The rest is then up to us.

use std::time::Duration;

use swarm_api::ContainerDetails;
use swarm_state::Timestamp;

use crate::api::app::records::Restarts;

/// What the engine says about the restart policy of a container.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Policy {
    /// The restarts that the engine has made or attempted since the last request to start the container.
    pub(super) attempts: u32,
    /// The `N` of `on-failure:N`.
    pub(super) limit: Option<u32>,
    /// Whether the last run has lasted long enough to reset the back-off.
    pub(super) was_long_run: bool,
}

impl Policy {
    /// Returns `None` if the container has no restart policy.
    pub(super) fn of(details: &ContainerDetails) -> Option<Self> {
        let policy = &details.host_config.restart_policy;
        if matches!(policy.name.as_str(), "" | "no") {
            return None;
        }

        let start = details.state.started_at.parse::<Timestamp>().ok();
        let end = details.state.finished_at.parse::<Timestamp>().ok();
        let run_time = start.zip(end).map(|(start, end)| end.since(start));

        let limit = u32::try_from(policy.maximum_retry_count).ok();
        Some(Self {
            attempts: details.restart_count.try_into().unwrap_or(0),
            limit: limit.filter(|limit| *limit > 0 && policy.name == "on-failure"),
            was_long_run: run_time.is_some_and(|time| time >= LONG_RUN),
        })
    }

    /// Whether the program has exited since it was last started on request. A reboot is not such an exit.
    pub(super) const fn has_applied(self) -> bool {
        self.attempts > 0
    }

    /// Adds the attempts that belong to `run`, unless they have been counted already.
    pub(super) fn count(self, before: &Restarts, run: &str) -> Restarts {
        if before.after == run {
            return before.clone();
        }

        let in_a_row = if self.was_long_run {
            self.attempts.min(1)
        } else {
            before.in_a_row.saturating_add(self.attempts)
        };
        Restarts {
            after: run.to_owned(),
            count: before.count.saturating_add(self.attempts),
            in_a_row,
        }
    }

    pub(super) fn allows(self, restarts: &Restarts) -> bool {
        self.limit.is_none_or(|limit| restarts.count <= limit)
    }
}

/// How long a container waits for the last of these restarts.
pub(super) fn back_off(restarts: &Restarts) -> Duration {
    let factor = 2_u32.saturating_pow(restarts.in_a_row.saturating_sub(1));
    MAX_BACK_OFF.min(MIN_BACK_OFF * factor)
}

pub(super) const MIN_BACK_OFF: Duration = Duration::from_millis(100);
const MAX_BACK_OFF: Duration = Duration::from_secs(60);
const LONG_RUN: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_back_off_doubles_up_to_a_minute_until_a_run_lasts_ten_seconds() {
        let mut restarts = Restarts::default();
        let mut delays = Vec::new();
        for run in 0..40 {
            restarts = ended_after("09").count(&restarts, &run.to_string());
            delays.push(back_off(&restarts).as_millis());
        }
        assert_eq!(delays[..3], [100, 200, 400]);
        assert_eq!(delays[9..11], [51_200, 60_000]);
        assert_eq!(delays[39], 60_000);

        let restarts = ended_after("10").count(&restarts, "long");
        assert_eq!((restarts.count, back_off(&restarts)), (41, MIN_BACK_OFF));
    }

    #[test]
    fn each_run_counts_once_towards_the_limit() {
        let policy = ended_after("01");
        let mut restarts = Restarts::default();
        for (run, is_allowed) in [("a", true), ("b", true), ("b", true), ("c", false)] {
            restarts = policy.count(&restarts, run);
            assert_eq!(policy.allows(&restarts), is_allowed, "{run}");
        }
    }

    fn ended_after(seconds: &str) -> Policy {
        let details = json!({
            "RestartCount": 1,
            "State": {
                "StartedAt": "2027-01-01T12:00:00Z",
                "FinishedAt": format!("2027-01-01T12:00:{seconds}Z"),
            },
            "HostConfig": {"RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 2}},
        });
        Policy::of(&from_value(details).unwrap()).unwrap()
    }
}
