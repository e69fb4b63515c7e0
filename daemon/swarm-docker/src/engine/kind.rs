//! Classifies the engine's containers. A `container` argument may be a list entry, `inspect` output or an
//! event's actor.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use swarm_state::TaskId;

use crate::api::app::AppState;
use crate::api::json::Fields as _;

/// Whether to hide this container from clients, because it is a pause container or a task of another node
/// that shares the engine.
pub(crate) fn is_hidden(app: &AppState, container: &Value) -> bool {
    let labels = labels_of(container);

    // Check the name too, because some Podman 4 events have no labels.
    if labels.text("/com.docker.swarm.overlay.role") == "pause"
        || name_of(container).starts_with("swarm-pause.probe")
    {
        return true;
    }

    let node = labels.text("/com.docker.swarm.node.id");
    is_task(container) && app.own_node_id().is_none_or(|own| own.as_str() != node)
}

/// Checks the name as well as the label, because a user's container can inherit task labels through
/// `docker commit`.
pub(crate) fn is_task(container: &Value) -> bool {
    let task = labels_of(container).text("/com.docker.swarm.task.id");
    !task.is_empty() && name_of(container).ends_with(task)
}

/// The task that a container belongs to, if any.
pub(super) fn task_of(container: &Value) -> Option<TaskId> {
    if !is_task(container) {
        return None;
    }

    let task = labels_of(container).text("/com.docker.swarm.task.id");
    task.parse().ok()
}

pub(crate) fn name_of(container: &Value) -> &str {
    // Try `Names` first, because Podman's list entries also have an empty `Name`.
    let name = first_of(container, ["/Names/0", "/Name", "/Attributes/name"]);
    name.text("").trim_start_matches('/')
}

/// A container that is waiting to be restarted counts as running, so that it keeps its namespace.
pub(super) fn is_running(details: &Value) -> bool {
    let is_alive = matches!(
        details.text("/State/Status"),
        "paused" | "restarting" | "stopping"
    );
    is_alive || details.at("/State/Running") == true
}

/// The directory in `/proc` of a running container's first process.
///
/// The engine's PIDs may be from a different PID namespace, as in the demo, so we confirm that the process is
/// the container by looking for its ID in its mounts, its control group or its parent's arguments.
pub(super) fn process_dir(details: &Value) -> Option<PathBuf> {
    let pid = details.at("/State/Pid").as_u64().filter(|pid| *pid > 0)?;
    let dir = PathBuf::from(format!("/proc/{pid}"));

    let id = details.text("/Id");
    let has_id = ["mountinfo", "cgroup"]
        .iter()
        .any(|name| read_lossy(dir.join(name)).contains(id));

    // A container that joins another one's network has that one's files in `/etc`, and may lack a control group.
    (has_id || is_child_of_shim(&dir, id)).then_some(dir)
}

/// Whether the parent of a process is containerd's shim for the container `id`.
fn is_child_of_shim(process: &Path, id: &str) -> bool {
    let status = read_lossy(process.join("status"));
    let Some(parent) = status.lines().find_map(|line| line.strip_prefix("PPid:\t")) else {
        return false;
    };
    read_lossy(format!("/proc/{parent}/cmdline")).contains(&format!("\0-id\0{id}\0"))
}

/// Reads a file in `/proc`. The text is empty if its process has exited.
fn read_lossy(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

pub(super) fn labels_of(container: &Value) -> &Value {
    first_of(container, ["/Config/Labels", "/Labels", "/Attributes"])
}

fn first_of<'a>(container: &'a Value, places: [&str; 3]) -> &'a Value {
    let found = places
        .into_iter()
        .find_map(|place| container.pointer(place));
    found.unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_has_its_id_in_a_label_and_in_its_name() {
        let key = "com.docker.swarm.task.id";
        for (name, expected) in [("web.1.abc", true), ("from-a-commit", false)] {
            for container in [
                json!({"Name": "", "Names": [format!("/{name}")], "Labels": {key: "abc"}}),
                json!({"Name": format!("/{name}"), "Config": {"Labels": {key: "abc"}}}),
                json!({"Attributes": {"name": name, key: "abc"}}),
            ] {
                assert_eq!(name_of(&container), name);
                assert_eq!(is_task(&container), expected, "{container}");
            }
        }
    }
}
