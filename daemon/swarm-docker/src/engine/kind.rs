//! Classifies the engine's containers.

use std::fs;
use std::path::{Path, PathBuf};

use swarm_api::{Actor, ContainerDetails, ContainerSummary, UsageItem};
use swarm_state::TaskId;
use swarm_state::spec::Labels;

use crate::api::app::AppState;

/// A container in any of the forms in which the engine reports one.
pub(crate) trait Labelled {
    /// The name, without the leading slash.
    fn name(&self) -> &str;

    fn labels(&self) -> &Labels;

    /// The value of a label, or an empty string.
    fn label(&self, key: &str) -> &str {
        self.labels().get(key).map_or("", String::as_str)
    }
}

impl Labelled for ContainerDetails {
    fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    fn labels(&self) -> &Labels {
        &self.config.labels
    }
}

impl Labelled for ContainerSummary {
    fn name(&self) -> &str {
        first_name(&self.names)
    }

    fn labels(&self) -> &Labels {
        &self.labels
    }
}

impl Labelled for UsageItem {
    fn name(&self) -> &str {
        first_name(&self.names)
    }

    fn labels(&self) -> &Labels {
        &self.labels
    }
}

impl Labelled for Actor {
    fn name(&self) -> &str {
        self.label("name")
    }

    fn labels(&self) -> &Labels {
        &self.attributes
    }
}

/// Whether to hide this container from clients, because it is a pause container or a task of another node
/// that shares the engine.
pub(crate) fn is_hidden(app: &AppState, container: &dyn Labelled) -> bool {
    // Check the name too, because some Podman 4 events have no labels.
    if container.label("com.docker.swarm.overlay.role") == "pause"
        || container.name().starts_with("swarm-pause.probe")
    {
        return true;
    }

    let node = container.label("com.docker.swarm.node.id");
    is_task(container) && app.own_node_id().is_none_or(|own| own.as_str() != node)
}

/// Checks the name as well as the label, because a user's container can inherit task labels through
/// `docker commit`.
pub(crate) fn is_task(container: &dyn Labelled) -> bool {
    let task = container.label("com.docker.swarm.task.id");
    !task.is_empty() && container.name().ends_with(task)
}

/// The task that a container belongs to, if any.
pub(super) fn task_of(container: &dyn Labelled) -> Option<TaskId> {
    if !is_task(container) {
        return None;
    }

    let task = container.label("com.docker.swarm.task.id");
    task.parse().ok()
}

fn first_name(names: &[String]) -> &str {
    names
        .first()
        .map_or("", |name| name.trim_start_matches('/'))
}

/// A container that is waiting to be restarted counts as running, so that it keeps its namespace.
pub(super) fn is_running(details: &ContainerDetails) -> bool {
    let is_alive = matches!(
        details.state.status.as_str(),
        "paused" | "restarting" | "stopping"
    );
    is_alive || details.state.running
}

/// The directory in `/proc` of a running container's first process.
///
/// The engine's PIDs may be from a different PID namespace, as in the demo, so we confirm that the process is
/// the container by looking for its ID in its mounts, its control group or its parent's arguments.
pub(super) fn process_dir(details: &ContainerDetails) -> Option<PathBuf> {
    let pid = Some(details.state.pid).filter(|pid| *pid > 0)?;
    let dir = PathBuf::from(format!("/proc/{pid}"));

    let id = &details.id;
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

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_task_has_its_id_in_a_label_and_in_its_name() {
        let key = "com.docker.swarm.task.id";
        for (name, expected) in [("web.1.abc", true), ("from-a-commit", false)] {
            let summary =
                json!({"Name": "", "Names": [format!("/{name}")], "Labels": {key: "abc"}});
            let details = json!({"Name": format!("/{name}"), "Config": {"Labels": {key: "abc"}}});
            let actor = json!({"Attributes": {"name": name, key: "abc"}});
            let forms: [&dyn Labelled; 3] = [
                &from_value::<ContainerSummary>(summary).unwrap(),
                &from_value::<ContainerDetails>(details).unwrap(),
                &from_value::<Actor>(actor).unwrap(),
            ];
            for container in forms {
                assert_eq!(container.name(), name);
                assert_eq!(is_task(container), expected, "{name}");
            }
        }
    }
}
