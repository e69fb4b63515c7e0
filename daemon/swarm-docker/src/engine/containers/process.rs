//! Presents tasks that run as host processes as if they were containers.

use std::time::Duration;

use axum::Json;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use swarm_api::{
    ContainerConfig, ContainerDetails, ContainerRestartPolicy, ContainerState, ContainerSummary,
    HostConfig, LogConfig,
};
use swarm_node::unstable::OwnTask;
use swarm_state::Timestamp;
use swarm_state::spec::{ContainerSpec, NetworkTarget};

use super::additions::Additions;
use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::extract::Params;
use crate::{api::handlers::logs, clock};

/// Handles `/containers/{name}/{action}`.
pub(super) async fn answer(
    app: &AppState,
    own: &OwnTask,
    method: &Method,
    action: &str,
    params: &Params,
) -> Result<Response, ApiError> {
    let is_kill_signal = matches!(params.text("signal"), "" | "9" | "KILL" | "SIGKILL");

    let status = match (method.as_str(), action) {
        ("GET", "json") => {
            let mut container = details(own);
            Additions::new(app, Some(&container.id)).add_to_details(&mut container);
            return Ok(Json(container).into_response());
        }
        ("GET", "logs") => return logs::own_task_logs(app, &own.task, params).await,
        ("POST", "stop") if own.task.has_ended() => StatusCode::NOT_MODIFIED,
        ("POST", "stop") => stop(app, own, params).await,
        ("POST", "kill") if own.task.has_ended() => {
            let text = format!("container {} is not running", own.container.id);
            return Err(ApiError::new(StatusCode::CONFLICT, text));
        }
        ("POST", "kill") if is_kill_signal => kill(app, own).await,
        ("DELETE", "") if params.flag("force") && !own.task.has_ended() => kill(app, own).await,
        _ => {
            return Err(ApiError::unimplemented(format!(
                "{} runs as a process of the host, because {} is a built-in image. It supports \
                 only inspect, logs, stop, and kill with SIGKILL",
                own.task.container_name(),
                truncated(image(own))
            )));
        }
    };

    Ok(status.into_response())
}

/// Builds the `docker ps` entry, before [`Additions`] are applied.
pub(super) fn summary(own: &OwnTask) -> ContainerSummary {
    let now = clock::now();
    let status = if own.task.has_ended() {
        let ago = in_words(now.since(own.task.status.timestamp));
        format!("Exited ({}) {ago} ago", own.container.exit_code)
    } else {
        format!("Up {}", in_words(now.since(started_at(own))))
    };

    ContainerSummary {
        id: own.container.id.clone(),
        names: vec![format!("/{}", own.task.container_name())],
        image: image(own).to_owned(),
        command: command(own).join(" "),
        created: own.task.meta.created_date().as_nanos() / 1_000_000_000,
        labels: own.labels.clone(),
        state: state(own).to_owned(),
        status,
        host_config: HostConfig {
            network_mode: network_mode(own).to_owned(),
            ..HostConfig::default()
        },
        ..ContainerSummary::default()
    }
}

pub(super) fn image(own: &OwnTask) -> &str {
    own.task.spec.image()
}

pub(super) fn state(own: &OwnTask) -> &'static str {
    if own.task.has_ended() {
        "exited"
    } else {
        "running"
    }
}

/// Builds the `docker inspect` response, before [`Additions`] are applied.
fn details(own: &OwnTask) -> ContainerDetails {
    let spec = spec(own);
    let mut command = command(own).into_iter();
    let specified = own.task.filled_hostname.as_ref().unwrap_or(&spec.hostname);
    let hostname = match specified.as_str() {
        "" => format!("{:.12}", own.task.id.as_str()),
        name => name.to_owned(),
    };
    let is_running = !own.task.has_ended();
    let finished_at = if is_running {
        NEVER.to_owned()
    } else {
        own.task.status.timestamp.to_string()
    };

    ContainerDetails {
        id: own.container.id.clone(),
        name: format!("/{}", own.task.container_name()),
        created: own.task.meta.created_date().to_string(),
        path: command.next().unwrap_or_default(),
        args: command.collect(),
        platform: "linux".to_owned(),
        state: ContainerState {
            status: state(own).to_owned(),
            running: is_running,
            pid: if is_running { own.container.pid } else { 0 },
            exit_code: own.container.exit_code,
            started_at: started_at(own).to_string(),
            finished_at,
            ..ContainerState::default()
        },
        config: ContainerConfig {
            hostname,
            user: spec.user,
            env: spec.env,
            entrypoint: spec.command,
            cmd: spec.args,
            image: spec.image,
            working_dir: spec.dir,
            labels: own.labels.clone(),
            ..ContainerConfig::default()
        },
        host_config: HostConfig {
            network_mode: network_mode(own).to_owned(),
            log_config: LogConfig {
                driver: "local".to_owned(),
                ..LogConfig::default()
            },
            restart_policy: ContainerRestartPolicy {
                name: "no".to_owned(),
                ..ContainerRestartPolicy::default()
            },
            ..HostConfig::default()
        },
        ..ContainerDetails::default()
    }
}

async fn stop(app: &AppState, own: &OwnTask, params: &Params) -> StatusCode {
    let spec = spec(own);
    let signal = match params.text("signal") {
        "" => &spec.stop_signal,
        signal => signal,
    };
    let grace = match params.text("t").parse::<i32>() {
        // A negative timeout means waiting indefinitely.
        Ok(seconds) => Duration::from_secs(u32::try_from(seconds).unwrap_or(u32::MAX).into()),
        Err(_) => DEFAULT_GRACE,
    };

    app.node
        .raw()
        .stop_own_task(own.task.id, signal, grace)
        .await;
    StatusCode::NO_CONTENT
}

async fn kill(app: &AppState, own: &OwnTask) -> StatusCode {
    let node = &app.node;
    node.raw()
        .stop_own_task(own.task.id, "SIGKILL", Duration::ZERO)
        .await;
    StatusCode::NO_CONTENT
}

fn spec(own: &OwnTask) -> ContainerSpec {
    own.task.spec.container_spec.clone().unwrap_or_default()
}

/// Returns the command line, using the image name if the spec has no command.
fn command(own: &OwnTask) -> Vec<String> {
    let mut spec = spec(own);
    if spec.command.is_empty() {
        spec.command.push(spec.image);
    }
    [spec.command, spec.args].concat()
}

fn network_mode(own: &OwnTask) -> &'static str {
    if own.task.spec.networks.iter().any(NetworkTarget::is_host) {
        "host"
    } else {
        "default"
    }
}

fn started_at(own: &OwnTask) -> Timestamp {
    let task = &own.task;
    task.running_since
        .map_or(task.status.timestamp, |time| task.meta.date_of(time))
}

/// Formats a duration as in the STATUS column of `docker ps`.
fn in_words(duration: Duration) -> String {
    match duration.as_secs() {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        seconds @ 2..60 => format!("{seconds} seconds"),
        60..120 => "About a minute".to_owned(),
        seconds @ 120..3600 => format!("{} minutes", seconds / 60),
        3600..7200 => "About an hour".to_owned(),
        seconds @ 7200..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Go's zero time.
const NEVER: &str = "0001-01-01T00:00:00Z";
/// Docker's default stop timeout.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);
