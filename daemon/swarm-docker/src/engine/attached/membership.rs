//! Takes a container out of its overlay networks while its node is not in their swarm.
//!
//! Docker disconnects it for good. We remember the networks, because leaving and joining again is how a node is
//! repaired, and that should not cost its containers their networks.

use swarm_node::State;

use crate::api::app::AppState;
use crate::api::app::records::{Record, Request};
use crate::api::error::ApiError;

/// Whether the node has no swarm, as opposed to one that it cannot use at the moment.
pub(super) fn is_outside(app: &AppState) -> bool {
    matches!(
        app.node.status().state,
        State::Inactive | State::Removed | State::Joining
    )
}

/// Updates a record after its node has left or entered a swarm. `request` is about to be carried out.
pub(super) async fn follow(
    app: &AppState,
    record: &mut Record,
    request: Option<&Request>,
) -> Result<(), ApiError> {
    // Without any other network, its start should fail until the node is back.
    let has_other_network = !record.has_pause()
        || !record.engine_endpoints.is_empty()
        || matches!(request, Some(Request::ConnectEngineNetwork(..)));

    let mut updated = record.clone();
    if is_outside(app) && has_other_network {
        updated.former_endpoints.append(&mut updated.endpoints);
    } else if app.node.status().state == State::Active {
        reconnect(app, &mut updated).await?;
    }

    if updated != *record {
        *record = updated;
        app.containers.save(record).await?;
    }
    Ok(())
}

/// Keeps the former networks that the current swarm has. They are looked up by ID, because another swarm's network
/// of the same name is a different one.
async fn reconnect(app: &AppState, record: &mut Record) -> Result<(), ApiError> {
    for endpoint in std::mem::take(&mut record.former_endpoints) {
        let network = app.node.network(endpoint.network.id.as_str()).await?;
        if network.is_some() && record.endpoint(&endpoint.network.name).is_none() {
            record.endpoints.push(endpoint);
        }
    }
    Ok(())
}
