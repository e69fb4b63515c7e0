//! Hides the mounts that the daemon adds to containers: the files in `/etc`, secrets and configs.
//! Docker neither lists these nor passes them on with `--volumes-from`.

use swarm_api::{ContainerConfig, ContainerDetails, HostConfig, MountPoint};
use swarm_node::runtime::requested_mount_source;
use swarm_state::spec::{Labels, Mount};

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::engine::kind::is_task;
use crate::engine::mount_lists::MountLists;
use crate::engine::{Engine, api_socket, attached};

/// Strips our own mounts from a task's container, leaving those that its service requested.
pub(super) fn restore_task_mounts(labels: &Labels, mounts: &mut MountLists<'_>) {
    let [node, task] = [
        "com.docker.swarm.overlay.node",
        "com.docker.swarm.overlay.task",
    ]
    .map(|key| labels.get(key).map_or("", String::as_str));
    mounts.rewrite_sources(|source| requested_mount_source(node, task, source).map(str::to_owned));

    // Our runtime requests tmpfs mounts through `HostConfig.Tmpfs`, which Docker doesn't reflect in `Mounts`.
    for (target, options) in &mounts.host.tmpfs {
        mounts.points.push(MountPoint {
            kind: "tmpfs".to_owned(),
            destination: target.clone(),
            is_writable: options.split(',').all(|option| option != "ro"),
            ..MountPoint::default()
        });
    }
}

/// Expands `VolumesFrom` entries into explicit mounts when the source container has hidden ones, so that the
/// new container doesn't inherit those, or when it has a socket that we need to substitute.
pub(super) async fn expand_volumes_from(
    app: &AppState,
    engine: &Engine,
    body: &mut ContainerConfig,
) -> Result<(), ApiError> {
    let entries = std::mem::take(&mut body.host_config.volumes_from);

    // Iterate in reverse: the last entry for a destination must win, and `copy_mounts` keeps the first it sees.
    let mut kept = Vec::new();
    for entry in entries.into_iter().rev() {
        let (name, mode) = entry.split_once(':').unwrap_or((&entry, ""));
        let mut source = engine.inspect(name).await?.unwrap_or_default();
        let record = app.containers.of(&source.id);

        if is_task(&source) {
            let labels = source.config.labels.clone();
            restore_task_mounts(&labels, &mut MountLists::of(&mut source));
        } else if let Some(record) = record.filter(|record| record.has_pause()) {
            attached::restore_request(app, &record, &mut source);
        } else if !api_socket::is_bypassed_by(app, engine, &source).await {
            kept.insert(0, entry);
            continue;
        }
        api_socket::restore(app, &mut MountLists::of(&mut source));
        copy_mounts(&source, mode.split(',').any(|option| option == "ro"), body);
    }

    body.host_config.volumes_from = kept;
    Ok(())
}

fn copy_mounts(source: &ContainerDetails, force_read_only: bool, body: &mut ContainerConfig) {
    for mount in &source.mounts {
        let target = mount.destination.as_str();
        if has_mount(body, target) {
            continue;
        }

        // A volume's subpath appears only in `HostConfig.Mounts`.
        let with_subpath = source.host_config.mounts.iter().find(|request| {
            request.target == target
                && request
                    .volume_options
                    .as_ref()
                    .is_some_and(|volume| !volume.subpath.is_empty())
        });
        let read_only = force_read_only || !mount.is_writable;

        let HostConfig { binds, mounts, .. } = &mut body.host_config;
        match (mount.kind.as_str(), with_subpath) {
            ("volume", Some(request)) => {
                let mut translated = request.clone();
                translated.read_only = read_only;
                mounts.push(translated);
            }
            // Use `Binds`, because Podman ignores volume options in `Mounts`.
            ("volume", None) => {
                let access = if read_only { "ro" } else { "rw" };
                binds.push(format!("{}:{target}:{access},nocopy", mount.name));
            }
            ("bind", _) => {
                let mut bind = Mount::bind(&mount.source, target, read_only);
                bind.bind_options.get_or_insert_default().propagation = mount.propagation.clone();
                mounts.push(bind);
            }
            _ => {}
        }
    }
}

fn has_mount(body: &ContainerConfig, target: &str) -> bool {
    attached::has_mount(body, target) || body.host_config.tmpfs.contains_key(target)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn copied_mounts_keep_their_access_and_yield_to_those_of_the_request() {
        let source = json!({"Mounts": [
            {"Type": "volume", "Name": "data", "Destination": "/data", "RW": true},
            {"Type": "volume", "Name": "keys", "Destination": "/keys", "RW": false},
            {"Type": "bind", "Source": "/srv", "Destination": "/own", "RW": true},
            {"Type": "tmpfs", "Destination": "/cache", "RW": true},
        ]});
        let mut body = from_value(json!({"HostConfig": {"Binds": ["/backup:/own"]}})).unwrap();
        copy_mounts(&from_value(source).unwrap(), false, &mut body);

        let binds = [
            "/backup:/own",
            "data:/data:rw,nocopy",
            "keys:/keys:ro,nocopy",
        ];
        assert_eq!(json!(body), json!({"HostConfig": {"Binds": binds}}));
    }
}
