//! Handlers of `/_ping`, `/version`, `/info` and `/counters`.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use swarm_node::security::tls_info;
use swarm_node::{LocalState, LocalStatus};
use swarm_state::object::Cluster;
use swarm_state::spec::NodeState;
use swarm_state::{State as SwarmState, Timestamp};

use crate::app::{AppState, sha256_hex};
use crate::clock;
use crate::version::{MAX_API_VERSION, MIN_API_VERSION};
use crate::view::ClusterView;

/// `GET /_ping`. Clients read the API version and the state of the swarm from the headers.
pub(crate) async fn ping(State(app): State<AppState>) -> Response {
    (ping_headers(&app.node.local_status()), "OK").into_response()
}

/// `HEAD /_ping`.
pub(crate) async fn ping_head(State(app): State<AppState>) -> Response {
    let headers = ping_headers(&app.node.local_status());
    (headers, [(header::CONTENT_LENGTH, "0")]).into_response()
}

fn ping_headers(local: &LocalStatus) -> [(&'static str, &'static str); 4] {
    let swarm = match (local.state, local.is_manager) {
        (LocalState::Active, true) => "active/manager",
        (LocalState::Active, false) => "active/worker",
        (state, _) => state_name(state),
    };
    [
        ("Swarm", swarm),
        ("Cache-Control", "no-cache, no-store, must-revalidate"),
        ("Pragma", "no-cache"),
        ("Content-Type", "text/plain; charset=utf-8"),
    ]
}

/// `docker version`.
pub(crate) async fn version(State(app): State<AppState>) -> Json<VersionView> {
    let version = app.node.config().version.clone();
    let details = [
        ("ApiVersion", MAX_API_VERSION.to_owned()),
        ("Arch", arch().to_owned()),
        ("Experimental", "false".to_owned()),
        ("KernelVersion", kernel_release()),
        ("MinAPIVersion", MIN_API_VERSION.to_owned()),
        ("Os", "linux".to_owned()),
    ]
    .map(|(name, value)| (name.to_owned(), value));

    Json(VersionView {
        platform: PlatformView { name: PLATFORM },
        components: vec![ComponentView {
            name: "Engine",
            version: version.clone(),
            details: details.into(),
        }],
        version,
        api_version: MAX_API_VERSION,
        min_api_version: MIN_API_VERSION,
        git_commit: "",
        go_version: "none (Rust)",
        os: "linux",
        arch: arch(),
        kernel_version: kernel_release(),
        build_time: "",
    })
}

/// `GET /counters`: counters of received and refused messages since the node joined. An extension.
pub(crate) async fn counters(State(app): State<AppState>) -> Json<BTreeMap<String, u64>> {
    Json(app.node.counters())
}

/// `docker info`.
pub(crate) async fn info(State(app): State<AppState>) -> Json<InfoView> {
    let config = app.node.config();
    let description = app.node.description();
    let (operating_system, os_version) = operating_system();

    Json(InfoView {
        id: host_id(&app.local_id("daemon")),
        containers: 0,
        containers_running: 0,
        containers_paused: 0,
        containers_stopped: 0,
        images: 0,
        driver: "none",
        driver_status: Vec::new(),
        plugins: PluginsView {
            volume: [],
            network: ["overlay"],
            authorization: None,
            log: ["local"],
        },
        debug: false,
        system_time: clock::now(),
        logging_driver: "local",
        cgroup_driver: "none",
        n_events_listener: app.event_log.subscriber_count(),
        kernel_version: kernel_release(),
        operating_system,
        os_version,
        os_type: "linux",
        architecture: description.platform.architecture,
        index_server_address: "",
        ncpu: description.resources.nano_cpus / 1_000_000_000,
        mem_total: description.resources.memory_bytes,
        docker_root_dir: config.data_dir.display().to_string(),
        name: config.hostname.clone(),
        labels: Vec::new(),
        experimental_build: false,
        server_version: config.version.clone(),
        runtimes: BTreeMap::from([("process", RuntimeView { path: "process" })]),
        default_runtime: "process",
        swarm: swarm_info(&app).await,
        live_restore_enabled: true,
        isolation: "",
        init_binary: "",
        security_options: Vec::new(),
        warnings: warnings(&app),
    })
}

/// What needs the operator's attention.
fn warnings(app: &AppState) -> Vec<String> {
    let failures = app.node.data_plane_failures();
    let mut warnings: Vec<String> = failures.iter().map(ToString::to_string).collect();
    for warning in app.node.address_warnings() {
        warnings.push(format!("WARNING: {warning}"));
    }

    // Only managers know the certificate authority.
    let ca_warnings = app.node.read(|state| {
        let former_managers = state.cluster().and_then(former_managers_warning);
        [former_managers, rotation_warning(state)]
    });
    warnings.extend(ca_warnings.unwrap_or_default().into_iter().flatten());
    warnings
}

/// A warning while nodes that are down delay the replacement of the certificate authority.
fn rotation_warning(state: &SwarmState) -> Option<String> {
    let cluster = state.cluster()?;
    if !cluster.is_rotating_root() {
        return None;
    }

    let new_issuer = tls_info("", &cluster.root_ca.issuer().certificate).cert_issuer_public_key;
    let mut delaying = Vec::new();
    for node in state.nodes().values() {
        let tls_info = node.description.tls_info.as_ref();
        let has_new_certificate =
            tls_info.is_some_and(|info| info.cert_issuer_public_key == new_issuer);
        if node.status.state != NodeState::Ready && !has_new_certificate {
            delaying.push(node.display_name());
        }
    }
    if delaying.is_empty() {
        return None;
    }

    Some(format!(
        "WARNING: the old certificate authority is trusted until these nodes have new certificates: {}. Start them, or remove them with \"docker node rm\"",
        delaying.join(", ")
    ))
}

/// A warning while nodes that are not managers any more may have the key of the certificate
/// authority.
fn former_managers_warning(cluster: &Cluster) -> Option<String> {
    let former_managers = &cluster.root_ca.issuer().former_managers;
    if former_managers.is_empty() {
        return None;
    }

    let nodes: Vec<&str> = former_managers.iter().map(|node| node.as_str()).collect();
    Some(format!(
        "WARNING: former managers may still have the key of the swarm's certificate authority: {}. Replace it with \"docker swarm ca --rotate\"",
        nodes.join(", ")
    ))
}

/// The swarm part of `docker info`. Without a quorum, it contains the error instead of the swarm's
/// state.
async fn swarm_info(app: &AppState) -> SwarmInfoView {
    let mut local = app.node.local_status();
    if local.is_manager
        && let Err(error) = app.node.read_barrier().await
    {
        local.error = error.message;
    }

    // A worker, or a manager with an error, only reports the managers that it knows locally.
    let mut cluster = None;
    let mut nodes = 0;
    let mut managers = local.managers;
    if local.error.is_empty() {
        let _ = app.node.read(|state| {
            cluster = state.cluster().map(ClusterView::new);
            nodes = state.nodes().len();
            managers = state
                .nodes()
                .values()
                .filter_map(|node| Some((node.id, node.manager.as_ref()?.addr.clone())))
                .collect();
        });
    }

    let manager_count = if cluster.is_some() { managers.len() } else { 0 };
    let remote_managers: Vec<_> = managers
        .into_iter()
        .map(|(id, addr)| RemoteManagerView {
            node_id: id.to_string(),
            addr,
        })
        .collect();

    SwarmInfoView {
        node_id: local.node_id.map(|id| id.to_string()).unwrap_or_default(),
        node_addr: local.addr.map(|addr| addr.to_string()).unwrap_or_default(),
        local_node_state: state_name(local.state),
        control_available: local.is_manager,
        error: local.error,
        remote_managers: (!remote_managers.is_empty()).then_some(remote_managers),
        nodes,
        managers: manager_count,
        cluster,
    }
}

const fn state_name(state: LocalState) -> &'static str {
    match state {
        LocalState::Inactive => "inactive",
        LocalState::Pending => "pending",
        LocalState::Active => "active",
        LocalState::Locked => "locked",
        LocalState::Error => "error",
    }
}

/// Release of the running kernel.
fn kernel_release() -> String {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release.trim().to_owned()
}

/// Name and version of the distribution.
fn operating_system() -> (String, String) {
    let os_release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = os_release_field(&os_release, "PRETTY_NAME").unwrap_or("Linux");
    let version = os_release_field(&os_release, "VERSION_ID").unwrap_or_default();
    (name.to_owned(), version.to_owned())
}

fn os_release_field<'a>(os_release: &'a str, key: &str) -> Option<&'a str> {
    os_release
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
        .map(|value| value.trim_matches('"'))
}

/// Go's name of the architecture.
fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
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

/// The answer of `GET /version`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct VersionView {
    platform: PlatformView,
    components: Vec<ComponentView>,
    version: String,
    api_version: &'static str,
    #[serde(rename = "MinAPIVersion")]
    min_api_version: &'static str,
    git_commit: &'static str,
    go_version: &'static str,
    os: &'static str,
    arch: &'static str,
    kernel_version: String,
    build_time: &'static str,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PlatformView {
    name: &'static str,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ComponentView {
    name: &'static str,
    version: String,
    details: BTreeMap<String, String>,
}

/// The answer of `GET /info`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct InfoView {
    #[serde(rename = "ID")]
    id: String,
    containers: u64,
    containers_running: u64,
    containers_paused: u64,
    containers_stopped: u64,
    images: u64,
    driver: &'static str,
    driver_status: Vec<[String; 2]>,
    plugins: PluginsView,
    debug: bool,
    system_time: Timestamp,
    logging_driver: &'static str,
    cgroup_driver: &'static str,
    #[serde(rename = "NEventsListener")]
    n_events_listener: usize,
    kernel_version: String,
    operating_system: String,
    #[serde(rename = "OSVersion")]
    os_version: String,
    #[serde(rename = "OSType")]
    os_type: &'static str,
    architecture: String,
    index_server_address: &'static str,
    #[serde(rename = "NCPU")]
    ncpu: i64,
    mem_total: i64,
    docker_root_dir: String,
    name: String,
    labels: Vec<String>,
    experimental_build: bool,
    server_version: String,
    runtimes: BTreeMap<&'static str, RuntimeView>,
    default_runtime: &'static str,
    swarm: SwarmInfoView,
    live_restore_enabled: bool,
    isolation: &'static str,
    init_binary: &'static str,
    security_options: Vec<String>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PluginsView {
    volume: [&'static str; 0],
    network: [&'static str; 1],
    authorization: Option<Vec<String>>,
    log: [&'static str; 1],
}

#[derive(Debug, Serialize)]
struct RuntimeView {
    path: &'static str,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SwarmInfoView {
    #[serde(rename = "NodeID")]
    node_id: String,
    node_addr: String,
    local_node_state: &'static str,
    control_available: bool,
    error: String,
    remote_managers: Option<Vec<RemoteManagerView>>,
    #[serde(skip_serializing_if = "is_zero")]
    nodes: usize,
    #[serde(skip_serializing_if = "is_zero")]
    managers: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteManagerView {
    #[serde(rename = "NodeID")]
    node_id: String,
    addr: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &usize) -> bool {
    *number == 0
}

const PLATFORM: &str =
    "swarm-docker (a swarm node in Rust behind the Docker Engine API; not Docker)";
