//! Decides whether the anonymous volumes of a task are removed with its container.
//!
//! Docker always removes them, so a database that lacks a named volume loses its data at the next update. Keeping
//! them all would let a crash loop or a cron job fill the disk. We keep those of tasks that have run for a while.

use std::time::Duration;

use swarm_api::ContainerDetails;
use swarm_io::engine::{Client, EngineError};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{interruption::end_of, shared::TASK_LABEL};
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

    if are_kept(&container, OffsetDateTime::now_utc()) {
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
fn are_kept(container: &ContainerDetails, now: OffsetDateTime) -> bool {
    if !container.state.has_run() {
        return false;
    }

    // A task's container starts right after its creation. `StartedAt` would not do, because `docker restart` at
    // the engine's socket resets it.
    let Ok(start) = OffsetDateTime::parse(&container.created, &Rfc3339) else {
        return true;
    };
    let run_time = end_of(container).unwrap_or(now) - start;

    // If the clock has been set back, we cannot tell.
    run_time >= MIN_RUN_TIME || run_time.is_negative()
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
            ("2027-01-01T12:00:00Z", "2027-01-01T11:00:00Z", true),
            ("2027-01-01T12:25:00Z", never, false),
            ("2027-01-01T12:00:00Z", never, true),
            ("yesterday", never, true),
        ] {
            let container = container(start, start, end);
            assert_eq!(are_kept(&container, now), expected, "{start} to {end}");
        }
    }

    #[test]
    fn a_restart_at_the_engine_does_not_make_a_container_young() {
        let restarted = container(
            "2026-12-01T12:00:00Z",
            "2027-01-01T12:00:00Z",
            "2027-01-01T12:00:01Z",
        );
        assert!(are_kept(&restarted, OffsetDateTime::UNIX_EPOCH));
    }

    fn container(created: &str, started: &str, finished: &str) -> ContainerDetails {
        let state = json!({"StartedAt": started, "FinishedAt": finished});
        from_value(json!({"Created": created, "State": state})).unwrap()
    }
}
