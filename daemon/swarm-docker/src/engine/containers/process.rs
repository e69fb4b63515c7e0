//! Presents tasks that run as host processes as if they were containers.

use std::time::Duration;

use axum::Json;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};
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
            Additions::new(app).add_to_details(&mut container);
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
pub(super) fn summary(own: &OwnTask) -> Value {
    let now = clock::now();
    let status = if own.task.has_ended() {
        let ago = in_words(now.since(own.task.status.timestamp));
        format!("Exited ({}) {ago} ago", own.container.exit_code)
    } else {
        format!("Up {}", in_words(now.since(started_at(own))))
    };

    json!({
        "Id": own.container.id,
        "Names": [format!("/{}", own.task.container_name())],
        "Image": image(own),
        "ImageID": "",
        "Command": command(own).join(" "),
        "Created": own.task.meta.created_at.as_millis() / 1000,
        "Ports": [],
        "Labels": own.labels,
        "State": state(own),
        "Status": status,
        "HostConfig": {"NetworkMode": network_mode(own)},
        "NetworkSettings": {"Networks": {}},
        "Mounts": [],
    })
}

pub(super) fn image(own: &OwnTask) -> &str {
    let spec = own.task.spec.container_spec.as_ref();
    spec.map_or("", |spec| &spec.image)
}

pub(super) fn state(own: &OwnTask) -> &'static str {
    if own.task.has_ended() {
        "exited"
    } else {
        "running"
    }
}

/// Builds the `docker inspect` response, before [`Additions`] are applied.
fn details(own: &OwnTask) -> Value {
    let spec = spec(own);
    let command = command(own);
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

    json!({
        "Id": own.container.id,
        "Name": format!("/{}", own.task.container_name()),
        "Created": own.task.meta.created_at,
        "Path": command.first(),
        "Args": command.get(1..),
        "Image": "",
        "Platform": "linux",
        "RestartCount": 0,
        "State": {
            "Status": state(own),
            "Running": is_running,
            "Paused": false,
            "Restarting": false,
            "OOMKilled": false,
            "Dead": false,
            "Pid": if is_running { own.container.pid } else { 0 },
            "ExitCode": own.container.exit_code,
            "Error": "",
            "StartedAt": started_at(own),
            "FinishedAt": finished_at,
        },
        "Config": {
            "Hostname": hostname,
            "User": spec.user,
            "Tty": false,
            "Env": spec.env,
            "Entrypoint": spec.command,
            "Cmd": spec.args,
            "Image": spec.image,
            "WorkingDir": spec.dir,
            "Labels": own.labels,
        },
        "HostConfig": {
            "NetworkMode": network_mode(own),
            "LogConfig": {"Type": "local", "Config": {}},
            "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0},
        },
        "Mounts": [],
        "NetworkSettings": {"Ports": {}, "Networks": {}},
    })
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
    own.task.running_since.unwrap_or(own.task.status.timestamp)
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
