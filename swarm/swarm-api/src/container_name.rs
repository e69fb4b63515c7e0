//! Tells the swarm's containers from those of users.
//!
//! A container inherits the labels of its image, so a label alone proves nothing. Its name has to agree,
//! because only whoever creates the container chooses that.

use swarm_state::{TaskId, spec::Labels};

/// The task whose program runs in the container with this name and these labels.
#[must_use]
pub fn task_of_container(name: &str, labels: &Labels) -> Option<TaskId> {
    let (_, id) = name.rsplit_once('.')?;
    if labels.get("com.docker.swarm.task.id")? != id {
        return None;
    }
    id.parse().ok()
}

/// The `KEY` of a pause container's name, which is `swarm-pause.KEY` or `swarm-pause.net.KEY`.
#[must_use]
pub fn pause_key(name: &str) -> Option<&str> {
    let rest = name.trim_start_matches('/').strip_prefix("swarm-pause.")?;
    let key = rest.strip_prefix("net.").unwrap_or(rest);

    // A service may be called `swarm-pause` too, but its tasks have a slot before their ID.
    (!key.contains('.')).then_some(key)
}
