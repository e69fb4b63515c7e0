//! Tells a program that has finished from one that the engine or systemd has stopped.
//!
//! Most programs exit with 0 on their stop signal, so the exit code does not show the difference. But whatever stops
//! all containers also stops the task's pause container, at about the same time.

use std::time::Duration;

use swarm_api::ContainerDetails;
use swarm_io::engine::{Client, EngineError};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{lifecycle::LOST, pause, shared::Shared, task::Task};

/// Whether the task's container has been stopped along with its pause container.
pub(super) async fn is_interrupted(
    shared: &Shared,
    client: &Client,
    task: &Task,
    container: &ContainerDetails,
) -> Result<bool, EngineError> {
    if container.state.running || pause::runs(&task.memory).await {
        return Ok(false);
    }

    // After a crash or a power cut, the engine makes up both the exit code and the time.
    if container.state.exit_code == LOST.code {
        return Ok(true);
    }

    let path = format!("/containers/{}/json", pause::name(&task.id));
    let pause = client.get(&path).find().await?.unwrap_or_default();
    Ok(have_ended_together(container, &pause, shared.tasks().len()))
}

/// In doubt they have, because a job that is wrongly called complete would never do the rest of its work.
fn have_ended_together(
    container: &ContainerDetails,
    pause: &ContainerDetails,
    tasks: usize,
) -> bool {
    let (Some(end), Some(pause_end)) = (end_of(container), end_of(pause)) else {
        return true;
    };

    // The containers are signalled in no particular order, which takes longer the more of them there are.
    let skew = MIN_SKEW + SKEW_PER_TASK * u32::try_from(tasks).unwrap_or(u32::MAX);
    let grace_period =
        Duration::from_secs(container.config.stop_timeout.unwrap_or(0).unsigned_abs());
    pause_end - end <= skew && end - pause_end <= grace_period.saturating_add(skew)
}

/// When a container has exited, if the engine knows.
pub(super) fn end_of(container: &ContainerDetails) -> Option<OffsetDateTime> {
    // The engines write the year 1 if they have not seen the end.
    let end = OffsetDateTime::parse(&container.state.finished_at, &Rfc3339).ok()?;
    (end.year() > 1).then_some(end)
}

const MIN_SKEW: Duration = Duration::from_secs(1);
const SKEW_PER_TASK: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_an_exit_clearly_apart_from_the_pause_container_is_the_programs_own() {
        let pause = ended("2027-01-01T12:00:30Z");
        for (end, tasks, expected) in [
            ("2027-01-01T12:00:25Z", 1, false),
            ("2027-01-01T12:00:25Z", 100, true),
            ("2027-01-01T12:00:29.9Z", 1, true),
            ("2027-01-01T13:00:40+01:00", 1, true),
            ("2027-01-01T12:00:50Z", 1, false),
        ] {
            assert_eq!(
                have_ended_together(&ended(end), &pause, tasks),
                expected,
                "{end}"
            );
        }

        for unknown in ["", "0001-01-01T00:00:00Z"] {
            assert!(have_ended_together(&pause, &ended(unknown), 1));
        }
    }

    fn ended(at: &str) -> ContainerDetails {
        from_value(json!({"State": {"FinishedAt": at}, "Config": {"StopTimeout": 10}})).unwrap()
    }
}
