//! Handlers for `/_ping`, `/version` and `/info`.

pub(super) mod info;
mod swarm_info;

use axum::Json;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use swarm_api::{ComponentView, SystemVersion};
use swarm_node::unstable::{LocalState, LocalStatus};
use swarm_state::spec::Extra;

use crate::api::app::AppState;
use crate::api::version::{MAX_API_VERSION, MIN_API_VERSION};
use crate::api::view::state_name;

pub(crate) use info::info;

/// `GET /_ping`. Clients read the API version and the state of the swarm from the headers.
pub(crate) async fn ping(State(app): State<AppState>) -> Response {
    (ping_headers(&app.node.raw().local_status()), "OK").into_response()
}

/// `HEAD /_ping`.
pub(crate) async fn ping_head(State(app): State<AppState>) -> Response {
    let headers = ping_headers(&app.node.raw().local_status());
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
pub(crate) async fn version(State(app): State<AppState>) -> Json<SystemVersion> {
    let version = server_version(&app);
    let min_api_version = min_api_version(&app);
    let details = [
        ("ApiVersion", MAX_API_VERSION.to_owned()),
        ("Arch", arch().to_owned()),
        ("Experimental", "false".to_owned()),
        ("KernelVersion", kernel_release()),
        ("MinAPIVersion", min_api_version.clone()),
        ("Os", "linux".to_owned()),
    ]
    .map(|(name, value)| (name.to_owned(), value.into()));

    let mut components = vec![ComponentView {
        name: "Engine".to_owned(),
        version: Some(version.clone()),
        details: Extra::from_iter(details),
        ..ComponentView::default()
    }];
    if let Some(engine) = app.node.raw().engine() {
        let details = [
            ("Name".to_owned(), engine.name.into()),
            ("ApiVersion".to_owned(), engine.api_version.into()),
        ];
        components.push(ComponentView {
            name: "Container engine".to_owned(),
            version: Some(engine.version),
            details: Extra::from_iter(details),
            ..ComponentView::default()
        });
    }

    Json(SystemVersion {
        platform: ComponentView {
            name: PLATFORM.to_owned(),
            ..ComponentView::default()
        },
        components,
        version,
        api_version: MAX_API_VERSION.to_owned(),
        min_api_version,
        go_version: "none (Rust)".to_owned(),
        os: "linux".to_owned(),
        arch: arch().to_owned(),
        kernel_version: kernel_release(),
        ..SystemVersion::default()
    })
}

/// The oldest version in which every request works, including those for the engine.
fn min_api_version(app: &AppState) -> String {
    match app.engine().and_then(|engine| engine.min_api_version()) {
        Some(oldest) if Some(oldest) > MIN_API_VERSION.parse().ok() => oldest.to_string(),
        Some(_) | None => MIN_API_VERSION.to_owned(),
    }
}

/// Clients use this to reject old Docker releases, so we report the release that matches our API version and
/// append our own version as build metadata.
fn server_version(app: &AppState) -> String {
    format!("{DOCKER_RELEASE}+swarm.{}", app.node.raw().config().version)
}

/// Release of the running kernel.
fn kernel_release() -> String {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release.trim().to_owned()
}

/// Returns the architecture under its Go name.
fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// A release of Docker that has [`MAX_API_VERSION`].
const DOCKER_RELEASE: &str = "29.10.0";

const PLATFORM: &str =
    "swarm-docker (a swarm node in Rust behind the Docker Engine API; not Docker)";
