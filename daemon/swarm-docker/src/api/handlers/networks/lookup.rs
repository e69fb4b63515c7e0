//! The networks of the swarm and of this node, by name or ID.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use ipnet::Ipv4Net;
use swarm_api::NetworkView;
use swarm_node::Role;
use swarm_state::NetworkId;
use swarm_state::object::EngineNetwork;
use swarm_state::spec::{IpamConfig, Labels, NetworkTarget};
use tokio::time::timeout;

use crate::api::app::AppState;
use crate::api::error::ApiError;

/// Returns this node's local networks plus the swarm's. A worker only knows the swarm networks that it uses.
pub(super) fn all(app: &AppState) -> Vec<NetworkView> {
    candidates(app, "")
}

/// Like [`all`], but a manager builds no views of the overlay networks that [`find`] cannot take `term` for.
pub(super) fn candidates(app: &AppState, term: &str) -> Vec<NetworkView> {
    let mut networks: Vec<NetworkView> = app
        .node
        .raw()
        .read(|state| {
            state
                .networks()
                .values()
                .filter(|network| {
                    network.spec.name == term || network.id.as_str().starts_with(term)
                })
                .map(NetworkView::new)
                .collect()
        })
        .unwrap_or_else(|_| {
            app.node
                .raw()
                .networks()
                .iter()
                .map(NetworkView::assigned)
                .collect()
        });

    for network in engine_networks(app) {
        networks.push(NetworkView::of_engine(&network));
    }
    for (name, driver) in PREDEFINED {
        networks.push(local_network(app, name, driver));
    }
    if let Some(subnet) = app.node.raw().gateway_network() {
        networks.push(gateway_bridge(app, subnet));
    }
    networks
}

/// The swarm's bridge, macvlan and ipvlan networks, which workers know too.
pub(crate) fn engine_networks(app: &AppState) -> Vec<Arc<EngineNetwork>> {
    let node = app.node.raw();
    node.read(|state| state.engine_networks().to_vec())
        .ok()
        .or_else(|| Some(node.assignment()?.engine_networks.clone()))
        .unwrap_or_default()
}

/// Finds a network that is not the engine's.
pub(crate) fn find_own(app: &AppState, term: &str) -> Option<NetworkView> {
    find(candidates(app, term), term, "").ok()
}

/// Asks the leader for an attachable network by its name or ID, if this node is a worker.
///
/// # Errors
/// The network is not attachable, or the leader does not answer soon. Most callers carry on, because a worker's own
/// networks must remain usable without one.
pub(crate) async fn ask_leader(
    app: &AppState,
    term: &str,
) -> Result<Option<NetworkView>, ApiError> {
    if app.node.status().role != Some(Role::Worker) {
        return Ok(None);
    }
    let Ok(answer) = timeout(LEADER_TIMEOUT, app.node.network(term)).await else {
        let text = "the swarm's leader does not answer";
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text));
    };
    let Some(network) = answer? else {
        return Ok(None);
    };

    let mut view = NetworkView {
        scope: "swarm".to_owned(),
        enable_ipv4: Some(network.subnets.iter().any(|net| net.addr().is_ipv4())),
        enable_ipv6: network.subnets.iter().any(|net| net.addr().is_ipv6()),
        internal: network.internal,
        attachable: true,
        ..NetworkView::local(
            &network.name,
            "overlay",
            network.id.to_string(),
            app.started,
        )
    };
    for subnet in &network.subnets {
        let mut config = IpamConfig::default();
        config.subnet = subnet.to_string();
        view.ipam.config.push(config);
    }
    if network.encrypted {
        view.options.insert("encrypted".to_owned(), String::new());
    }
    Ok(Some(view))
}

/// Whether `term` is the name or the whole ID of a network.
pub(crate) fn is_exactly(network: &NetworkView, term: &str) -> bool {
    network.name == term || network.id == term
}

/// Finds a network by ID, then by name, then by ID prefix. An empty `scope` matches all scopes.
pub(super) fn find(
    all: Vec<NetworkView>,
    term: &str,
    scope: &str,
) -> Result<NetworkView, ApiError> {
    // The Docker CLI resolves a service's networks with this query and prints our error, so explain why a
    // local network won't do.
    let is_name = all.iter().any(|network| network.name == term);
    let is_name_in_swarm = all
        .iter()
        .any(|network| network.name == term && network.scope == "swarm");
    if scope == "swarm" && is_name && !is_name_in_swarm && term != NetworkTarget::HOST {
        return Err(not_in_swarm(term));
    }

    let mut matching: Vec<NetworkView> = all
        .into_iter()
        .filter(|network| scope.is_empty() || network.scope == scope)
        .collect();

    let matched_by = if matching.iter().any(|network| network.id == term) {
        matching.retain(|network| network.id == term);
        "ID"
    } else if is_name {
        // A name is never taken for an ID prefix, not even if its network is in another scope.
        matching.retain(|network| network.name == term);
        "name"
    } else {
        matching.retain(|network| !term.is_empty() && network.id.starts_with(term));
        "ID prefix"
    };

    let count = matching.len();
    match matching.pop() {
        None => Err(ApiError::not_found(format!("network {term} not found"))),
        Some(network) if count == 1 => Ok(network),
        Some(_) => {
            let text =
                format!("{count} matches found based on {matched_by}: network {term} is ambiguous");
            Err(ApiError::bad_request(text))
        }
    }
}

/// Resolves a service's network to the form stored in the cluster state: a network ID, or `host`.
pub(crate) fn service_network(app: &AppState, term: &str) -> Result<String, ApiError> {
    // Try an exact match in the cluster state first, which avoids building the views of all networks.
    let in_swarm = app.read(|state| {
        let network = state.find_network(term).ok()?;
        (network.id.as_str() == term || network.spec.name == term).then_some(network.id)
    })?;
    if let Some(id) = in_swarm
        && term != GATEWAY_BRIDGE
    {
        return Ok(id.to_string());
    }

    // The term may also be an ID prefix, or mean a network of this node.
    let network = find(candidates(app, term), term, "")?;
    if network.id == app.local_id(NetworkTarget::HOST) {
        return Ok(NetworkTarget::HOST.to_owned());
    }

    // Only swarm networks have IDs that parse as a `NetworkId`.
    let Ok(id) = network.id.parse::<NetworkId>() else {
        return Err(ApiError::forbidden(not_for_services(term)));
    };
    Ok(id.to_string())
}

/// The answer to a request for a network of the swarm that has named a local one.
pub(crate) fn not_in_swarm(name: &str) -> ApiError {
    ApiError::not_found(format!(
        "network {name} not found in the swarm. {}",
        not_for_services(name)
    ))
}

/// Explains why a service cannot use a local network. The first two sentences are Docker's.
fn not_for_services(name: &str) -> String {
    let remedy = if name == "none" {
        "To isolate the tasks, use a network from \"docker network create -d overlay --internal NAME\""
    } else {
        "Without a network, tasks reach the outside as they do through a bridge"
    };
    format!(
        "The network {name} cannot be used with services. Only networks scoped to the swarm can be used, such as those created with the overlay driver. {remedy}"
    )
}

/// Whether the network exists on every node, and cannot be created or removed.
pub(crate) fn is_predefined(name: &str) -> bool {
    PREDEFINED.iter().any(|(predefined, _)| *predefined == name)
}

fn local_network(app: &AppState, name: &str, driver: &str) -> NetworkView {
    NetworkView::local(name, driver, app.local_id(name), app.started)
}

/// The gateway bridge; `subnet` contains its address.
fn gateway_bridge(app: &AppState, subnet: Ipv4Net) -> NetworkView {
    let mut bridge = local_network(app, GATEWAY_BRIDGE, "bridge");
    let mut ipam_config = IpamConfig::default();
    ipam_config.subnet = subnet.trunc().to_string();
    ipam_config.gateway = subnet.addr().to_string();
    bridge.ipam.config.push(ipam_config);
    bridge.options = gateway_options();
    bridge
}

/// The driver options of the gateway bridge, as in Docker.
pub(super) fn gateway_options() -> Labels {
    let options = [
        ("enable_icc", "false"),
        ("enable_ip_masquerade", "true"),
        ("name", GATEWAY_BRIDGE),
    ];
    Labels::from(options.map(|(name, value)| {
        (
            format!("com.docker.network.bridge.{name}"),
            value.to_owned(),
        )
    }))
}

/// Without a leader, this is added to every request for a network that does not exist.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The bridge that connects tasks to networks outside the swarm.
pub(crate) const GATEWAY_BRIDGE: &str = "docker_gwbridge";

/// Docker's predefined networks, as (name, driver).
const PREDEFINED: [(&str, &str); 3] = [("none", "null"), ("host", "host"), ("bridge", "bridge")];

#[cfg(test)]
mod tests {
    use swarm_state::Timestamp;

    use super::*;

    #[test]
    fn ids_have_precedence_over_names_and_names_over_prefixes() {
        let networks = [("a", "b1"), ("b1", "c1"), ("b", "c2")].map(|(name, id)| {
            NetworkView::local(name, "bridge", id.to_owned(), Timestamp::default())
        });
        for (term, expected) in [
            ("b1", Ok("b1")),
            ("b", Ok("c2")),
            (
                "c",
                Err("2 matches found based on ID prefix: network c is ambiguous"),
            ),
            ("", Err("network  not found")),
            ("x", Err("network x not found")),
        ] {
            let result = find(networks.to_vec(), term, "").map(|network| network.id);
            let found = result.as_deref().map_err(|error| error.message.as_str());
            assert_eq!(found, expected, "{term}");
        }
        assert_eq!(
            find(networks.to_vec(), "b", "swarm").unwrap_err().status,
            404
        );
    }

    #[test]
    fn a_name_in_another_scope_is_not_an_id_prefix() {
        let local = NetworkView::local("lan", "bridge", "db1".to_owned(), Timestamp::default());
        let of_swarm = NetworkView {
            scope: "swarm".to_owned(),
            ..NetworkView::local("db", "overlay", "x2".to_owned(), Timestamp::default())
        };
        let error = find(vec![local, of_swarm], "db", "local").unwrap_err();
        assert_eq!(error.status, 404);
    }
}
