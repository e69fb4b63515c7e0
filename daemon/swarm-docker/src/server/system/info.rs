//! `GET /info`: this node, its container engine and its swarm.

use std::sync::LazyLock;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use swarm_api::{EngineView, SystemInfo, sha256_hex};
use swarm_state::spec::Extra;
use tokio::time::{sleep, timeout};

use super::swarm_info::{swarm_info, warnings};
use super::{kernel_release, server_version};
use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::clock;
use crate::engine::Engine;
use crate::engine::kind::is_hidden;

/// `docker info`.
pub(crate) async fn info(State(app): State<AppState>) -> Json<SystemInfo> {
    let (swarm, (mut info, engine_warnings)) = tokio::join!(swarm_info(&app), runtime_fields(&app));
    add_host_fields(&mut info, &app);
    count_processes(&mut info, &app);

    // `DriverStatus` is the only list of free text that the Docker CLI prints.
    if let Some(fast_path) = app.node.fast_path() {
        info.driver_status
            .push(vec!["Fast path".to_owned(), fast_path.to_string()]);
    }

    info.swarm = swarm;
    info.warnings = [warnings(&app), engine_warnings].concat();
    Json(info)
}

/// The fields about containers and images, and the warnings of the container engine.
async fn runtime_fields(app: &AppState) -> (SystemInfo, Vec<String>) {
    let mut info = fields_without_engine();
    info.docker_root_dir = app.node.data_dir().to_string_lossy().into_owned();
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
    let place = format!("{description} at {}", engine.socket.display());
    info.driver_status.push(vec![
        "Container engine".to_owned(),
        place.trim_start().to_owned(),
    ]);
    info.container_engine = Some(EngineView {
        name: engine.name,
        version: engine.version,
        api_version: engine.api_version,
        socket: engine.socket.to_string_lossy().into_owned(),
        error: engine.failure.unwrap_or_default(),
        ..EngineView::default()
    });
    (info, warnings)
}

/// The node polls for the engine's own swarm mode, so its finding can lag behind the engine's response.
async fn until_swarm_mode_is_known(app: &AppState, theirs: &SystemInfo) {
    let is_active = theirs.swarm.is_member();

    let node = app.node.raw();
    while node
        .engine()
        .is_some_and(|engine| engine.is_in_swarm_mode != is_active)
    {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Fetches the engine's own `/info`, with a timeout.
async fn engine_info(app: &AppState) -> Result<SystemInfo, String> {
    let engine = app.engine().ok_or("there is no container engine")?;
    engine.check().await.map_err(|error| error.message)?;
    match timeout(ENGINE_TIMEOUT, ask_engine(app, &engine)).await {
        Ok(answer) => answer.map_err(|error| error.message),
        Err(_) => Err(format!(
            "the container engine has not answered within {ENGINE_TIMEOUT:?}, so its containers and images are not counted"
        )),
    }
}

async fn ask_engine(app: &AppState, engine: &Engine) -> Result<SystemInfo, ApiError> {
    let (info, containers) = tokio::try_join!(engine.get("/info"), engine.containers())?;

    // Recount, because the engine's totals include the containers that we hide.
    let mut info = SystemInfo {
        containers: 0,
        containers_running: 0,
        containers_paused: 0,
        containers_stopped: 0,
        ..info
    };
    for container in &containers {
        if !is_hidden(app, container) {
            count_container(&mut info, &container.state);
        }
    }
    Ok(info)
}

/// Adds process tasks to the container counts, because `docker ps` lists them.
fn count_processes(info: &mut SystemInfo, app: &AppState) {
    let processes = app.node.raw().own_tasks(|_, _| true);
    for process in processes.iter().filter(|task| task.is_process) {
        let has_ended = process.task.has_ended();
        count_container(info, if has_ended { "exited" } else { "running" });
    }
}

fn count_container(info: &mut SystemInfo, state: &str) {
    info.containers += 1;
    match state {
        "running" | "restarting" => info.containers_running += 1,
        "paused" => info.containers_paused += 1,
        _ => info.containers_stopped += 1,
    }
}

/// Overwrites our defaults with the engine's values, and returns its warnings.
fn copy_engine_fields(info: &mut SystemInfo, mut theirs: SystemInfo) -> Vec<String> {
    let mut warnings = unapplied_settings(&theirs);
    warnings.append(&mut theirs.warnings);

    let mut passed_on = std::mem::take(&mut info.rest.unknown);
    for (name, value) in theirs.rest.unknown {
        if !value.is_null() && (passed_on.contains_key(&name) || OPTIONAL.contains(&&*name)) {
            passed_on.insert(name, value);
        }
    }
    *info = SystemInfo {
        generic_resources: Vec::new(),
        rest: passed_on.into(),
        ..theirs
    };

    // We provide the overlay driver, whichever engine is in use.
    let drivers = &mut info.plugins.network;
    if !drivers.iter().any(|driver| driver == "overlay") {
        drivers.push("overlay".to_owned());
    }

    // Docker warns if the `bridge-nf-call-*` sysctls are off, but our networks do not need them.
    warnings.retain(|warning: &String| !warning.contains("bridge-nf-call"));
    warnings
}

/// Warnings about the settings that Docker's swarm mode applies and we cannot.
fn unapplied_settings(engine: &SystemInfo) -> Vec<String> {
    let mut warnings = Vec::new();
    if !engine.plugins.authorization.is_empty() {
        warnings.push(
            "WARNING: the engine's authorization-plugins do not see the requests for services, \
             nodes, secrets and other objects of the swarm"
                .to_owned(),
        );
    }
    warnings
}

/// The defaults for a node without an engine, where tasks are plain processes with no resource limits.
fn fields_without_engine() -> SystemInfo {
    let mut unread = fields(json!({
        "Images": 0,
        "Driver": "none",
        "LoggingDriver": "local",
        "CgroupDriver": "none",
        "IndexServerAddress": "https://index.docker.io/v1/",
        "RegistryConfig": {"InsecureRegistryCIDRs": [], "IndexConfigs": {}, "Mirrors": []},
        "HttpProxy": "",
        "HttpsProxy": "",
        "NoProxy": "",
        "Runtimes": {"process": {"path": "process"}},
        "InitBinary": "",
        "ContainerdCommit": {"ID": ""},
        "RuncCommit": {"ID": ""},
        "InitCommit": {"ID": ""},
        "CDISpecDirs": [],
    }));
    unread.extend(LIMITS.map(|name| (name.to_owned(), Value::Bool(false))));

    let mut info = SystemInfo {
        default_runtime: "process".to_owned(),
        has_live_restore: true,
        rest: unread.into(),
        ..SystemInfo::default()
    };
    info.plugins.network.push("overlay".to_owned());
    info.plugins.log.push("local".to_owned());
    info
}

/// Sets the fields that do not depend on the engine.
fn add_host_fields(info: &mut SystemInfo, app: &AppState) {
    let config = app.node.raw().config();
    let description = app.node.raw().description();
    let (operating_system, os_version) = operating_system();

    info.name.clone_from(&config.hostname);
    info.server_version = server_version(app);
    info.kernel_version = kernel_release();
    info.operating_system = operating_system;
    info.cpus = description.resources.nano_cpus / 1_000_000_000;
    info.swarm_data_dir = config.data_dir.to_string_lossy().into_owned();

    info.rest.unknown.extend(fields(json!({
        "ID": host_id(&app.local_id("daemon")),
        "SystemTime": clock::now(),
        "OSVersion": os_version,
        "OSType": "linux",
        "Architecture": description.platform.architecture,
        "MemTotal": description.resources.memory_bytes,
        "Debug": false,
        "ExperimentalBuild": false,
        "Isolation": "",
        "NEventsListener": app.event_log.subscriber_count(),
        "IPv4Forwarding": has_ipv4_forwarding(app),
        // Old clients warn if these are false. Our networks work with both values.
        "BridgeNfIptables": true,
        "BridgeNfIp6tables": true,
    })));
}

/// The node enables forwarding when it joins a swarm, so report it as missing only after that.
fn has_ipv4_forwarding(app: &AppState) -> bool {
    let setting = std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap_or_default();
    app.node.status().state != swarm_node::State::Active || setting.trim() != "0"
}

/// Fields that only Docker's clients read, so that [`SystemInfo`] does not declare them.
fn fields(object: Value) -> Extra {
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
const OPTIONAL: [&str; 5] = [
    "CgroupVersion",
    "Containerd",
    "DiscoveredDevices",
    "FirewallBackend",
    "NRI",
];

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn settings_that_do_not_apply_to_the_swarm_are_reported() {
        let unset = json!({"GenericResources": null, "Plugins": {"Authorization": []}});
        assert!(unapplied_settings(&from_value(unset).unwrap()).is_empty());

        let set = json!({"GenericResources": [], "Plugins": {"Authorization": ["opa"]}});
        assert_eq!(unapplied_settings(&from_value(set).unwrap()).len(), 1);
    }

    #[test]
    fn only_the_fields_about_containers_come_from_the_engine() {
        let mut info = from_value(json!({"Images": 0})).unwrap();
        let theirs = json!({
            "Images": 3, "DriverStatus": null, "Plugins": {"Network": ["bridge"]},
            "CgroupVersion": "2", "NGoroutines": 7, "ID": "theirs",
            "Warnings": ["WARNING: No swap limit support", "WARNING: bridge-nf-call-iptables is disabled"]});

        let warnings = copy_engine_fields(&mut info, from_value(theirs).unwrap());
        assert_eq!(warnings, ["WARNING: No swap limit support"]);
        let expected = json!({
            "Images": 3, "DriverStatus": [], "Plugins": {"Network": ["bridge", "overlay"]},
            "CgroupVersion": "2",
        });
        assert_eq!(info, from_value(expected).unwrap());
        assert_eq!(json!(info)["DriverStatus"], json!([]));
    }
}
