//! Tells the user about an alias that a container cannot have, because it is the name of a service in that network.
//!
//! The managers leave such an alias out, so that a new service never keeps an existing container from starting.

use axum::http::StatusCode;
use swarm_api::ContainerConfig;
use swarm_node::{AttachmentStatus, Network};
use swarm_state::NetworkId;

use crate::api::app::AppState;
use crate::api::app::records::Endpoint;
use crate::api::error::ApiError;

/// The aliases that the user has chosen. Compose adds the name of its service unasked, which must not fail a project.
pub(super) fn chosen(endpoint: &Endpoint, container: &ContainerConfig) -> Vec<String> {
    let of_compose = container.labels.get("com.docker.compose.service");
    let mut aliases = endpoint.aliases.clone();
    aliases.retain(|alias| Some(alias) != of_compose);
    aliases
}

/// Checks the aliases against the network's services. A worker only knows those once it is in that network.
pub(super) fn check_free(
    app: &AppState,
    network: &Network,
    aliases: &[String],
) -> Result<(), ApiError> {
    let node = app.node.raw();
    let network: NetworkId = network.id.into();
    let of_manager = node.read(|state| {
        Vec::from_iter(
            state
                .services()
                .values()
                .filter(|service| service.spec.is_in_network(network))
                .map(|service| service.spec.name.clone()),
        )
    });
    let names = of_manager.unwrap_or_else(|_| {
        node.assignment()
            .iter()
            .flat_map(|assignment| &assignment.services)
            .filter(|service| !service.is_removed && service.aliases.contains_key(&network))
            .map(|service| service.name.clone())
            .collect()
    });

    check(aliases, |alias| !contains(&names, alias))
}

/// Checks that the managers have granted all aliases.
pub(super) fn check_granted(
    app: &AppState,
    aliases: &[String],
    status: &AttachmentStatus,
) -> Result<(), ApiError> {
    let assignment = app.node.raw().assignment();
    let Some(grant) = assignment
        .as_ref()
        .and_then(|assignment| assignment.attachment(status.id().into()))
    else {
        return Ok(());
    };

    // Without a leader, nobody has seen the request yet.
    check(aliases, |alias| {
        contains(&grant.interface.aliases, alias) || !contains(&grant.requested_names, alias)
    })
}

fn check(aliases: &[String], is_available: impl Fn(&str) -> bool) -> Result<(), ApiError> {
    match aliases.iter().find(|alias| !is_available(alias)) {
        Some(alias) => Err(ApiError::new(
            StatusCode::CONFLICT,
            format!(
                "the alias {alias} belongs to a service, and cannot lead to this container; use another one"
            ),
        )),
        None => Ok(()),
    }
}

fn contains(names: &[String], name: &str) -> bool {
    names.iter().any(|other| other.eq_ignore_ascii_case(name))
}
