//! Reads dockerd's node-wide settings. Podman has no equivalent.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use swarm_api::SystemInfo;
use swarm_io::{engine::EngineError, files};

use super::discovery::Engine;
use crate::status::EngineStatus;

/// Asks the engine for its settings, and stores them in its status.
pub(super) async fn update(engine: &mut Engine) -> Result<(), EngineError> {
    if !engine.is_podman() {
        let request = engine.client.get("/info").timeout(TIMEOUT);
        let info = request.parse::<SystemInfo>().await?;
        engine.root_dir =
            (!info.docker_root_dir.is_empty()).then(|| PathBuf::from(&info.docker_root_dir));
        apply(info, &mut engine.status);
    }
    Ok(())
}

/// Whether dockerd seems to have joined or left a swarm since the last [`update`].
///
/// It sends no event for that, and runs several programs to answer `/info`, so we poll its state file.
pub(super) async fn has_swarm_mode_changed(engine: &Engine) -> bool {
    let Some(dir) = &engine.root_dir else {
        return false;
    };
    let file = dir.join("swarm/docker-state.json");
    let exists = swarm_io::blocking(move || file.try_exists()).await;
    exists.is_ok_and(|exists| exists != engine.status.is_in_swarm_mode)
}

/// The engine's labels as of the last time that the node started a container. Blocks.
///
/// The node reports these if the engine is down at startup. Otherwise the managers would shut down
/// running tasks whose constraints depend on a label.
pub(super) fn saved_labels(data_dir: &Path) -> BTreeMap<String, String> {
    let saved = files::sync::load(&data_dir.join(LABELS_FILE));
    saved.ok().flatten().unwrap_or_default()
}

pub(super) async fn save_labels(data_dir: &Path, labels: &BTreeMap<String, String>) {
    let dir = data_dir.to_owned();
    if swarm_io::blocking(move || saved_labels(&dir)).await != *labels
        && let Err(error) = files::save(&data_dir.join(LABELS_FILE), labels).await
    {
        tracing::warn!(%error, "cannot save the labels of the container engine");
    }
}

fn apply(info: SystemInfo, status: &mut EngineStatus) {
    status.incompatibility = info.incompatibility().map(str::to_owned);
    status.has_authorization_plugins = !info.plugins.authorization.is_empty();
    status.generic_resources = info.generic_resources;
    status.address_pools = info.default_address_pools;
    status.labels = info
        .labels
        .iter()
        .filter_map(|label| label.split_once('='))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();

    status.is_in_swarm_mode = info.swarm.is_member();
}

const LABELS_FILE: &str = "engine-labels.json";
const TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn engines_that_cannot_see_our_files_or_namespaces_are_incompatible() {
        for (info, word) in [
            (
                json!({"DockerRootDir": "/var/snap/docker/common/var-lib-docker"}),
                "snap",
            ),
            (
                json!({"DockerRootDir": "/mnt/docker", "OperatingSystem": "Ubuntu Core 22"}),
                "snap",
            ),
            (json!({"OperatingSystem": "Docker Desktop"}), "Desktop"),
            (json!({"SecurityOptions": ["name=rootless"]}), "rootless"),
            (json!({"DefaultRuntime": "runsc"}), "default-runtime"),
        ] {
            let mut status = EngineStatus::default();
            apply(from_value(info).unwrap(), &mut status);
            assert!(status.incompatibility.unwrap().contains(word), "{word}");
        }
    }

    #[test]
    fn labels_are_split_once_and_userns_remap_is_named() {
        let info = json!({"Labels": ["a=b=c"], "SecurityOptions": ["name=seccomp", "name=userns"]});
        let mut status = EngineStatus::default();
        apply(from_value(info).unwrap(), &mut status);

        assert_eq!(status.labels, [("a".to_owned(), "b=c".to_owned())].into());
        assert!(status.incompatibility.unwrap().contains("userns-remap"));
    }
}
