//! Finds out whether a container's name or ID belongs to the engine or to this node.

use std::time::Duration;

use axum::http::StatusCode;
use swarm_api::ContainerDetails;
use swarm_node::unstable::OwnTask;
use swarm_state::object::Task;

use super::Engine;
use super::kind::is_hidden;
use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};

/// The result of looking up a container.
#[expect(
    clippy::large_enum_variant,
    reason = "one per request, and usually the large one"
)]
pub(crate) enum Container {
    /// An engine container, with its `inspect` output.
    OfEngine(Engine, ContainerDetails),
    Process(Box<OwnTask>),
}

/// Finds a container by name, ID or ID prefix.
pub(crate) async fn find(app: &AppState, term: &str) -> Result<Container, ApiError> {
    let name = term.trim_start_matches('/');
    find_with(
        app,
        term,
        |engine| async move { engine.inspect(name).await },
    )
    .await
}

/// Like [`find`], but `inspect` asks the engine.
pub(super) async fn find_with<F: Future<Output = Result<Option<ContainerDetails>, ApiError>>>(
    app: &AppState,
    term: &str,
    inspect: impl FnOnce(Engine) -> F,
) -> Result<Container, ApiError> {
    let term = term.trim_start_matches('/');
    let node = app.node.raw();
    let mut processes = node.own_tasks(|task, container| matches(task, &container.id, term));
    processes.retain(|process| process.is_process);

    // A short ID prefix could also be the name of an engine container, which takes precedence. With a longer match we
    // skip the engine, so that process tasks can be found even while it is down.
    let is_certain = !processes.is_empty() && term.len() >= SHORT_ID_LEN;
    if !is_certain
        && let Some(engine) = app.engine()
        && let Some(details) = inspect(engine.clone()).await?
        && !is_hidden(app, &details)
    {
        return Ok(Container::OfEngine(engine, details));
    }

    let shown = truncated(term);
    match processes.pop() {
        Some(task) if processes.is_empty() => Ok(Container::Process(Box::new(task))),
        Some(_) => Err(ApiError::bad_request(format!(
            "multiple IDs found with provided prefix: {shown}"
        ))),
        None => {
            check_engine_is_found(app)?;
            let mut text = format!("No such container: {shown}");
            if let Some(host) = other_host_of_task(app, term) {
                text +=
                    &format!("; it belongs to a task on node {host}, so run this command there");
            }
            Err(ApiError::not_found(text))
        }
    }
}

/// The other node that has the container of a task. A worker only knows the names of those in its own networks.
fn other_host_of_task(app: &AppState, term: &str) -> Option<String> {
    let is_prefix_of = |id: &str| term.len() >= SHORT_ID_LEN && id.starts_with(term);
    let of_manager = app.node.raw().read(|state| {
        let task = state.tasks().values().find(|task| {
            let container = task.status.container.as_ref();
            container.is_some_and(|container| is_prefix_of(&container.id))
                || is_prefix_of(task.id.as_str())
                || task.container_name() == term
        })?;
        let node = state.node(task.node_id?)?;
        Some((node.id, node.description.hostname.clone()))
    });

    let (node, host) = of_manager.unwrap_or_else(|_| {
        let assignment = app.node.raw().assignment()?;
        let task = assignment
            .services
            .iter()
            .flat_map(|service| &service.tasks)
            .find(|task| is_prefix_of(task.id.as_str()) || task.container_name == term)?;
        let node = assignment.nodes.iter().find(|node| node.id == task.node)?;
        Some((node.id, node.hostname.clone()))
    })?;
    (Some(node) != app.own_node_id()).then_some(host)
}

/// A daemon that starts while its engine is down seems to have none, but its records of containers say otherwise.
pub(super) fn check_engine_is_found(app: &AppState) -> Result<(), ApiError> {
    if app.engine().is_none() && !app.containers.all().is_empty() {
        let text =
            "the container engine has not answered since this daemon started; start or restart it";
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text));
    }
    Ok(())
}

/// Whether `term` is the task's container name, an ID prefix, or its default hostname.
fn matches(task: &Task, container_id: &str, term: &str) -> bool {
    let is_id = !term.is_empty() && container_id.starts_with(term);
    is_id || task.container_name() == term || is_default_hostname(task, term)
}

/// A process's hostname is its short task ID, which it may use to look itself up as a container would its short ID.
pub(super) fn is_default_hostname(task: &Task, term: &str) -> bool {
    term.len() == SHORT_ID_LEN && task.id.as_str().starts_with(term)
}

/// The longest delay that a hanging engine adds to a request about the swarm.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The digits of an ID that `docker ps` prints.
pub(super) const SHORT_ID_LEN: usize = 12;
