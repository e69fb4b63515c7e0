//! Handlers for `/containers`.
//!
//! Clients see both the engine's containers and the tasks that run as plain [processes](process). The engine
//! knows nothing of overlay networks or task health, so we [add](additions) those to its responses, and we
//! [hide](super::kind::is_hidden) the containers that are an implementation detail.

mod additions;
mod list;
mod mounts;
mod process;
mod prune;
mod stats;
mod usage;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use swarm_api::ContainerDetails;
use swarm_state::TaskId;
use swarm_state::spec::Availability;

use self::additions::Additions;
pub(crate) use self::list::{disk_usage, list};
pub(crate) use self::prune::prune;
use super::client::unless_not_found;
use super::kind::{is_running, task_of};
use super::lookup::{Container, find, find_with};
use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::Params;
use crate::engine::{Engine, api_socket, decoded, json_request, read_json, read_request};
use crate::{api::handlers::unsupported, engine::attached};

/// `docker create`, `docker run`.
pub(crate) async fn create(
    State(app): State<AppState>,
    mut request: Request,
) -> Result<Response, ApiError> {
    if let Some(engine) = app.engine() {
        let (parts, mut body) = read_request(request).await?;
        mounts::expand_volumes_from(&app, &engine, &mut body).await?;
        let body = api_socket::substitute(&app, &engine, body).await?;
        request = json_request(parts, &body);
    }
    attached::create(State(app), request).await
}

/// All requests for one container: `/containers/{name}` and `/containers/{name}/{action}`.
pub(crate) async fn request(
    State(app): State<AppState>,
    params: Params,
    request: Request,
) -> Result<Response, ApiError> {
    let rest = request.uri().path().trim_start_matches("/containers/");
    let path = rest.trim_start_matches('/').to_owned();
    let (term, action) = path.split_once('/').unwrap_or((&path, ""));
    let term = decoded(term);
    if request.method() == Method::GET && action == "json" {
        return inspect(&app, &term, &params, request).await;
    }

    match find(&app, &term).await {
        Ok(Container::OfEngine(engine, details)) => {
            if action == "attach" && params.flag("stream") {
                check_attach(&details)?;
            }
            if matches!(action, "start" | "restart") {
                super::instances::reconnect(&app, &engine, &details).await?;
            }
            forward(&app, &engine, &details, action, request).await
        }
        Ok(Container::Process(task)) => {
            let method = request.method().clone();
            unsupported::drain(request.into_body()).await;
            process::answer(&app, &task, &method, action, &params).await
        }
        Err(error) => {
            unsupported::drain(request.into_body()).await;
            Err(error)
        }
    }
}

/// `docker inspect`. The client's own request serves as the lookup, so the engine is asked only once.
async fn inspect(
    app: &AppState,
    term: &str,
    params: &Params,
    request: Request,
) -> Result<Response, ApiError> {
    let found = find_with(app, term, |engine| async move {
        unless_not_found(read_json(engine.forward(request).await?).await)
    });
    match found.await? {
        Container::OfEngine(engine, mut details) => {
            attached::record_of(app, &details).await;
            Additions::new(app, Some(&details.id)).add_to_details(&mut details);
            super::instances::add_to_container(app, &engine, &mut details).await?;
            Ok(Json(details).into_response())
        }
        Container::Process(task) => process::answer(app, &task, &Method::GET, "json", params).await,
    }
}

async fn forward(
    app: &AppState,
    engine: &Engine,
    details: &ContainerDetails,
    action: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let record = attached::record_of(app, details).await;
    let is_joined = details.host_config.network_mode.starts_with("container:");

    // A task container that has never run is about to be started by the node, so it needs no replacement.
    let task = if details.state.has_run() {
        task_of(details)
    } else {
        None
    };

    match (request.method().as_str(), action, task) {
        ("GET", "stats", _) if is_joined || record.is_some() => Ok(stats::with_interfaces(
            engine.forward(request).await?,
            details,
        )),
        ("POST", "start", Some(task)) if !is_running(details) => {
            start_again(app, task, request).await
        }
        ("POST", "restart", Some(task)) => {
            check_restart(app, task)?;
            let query = request.uri().query().unwrap_or_default();
            let stop = format!("/containers/{}/stop?{query}", details.id);
            engine.call(Method::POST, &stop).await?;
            start_again(app, task, request).await
        }
        _ => match record {
            Some(record) => attached::forward(app, engine, &record, details, action, request).await,
            None => engine.forward(request).await,
        },
    }
}

/// Refuses `docker start --attach` of a task, which would wait forever while a new container runs the program.
fn check_attach(details: &ContainerDetails) -> Result<(), ApiError> {
    if task_of(details).is_none() || !details.state.has_run() || is_running(details) {
        return Ok(());
    }
    Err(ApiError::new(
        StatusCode::CONFLICT,
        "this task has ended, and `docker start` replaces it with a new container; start it \
         without --attach, and use `docker service logs --follow`",
    ))
}

/// Refuses to stop a task that the managers would not start again.
fn check_restart(app: &AppState, task: TaskId) -> Result<(), ApiError> {
    let Some(assignment) = app.node.raw().assignment() else {
        return Ok(());
    };

    let assigned = assignment.task(task);
    let reason = if assigned.is_some_and(|assigned| assigned.task.job_iteration.is_some()) {
        "it belongs to a job; run that again with `docker service update --force`"
    } else if assignment.availability != Availability::Active {
        "its node is not active; use `docker node update --availability active` first"
    } else {
        return Ok(());
    };
    Err(ApiError::bad_request(format!(
        "cannot restart task {task}: {reason}"
    )))
}

/// Starts a replacement task, because an exited task's container has lost its network and cannot be reused.
async fn start_again(app: &AppState, task: TaskId, request: Request) -> Result<Response, ApiError> {
    unsupported::drain(request.into_body()).await;
    app.node.raw().start_own_task_again(task).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
