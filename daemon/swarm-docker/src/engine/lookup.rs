//! Finds out whether a name or an ID belongs to the engine or to this node.

use std::time::Duration;

use swarm_api::{ContainerDetails, NetworkView};
use swarm_node::unstable::OwnTask;
use tokio::time::timeout;

use super::Engine;
use super::kind::is_hidden;
use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::handlers::networks::lookup::{find_own, is_predefined};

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
    let term = term.trim_start_matches('/');
    let mut processes = app.node.raw().own_tasks();
    processes.retain(|process| process.is_process && matches(process, term));

    // A short ID prefix could also be the name of an engine container, which takes precedence. With a longer match we
    // skip the engine, so that process tasks can be found even while it is down.
    let is_certain = !processes.is_empty() && term.len() >= SHORT_ID_LEN;
    if !is_certain
        && let Some(engine) = app.engine()
        && let Some(details) = engine.inspect(term).await?
        && !is_hidden(app, &details)
    {
        return Ok(Container::OfEngine(engine, details));
    }

    let term = truncated(term);
    match processes.pop() {
        Some(task) if processes.is_empty() => Ok(Container::Process(Box::new(task))),
        Some(_) => Err(ApiError::bad_request(format!(
            "multiple IDs found with provided prefix: {term}"
        ))),
        None => Err(ApiError::not_found(format!("No such container: {term}"))),
    }
}

/// Whether `term` refers to an engine network. Swarm networks take precedence.
pub(crate) async fn is_of_engine(app: &AppState, term: &str) -> bool {
    let own = find_own(app, term);
    if own.as_ref().is_some_and(|network| {
        !is_predefined(&network.name) && (network.name == term || network.id == term)
    }) {
        return false;
    }
    let Some(engine) = app.working_engine() else {
        return false;
    };

    // Give up on a slow engine only if the swarm has a match, or we would report its network as missing.
    let found = match own {
        Some(_) => timeout(QUERY_TIMEOUT, engine.network(term)).await,
        None => Ok(engine.network(term).await),
    };
    matches!(found, Ok(Ok(network)) if is_local(&network))
}

/// Whether an engine network is local to this host. The engine may be in a swarm of its own, whose networks would
/// otherwise be mistaken for ours.
pub(super) fn is_local(network: &NetworkView) -> bool {
    network.scope != "swarm"
}

/// Whether `term` is the task's container name, an ID prefix, or its default hostname.
fn matches(own: &OwnTask, term: &str) -> bool {
    let is_id = !term.is_empty() && own.container.id.starts_with(term);
    is_id || own.task.container_name() == term || is_default_hostname(own, term)
}

/// A process's hostname is its short task ID, which it may use to look itself up as a container would its short ID.
pub(super) fn is_default_hostname(own: &OwnTask, term: &str) -> bool {
    term.len() == SHORT_ID_LEN && own.task.id.as_str().starts_with(term)
}

/// The longest delay that a hanging engine adds to a request about the swarm.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The digits of an ID that `docker ps` prints.
const SHORT_ID_LEN: usize = 12;
