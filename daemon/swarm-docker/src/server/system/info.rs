//! `GET /info`: this node, its container engine and its swarm.

use std::sync::LazyLock;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use serde_json::{Map, Value, json};
use tokio::time::{sleep, timeout};

use super::swarm_info::{swarm_info, warnings};
use super::{kernel_release, server_version};
use crate::api::app::{AppState, sha256_hex};
use crate::api::error::ApiError;
use crate::api::json::Fields as _;
use crate::clock;
use crate::engine::Engine;
use crate::engine::kind::is_hidden;

/// `docker info`.
pub(crate) async fn info(State(app): State<AppState>) -> Json<Map<String, Value>> {
    let (swarm, (mut info, engine_warnings)) = tokio::join!(swarm_info(&app), runtime_fields(&app));
    info.extend(host_fields(&app));
    count_processes(&mut info, &app);

    // `DriverStatus` is the only list of free text that the Docker CLI prints.
    if let Some(fast_path) = app.node.fast_path()
        && let Some(Value::Array(status)) = info.get_mut("DriverStatus")
    {
        status.push(json!(["Fast path", fast_path.to_string()]));
    }

    let warnings = [warnings(&app), engine_warnings].concat();
    info.extend(fields(json!({"Swarm": swarm, "Warnings": warnings})));
    Json(info)
}

/// The fields about containers and images, and the warnings of the container engine.
async fn runtime_fields(app: &AppState) -> (Map<String, Value>, Vec<String>) {
    let mut info = fields_without_engine();
    let data_dir = app.node.data_dir().to_string_lossy();
    info.insert("DockerRootDir".to_owned(), data_dir.into());
    let Some(engine) = app.node.raw().engine() else {
        return (info, Vec::new());
    };

    let warnings = match engine_info(app).await {
        Ok(theirs) => {
            let _ = timeout(ENGINE_TIMEOUT, until_swarm_mode_is_known(app, &theirs)).await;
            copy_engine_fields(&mut info, theirs)
        }
        Err(_) if engine.failure.is_some() => Vec::new(), // the node has a finding
        Err(reason) => vec![format!("WARNING: {reason}")],
    };

    // The Docker CLI doesn't print our `ContainerEngine` extension, so mention the engine in `DriverStatus`
    // as well.
    let description = format!("{} {}", engine.name, engine.version);
    if let Some(Value::Array(status)) = info.get_mut("DriverStatus") {
        let place = format!("{description} at {}", engine.socket.display());
        status.push(json!(["Container engine", place.trim_start()]));
    }
    info.extend(fields(json!({"ContainerEngine": {
        "Name": engine.name,
        "Version": engine.version,
        "ApiVersion": engine.api_version,
        "Socket": engine.socket.to_string_lossy(),
        "Error": engine.failure.unwrap_or_default(),
    }})));
    (info, warnings)
}

/// The node polls for the engine's own swarm mode, so its finding can lag behind the engine's response.
async fn until_swarm_mode_is_known(app: &AppState, theirs: &Map<String, Value>) {
    let state = theirs
        .get("Swarm")
        .map(|swarm| swarm.text("/LocalNodeState"));
    let is_active = !matches!(state, None | Some("" | "inactive"));

    let node = app.node.raw();
    while node
        .engine()
        .is_some_and(|engine| engine.is_in_swarm_mode != is_active)
    {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Fetches the engine's own `/info`, with a timeout.
async fn engine_info(app: &AppState) -> Result<Map<String, Value>, String> {
    let engine = app
        .working_engine()
        .ok_or("the container engine does not work")?;
    match timeout(ENGINE_TIMEOUT, ask_engine(app, &engine)).await {
        Ok(answer) => answer.map_err(|error| error.message),
        Err(_) => Err(format!(
            "the container engine has not answered within {ENGINE_TIMEOUT:?}, so its containers and images are not counted"
        )),
    }
}

async fn ask_engine(app: &AppState, engine: &Engine) -> Result<Map<String, Value>, ApiError> {
    let (info, containers) =
        tokio::try_join!(engine.get("/info"), engine.get("/containers/json?all=1"))?;

    // Recount, because the engine's totals include the containers that we hide.
    let mut info = fields(info);
    info.retain(|name, _| !name.starts_with("Containers"));
    for container in containers.items("") {
        if !is_hidden(app, container) {
            count_container(&mut info, container.text("/State"));
        }
    }
    Ok(info)
}

/// Adds process tasks to the container counts, because `docker ps` lists them.
fn count_processes(info: &mut Map<String, Value>, app: &AppState) {
    for process in app
        .node
        .raw()
        .own_tasks()
        .iter()
        .filter(|task| task.is_process)
    {
        let has_ended = process.task.has_ended();
        count_container(info, if has_ended { "exited" } else { "running" });
    }
}

fn count_container(info: &mut Map<String, Value>, state: &str) {
    let of_state = match state {
        "running" | "restarting" => "ContainersRunning",
        "paused" => "ContainersPaused",
        _ => "ContainersStopped",
    };
    for name in ["Containers", of_state] {
        let count = info.get(name).and_then(Value::as_u64).unwrap_or(0);
        info.insert(name.to_owned(), (count + 1).into());
    }
}

/// Overwrites our defaults with the engine's values, and returns its warnings.
fn copy_engine_fields(info: &mut Map<String, Value>, theirs: Map<String, Value>) -> Vec<String> {
    let mut warnings = unapplied_settings(&theirs);
    for (name, value) in theirs {
        if name == "Warnings" {
            warnings.extend(value.texts("").map(str::to_owned));
        } else if !value.is_null() && (info.contains_key(&name) || OPTIONAL.contains(&&*name)) {
            info.insert(name, value);
        }
    }

    // We provide the overlay driver, whichever engine is in use.
    let drivers = info
        .get_mut("Plugins")
        .and_then(|plugins| plugins.get_mut("Network"));
    if let Some(Value::Array(drivers)) = drivers
        && !drivers.contains(&json!("overlay"))
    {
        drivers.push(json!("overlay"));
    }

    // Docker warns if the `bridge-nf-call-*` sysctls are off, but our networks do not need them.
    warnings.retain(|warning: &String| !warning.contains("bridge-nf-call"));
    warnings
}

/// Warnings about the settings that Docker's swarm mode applies and we cannot.
fn unapplied_settings(engine: &Map<String, Value>) -> Vec<String> {
    let is_set = |name, place| {
        engine
            .get(name)
            .is_some_and(|section| section.is_set(place))
    };

    let mut warnings = Vec::new();
    if is_set("Plugins", "/Authorization") {
        warnings.push(
            "WARNING: the engine's authorization-plugins do not see the requests for services, \
             nodes, secrets and other objects of the swarm"
                .to_owned(),
        );
    }
    warnings
}

/// The defaults for a node without an engine, where tasks are plain processes with no resource limits.
fn fields_without_engine() -> Map<String, Value> {
    let mut info = fields(json!({
        "Containers": 0,
        "ContainersRunning": 0,
        "ContainersPaused": 0,
        "ContainersStopped": 0,
        "Images": 0,
        "Driver": "none",
        "DriverStatus": [],
        "Plugins": {"Volume": [], "Network": ["overlay"], "Authorization": null, "Log": ["local"]},
        "LoggingDriver": "local",
        "CgroupDriver": "none",
        "IndexServerAddress": "https://index.docker.io/v1/",
        "RegistryConfig": {"InsecureRegistryCIDRs": [], "IndexConfigs": {}, "Mirrors": []},
        "HttpProxy": "",
        "HttpsProxy": "",
        "NoProxy": "",
        "Runtimes": {"process": {"path": "process"}},
        "DefaultRuntime": "process",
        "LiveRestoreEnabled": true,
        "InitBinary": "",
        "ContainerdCommit": {"ID": ""},
        "RuncCommit": {"ID": ""},
        "InitCommit": {"ID": ""},
        "SecurityOptions": [],
        "CDISpecDirs": [],
        "Labels": [],
    }));

    info.extend(LIMITS.map(|name| (name.to_owned(), Value::Bool(false))));
    info
}

/// The fields that do not depend on the engine.
fn host_fields(app: &AppState) -> Map<String, Value> {
    let config = app.node.raw().config();
    let description = app.node.raw().description();
    let (operating_system, os_version) = operating_system();

    fields(json!({
        "ID": host_id(&app.local_id("daemon")),
        "Name": config.hostname,
        "ServerVersion": server_version(app),
        "SystemTime": clock::now(),
        "KernelVersion": kernel_release(),
        "OperatingSystem": operating_system,
        "OSVersion": os_version,
        "OSType": "linux",
        "Architecture": description.platform.architecture,
        "NCPU": description.resources.nano_cpus / 1_000_000_000,
        "MemTotal": description.resources.memory_bytes,
        "GenericResources": null,
        "SwarmDataDir": config.data_dir.to_string_lossy(), // an extension
        "Debug": false,
        "ExperimentalBuild": false,
        "Isolation": "",
        "NEventsListener": app.event_log.subscriber_count(),
        "IPv4Forwarding": has_ipv4_forwarding(app),
        // Old clients warn if these are false. Our networks work with both values.
        "BridgeNfIptables": true,
        "BridgeNfIp6tables": true,
    }))
}

/// The node enables forwarding when it joins a swarm, so report it as missing only after that.
fn has_ipv4_forwarding(app: &AppState) -> bool {
    let setting = std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap_or_default();
    app.node.status().state != swarm_node::State::Active || setting.trim() != "0"
}

fn fields(object: Value) -> Map<String, Value> {
    serde_json::from_value(object).unwrap_or_default()
}

/// The contents of `/etc/os-release`. The server forces this on a blocking thread at startup.
pub(in crate::server) static OS_RELEASE: LazyLock<String> =
    LazyLock::new(|| std::fs::read_to_string("/etc/os-release").unwrap_or_default());

/// Name and version of the distribution.
fn operating_system() -> (String, String) {
    let name = os_release_field(&OS_RELEASE, "PRETTY_NAME").unwrap_or("Linux");
    let version = os_release_field(&OS_RELEASE, "VERSION_ID").unwrap_or_default();
    (name.to_owned(), version.to_owned())
}

fn os_release_field<'a>(os_release: &'a str, key: &str) -> Option<&'a str> {
    os_release
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
        .map(|value| value.trim_matches('"'))
}

/// Returns an ID in the format of `docker info`: twelve groups of four characters.
fn host_id(seed: &str) -> String {
    let digits = sha256_hex(&[seed.as_bytes()]).to_ascii_uppercase();
    let groups = digits.as_bytes().chunks(4).take(12);
    groups
        .map(String::from_utf8_lossy)
        .collect::<Vec<_>>()
        .join(":")
}

/// Clients ask for `/info` before many commands, so an engine that hangs must not delay it for long.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);

/// The flags that report which resource limits are supported.
const LIMITS: [&str; 10] = [
    "MemoryLimit",
    "SwapLimit",
    "KernelMemory",
    "KernelMemoryTCP",
    "CpuCfsPeriod",
    "CpuCfsQuota",
    "CPUShares",
    "CPUSet",
    "PidsLimit",
    "OomKillDisable",
];

/// Fields that are present only if the engine has them.
const OPTIONAL: [&str; 6] = [
    "CgroupVersion",
    "Containerd",
    "DefaultAddressPools",
    "DiscoveredDevices",
    "FirewallBackend",
    "NRI",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_do_not_apply_to_the_swarm_are_reported() {
        let unset = json!({"GenericResources": null, "Plugins": {"Authorization": []}});
        assert!(unapplied_settings(&fields(unset)).is_empty());

        let set = json!({"GenericResources": [{}], "Plugins": {"Authorization": ["opa"]}});
        assert_eq!(unapplied_settings(&fields(set)).len(), 1);
    }

    #[test]
    fn only_the_fields_about_containers_come_from_the_engine() {
        let mut info = fields(json!({"Images": 0, "DriverStatus": [], "Plugins": {}}));
        let theirs = fields(json!({
            "Images": 3, "DriverStatus": null, "Plugins": {"Network": ["bridge"]},
            "CgroupVersion": "2", "Swarm": {}, "ServerVersion": "20.10.24",
            "Warnings": ["WARNING: No swap limit support", "WARNING: bridge-nf-call-iptables is disabled"],
        }));

        let warnings = copy_engine_fields(&mut info, theirs);
        assert_eq!(warnings, ["WARNING: No swap limit support"]);
        let expected = json!({
            "Images": 3, "DriverStatus": [], "Plugins": {"Network": ["bridge", "overlay"]},
            "CgroupVersion": "2",
        });
        assert_eq!(info, fields(expected));
    }
}
