//! Hides the mounts that the daemon adds to containers: the files in `/etc`, secrets and configs.
//! Docker neither lists these nor passes them on with `--volumes-from`.

use serde_json::{Value, json};
use swarm_node::runtime::requested_mount_source;

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::json::Fields as _;
use crate::engine::kind::{is_task, labels_of};
use crate::engine::{Engine, api_socket, attached};

/// Strips our own mounts from a task's container, leaving those that its service requested.
pub(super) fn restore_task_mounts(container: &mut Value) {
    let labels = labels_of(container).clone();
    let node = labels.text("/com.docker.swarm.overlay.node");
    let task = labels.text("/com.docker.swarm.overlay.task");

    for place in ["/Mounts", "/HostConfig/Mounts"] {
        let Some(Value::Array(mounts)) = container.pointer_mut(place) else {
            continue;
        };
        mounts.retain_mut(|mount| {
            let Some(source) = mount.get_mut("Source") else {
                return true;
            };
            let requested = requested_mount_source(node, task, source.text(""));
            *source = requested.map(str::to_owned).into();
            !source.is_null()
        });
    }

    if let Some(Value::Array(binds)) = container.pointer_mut("/HostConfig/Binds") {
        binds.retain_mut(|bind| {
            let (source, rest) = bind.text("").split_once(':').unwrap_or_default();
            let requested = requested_mount_source(node, task, source);
            *bind = requested.map(|source| format!("{source}:{rest}")).into();
            !bind.is_null()
        });
    }

    // Our runtime requests tmpfs mounts through `HostConfig.Tmpfs`, which Docker doesn't reflect in `Mounts`.
    let mut mounts = container.items("/Mounts").to_vec();
    for (target, options) in container.entries("/HostConfig/Tmpfs") {
        let is_writable = options.text("").split(',').all(|option| option != "ro");
        mounts.push(json!({
            "Type": "tmpfs", "Source": "", "Destination": target, "Mode": "", "RW": is_writable,
            "Propagation": "",
        }));
    }
    container.set(&["Mounts"], mounts);
}

/// Gives the fields for mounts their documented spelling, because the engine accepts them in any case.
pub(super) fn restore_case(body: &mut Value) {
    respell(body, &["HostConfig"]);
    let Some(config) = body.get_mut("HostConfig") else {
        return;
    };

    respell(config, &["Binds", "Mounts", "Tmpfs", "VolumesFrom"]);
    if let Some(Value::Array(mounts)) = config.get_mut("Mounts") {
        mounts.iter_mut().for_each(crate::api::json::restore_case);
    }
}

fn respell(object: &mut Value, names: &[&str]) {
    let Value::Object(fields) = object else {
        return;
    };
    for (key, value) in std::mem::take(fields) {
        let name = names.iter().find(|name| name.eq_ignore_ascii_case(&key));
        fields.insert(name.map_or(key, |name| (*name).to_owned()), value);
    }
}

/// Expands `VolumesFrom` entries into explicit mounts when the source container has hidden ones, so that the
/// new container doesn't inherit those, or when it has a socket that we need to substitute.
pub(super) async fn expand_volumes_from(
    app: &AppState,
    engine: &Engine,
    body: &mut Value,
) -> Result<(), ApiError> {
    let entries: Vec<String> = body.texts(VOLUMES_FROM).map(str::to_owned).collect();
    if entries.is_empty() {
        return Ok(());
    }

    // Iterate in reverse: the last entry for a destination must win, and `copy_mounts` keeps the first it sees.
    let mut kept = Vec::new();
    for entry in entries.into_iter().rev() {
        let (name, mode) = entry.split_once(':').unwrap_or((&entry, ""));
        let mut source = engine.inspect(name).await?.unwrap_or_default();
        let record = app.containers.of(source.text("/Id"));

        if is_task(&source) {
            restore_task_mounts(&mut source);
        } else if let Some(record) = record.filter(|record| record.has_pause()) {
            attached::restore_request(app, &record, &mut source);
        } else if !api_socket::is_bypassed_by(app, engine, &source).await {
            kept.insert(0, entry);
            continue;
        }
        api_socket::restore(app, &mut source);
        copy_mounts(&source, mode.split(',').any(|option| option == "ro"), body);
    }

    body.set(&["HostConfig", "VolumesFrom"], kept);
    Ok(())
}

fn copy_mounts(source: &Value, force_read_only: bool, body: &mut Value) {
    let mut binds = body.items("/HostConfig/Binds").to_vec();
    let mut mounts = body.items("/HostConfig/Mounts").to_vec();

    for mount in source.items("/Mounts") {
        let target = mount.text("/Destination");
        if has_mount(body, target) {
            continue;
        }

        // A volume's subpath appears only in `HostConfig.Mounts`.
        let with_subpath = source.items("/HostConfig/Mounts").iter().find(|request| {
            request.text("/Target") == target && request.is_set("/VolumeOptions/Subpath")
        });
        let read_only = force_read_only || mount.at("/RW") != true;

        match (mount.text("/Type"), with_subpath) {
            ("volume", Some(request)) => {
                let mut request = request.clone();
                request.set(&["ReadOnly"], read_only);
                mounts.push(request);
            }
            // Use `Binds`, because Podman ignores volume options in `Mounts`.
            ("volume", None) => {
                let access = if read_only { "ro" } else { "rw" };
                binds.push(format!("{}:{target}:{access},nocopy", mount.text("/Name")).into());
            }
            ("bind", _) => mounts.push(json!({
                "Type": "bind",
                "Source": mount.at("/Source"),
                "Target": target,
                "ReadOnly": read_only,
                "BindOptions": {"Propagation": mount.text("/Propagation")},
            })),
            _ => {}
        }
    }

    body.set(&["HostConfig", "Binds"], binds);
    body.set(&["HostConfig", "Mounts"], mounts);
}

fn has_mount(body: &Value, target: &str) -> bool {
    attached::has_mount(body, target) || body.at("/HostConfig/Tmpfs").get(target).is_some()
}

const VOLUMES_FROM: &str = "/HostConfig/VolumesFrom";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_mounts_keep_their_access_and_yield_to_those_of_the_request() {
        let source = json!({"Mounts": [
            {"Type": "volume", "Name": "data", "Destination": "/data", "RW": true},
            {"Type": "volume", "Name": "keys", "Destination": "/keys", "RW": false},
            {"Type": "bind", "Source": "/srv", "Destination": "/own", "RW": true},
            {"Type": "tmpfs", "Destination": "/cache", "RW": true},
        ]});
        let mut body = json!({"HostConfig": {"Binds": ["/backup:/own"]}});
        copy_mounts(&source, false, &mut body);

        let binds = [
            "/backup:/own",
            "data:/data:rw,nocopy",
            "keys:/keys:ro,nocopy",
        ];
        assert_eq!(body, json!({"HostConfig": {"Binds": binds, "Mounts": []}}));
    }
}
