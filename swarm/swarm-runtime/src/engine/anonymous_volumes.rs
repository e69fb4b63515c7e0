//! Decides whether the anonymous volumes of a task are removed with its container.
//!
//! Docker always removes them, so a database that lacks a named volume loses its data at the next update. Keeping
//! them all would let a crash loop or a cron job fill the disk. We keep those of tasks that have run for a while.

use std::time::Duration;

use swarm_api::{ContainerDetails, ContainerState};
use swarm_io::engine::{Client, EngineError};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::shared::TASK_LABEL;
use crate::process::container_id;

/// The name of a task's anonymous volume under Podman, which only accepts options for a volume with a name.
pub(super) fn name(task: &str, target: &str) -> String {
    container_id(&format!("{task}{target}"))
}

/// Kills and removes the container of a task's program, with the volumes that are not worth keeping.
pub(super) async fn remove_with_container(client: &Client, id: &str) -> Result<(), EngineError> {
    let path = format!("/containers/{id}");
    let container: ContainerDetails = client.get(&format!("{path}/json")).parse().await?;
    let request = client.delete(&path).query("force", 1);

    if are_kept(&container.state, OffsetDateTime::now_utc()) {
        return request.send().await.map(drop);
    }
    request.query("v", 1).send().await?;

    // Podman takes those that we have named for the user's. It refuses to remove one that is still in use.
    let task = container.config.labels.get(TASK_LABEL);
    for mount in &container.mounts {
        let volume = &mount.name;
        if task.is_some_and(|task| *volume == name(task, &mount.destination))
            && let Err(error) = client.delete(&format!("/volumes/{volume}")).send().await
        {
            tracing::info!(volume, %error, "cannot remove an anonymous volume");
        }
    }
    Ok(())
}

/// In doubt they are, because removing them cannot be undone.
fn are_kept(state: &ContainerState, now: OffsetDateTime) -> bool {
    if !state.has_run() {
        return false;
    }
    let Ok(start) = OffsetDateTime::parse(&state.started_at, &Rfc3339) else {
        return true;
    };

    // The engines write the year 1 if they have not seen the end.
    let end = OffsetDateTime::parse(&state.finished_at, &Rfc3339).ok();
    let run_time = end.filter(|end| end.year() > 1).unwrap_or(now) - start;

    // Podman can date the end of a very short run before its start. Any more means that the clock was set back.
    run_time >= MIN_RUN_TIME || run_time < -time::Duration::MINUTE
}

const MIN_RUN_TIME: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn volumes_are_kept_after_ten_minutes_and_in_doubt() {
        let now = OffsetDateTime::parse("2027-01-01T12:30:00Z", &Rfc3339).unwrap();
        let never = "0001-01-01T00:00:00Z";
        for (start, end, expected) in [
            (never, never, false),
            ("2027-01-01T12:00:00Z", "2027-01-01T12:09:59Z", false),
            ("2027-01-01T12:00:00Z", "2027-01-01T13:10:00+01:00", true),
            ("2027-01-01T12:00:00.1Z", "2027-01-01T12:00:00Z", false),
            ("2027-01-01T12:00:00Z", "2027-01-01T11:00:00Z", true),
            ("2027-01-01T12:25:00Z", never, false),
            ("2027-01-01T12:00:00Z", never, true),
            ("yesterday", never, true),
        ] {
            let state = from_value(json!({"StartedAt": start, "FinishedAt": end})).unwrap();
            assert_eq!(are_kept(&state, now), expected, "{start} to {end}");
        }
    }
}
