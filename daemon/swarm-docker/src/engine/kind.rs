//! Classifies the engine's containers.

use std::path::{Path, PathBuf};

use overlay_linux::untrusted_file;
use swarm_api::{
    Actor, ContainerDetails, ContainerSummary, UsageItem, pause_key, task_of_container,
};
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
    if is_pause(container) {
        return true;
    }

    let node = container.label("com.docker.swarm.node.id");
    is_task(container) && app.own_node_id().is_none_or(|own| own.as_str() != node)
}

fn is_pause(container: &dyn Labelled) -> bool {
    pause_key(container.name()).is_some()
        && container.label("com.docker.swarm.overlay.role") == "pause"
}

pub(crate) fn is_task(container: &dyn Labelled) -> bool {
    task_of(container).is_some()
}

/// The task that a container belongs to, if any.
pub(super) fn task_of(container: &dyn Labelled) -> Option<TaskId> {
    task_of_container(container.name(), container.labels())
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
        .any(|name| read_proc(dir.join(name)).contains(id));

    // A container that joins another one's network has that one's files in `/etc`, and may lack a control group.
    (has_id || is_child_of_shim(&dir, id)).then_some(dir)
}

/// Whether the parent of a process is containerd's shim for the container `id`.
fn is_child_of_shim(process: &Path, id: &str) -> bool {
    let status = read_proc(process.join("status"));
    let Some(parent) = status.lines().find_map(|line| line.strip_prefix("PPid:\t")) else {
        return false;
    };
    read_proc(format!("/proc/{parent}/cmdline")).contains(&format!("\0-id\0{id}\0"))
}

/// Reads a file in `/proc`. The text is empty if its process has exited.
pub(super) fn read_proc(path: impl AsRef<Path>) -> String {
    untrusted_file::read_up_to(path.as_ref(), MAX_PROC_FILE_LEN).unwrap_or_default()
}

/// A container that may mount file systems can grow its `mountinfo` to hundreds of megabytes.
const MAX_PROC_FILE_LEN: u64 = 4 << 20;

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_label_of_an_image_does_not_make_a_pause_container() {
        for (name, role, expected) in [
            ("swarm-pause.abc", "pause", true),
            ("swarm-pause.net.abc", "pause", true),
            ("swarm-pause.1.abc", "pause", false),
            ("swarm-pause.probe", "", false),
            ("web", "pause", false),
        ] {
            let actor =
                json!({"Attributes": {"name": name, "com.docker.swarm.overlay.role": role}});
            let actor: Actor = from_value(actor).unwrap();
            assert_eq!(is_pause(&actor), expected, "{name}");
        }
    }

    #[test]
    fn a_task_has_its_id_in_a_label_and_in_its_name() {
        let id = "vdwu3kq0c1x5m8z2b7n4t6y9e";
        let key = "com.docker.swarm.task.id";
        for (name, label, expected) in [
            (&*format!("web.1.{id}"), id, true),
            ("from-a-commit", id, false),
            ("shop-web-1", "1", false),
            ("example.com", "com", false),
        ] {
            let summary =
                json!({"Name": "", "Names": [format!("/{name}")], "Labels": {key: label}});
            let details = json!({"Name": format!("/{name}"), "Config": {"Labels": {key: label}}});
            let actor = json!({"Attributes": {"name": name, key: label}});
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
