//! Handlers for `/networks`, covering both swarm networks and the predefined ones that every Docker host has.

mod gateway;
pub(crate) mod lookup;

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use overlay_core::mtu;
use overlay_core::wire::IpVersion;
use swarm_api::{
    ConnectRequest, ContainerView, NetworkResponse, NetworkStatusView, NetworkView, NetworksPruned,
    PeerView, assigned_network_services, network_services, sha256_hex,
};
use swarm_node::{MacAddr, unstable::GatewayEndpoint};
use swarm_state::spec::{
    IpamConfig, NETWORK_OPTIONS, NetworkSpec, NetworkTarget, PolicyDefault, max_mtu,
};
use swarm_state::{NetworkId, Operation, RequestErrorKind, Timestamp};

use crate::api::app::{AppState, warning};
use crate::api::error::{ApiError, truncated};
use crate::api::extract::{Body, Params, Spec};
use crate::api::filters::Filters;
use crate::clock;

pub(crate) use lookup::service_network;

/// A request extension with the swarm's bridge, macvlan and ipvlan networks that have standalone containers on this
/// node. Only the engine knows of those.
#[derive(Clone, Debug, Default)]
pub(crate) struct InUseByContainers(pub(crate) BTreeSet<NetworkId>);

/// `docker network ls`.
pub(crate) async fn list(
    State(app): State<AppState>,
    params: Params,
) -> Result<Json<Vec<NetworkView>>, ApiError> {
    let filters =
        params.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    filters.check_values("scope", &["swarm", "local", "global"])?;
    filters.check_values("type", &["custom", "builtin"])?;
    let dangling = filters.boolean("dangling")?;

    let mut networks = lookup::all(&app);
    networks.retain(|network| {
        let kind = if lookup::is_predefined(&network.name) {
            "builtin"
        } else {
            "custom"
        };
        filters.exact("driver", &network.driver)
            && filters.substring("id", &network.id)
            && filters.substring("name", &network.name)
            && filters.exact("scope", &network.scope)
            && filters.exact("type", kind)
            && filters.labels("label", &network.labels)
            && dangling.is_none_or(|wanted| is_dangling(&app, network) == wanted)
    });
    Ok(Json(networks))
}

/// `docker network inspect`.
pub(crate) async fn inspect(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
) -> Result<Json<NetworkView>, ApiError> {
    // Services can use the `host` network, so the Docker CLI expects to find it in the swarm scope.
    let is_host_network = term == NetworkTarget::HOST && app.is_manager();
    let scope = if is_host_network {
        ""
    } else {
        params.text("scope")
    };
    let found = lookup::find(lookup::candidates(&app, &term), &term, scope);

    // A worker only knows the networks that it is in.
    if found.is_err()
        && matches!(scope, "" | "swarm")
        && let Ok(Some(view)) = lookup::ask_leader(&app, &term).await
    {
        return Ok(Json(view));
    }
    let view = found?;

    if view.name == lookup::GATEWAY_BRIDGE {
        let endpoints = app.node.raw().gateway_endpoints();
        return Ok(Json(with_gateway_endpoints(view, endpoints)));
    }

    // The remaining local networks have no details to add.
    let Some(id) = swarm_id(&view) else {
        return Ok(Json(view));
    };
    Ok(Json(with_details(&app, view, id, params.flag("verbose"))))
}

/// `docker network create`.
pub(crate) async fn create(
    State(app): State<AppState>,
    Spec(spec): Spec<NetworkSpec>,
) -> Result<(StatusCode, Json<NetworkResponse>), ApiError> {
    // As in Docker, creating this bridge by hand is how an operator chooses its subnet. It is local to the node, so
    // nothing is proposed to the managers.
    if spec.name == lookup::GATEWAY_BRIDGE && matches!(spec.driver.as_str(), "" | "bridge") {
        let id = gateway::create(&app, &spec).await?;
        let created = NetworkResponse {
            id,
            warning: String::new(),
            ..NetworkResponse::default()
        };
        return Ok((StatusCode::CREATED, Json(created)));
    }

    let spec = Box::new(validate(&app, spec)?);
    let id = NetworkId::from_random(rand::random());
    let reply = app.propose(Operation::CreateNetwork { id, spec }).await?;

    let created = NetworkResponse {
        id: id.to_string(),
        warning: warning(reply).unwrap_or_default(),
        ..NetworkResponse::default()
    };
    Ok((StatusCode::CREATED, Json(created)))
}

/// `docker network rm`.
pub(crate) async fn remove(
    State(app): State<AppState>,
    in_use: Option<Extension<InUseByContainers>>,
    Path(term): Path<String>,
) -> Result<StatusCode, ApiError> {
    let network = lookup::find(lookup::candidates(&app, &term), &term, "")?;
    let name = &network.name;
    if lookup::is_predefined(name) {
        return Err(ApiError::forbidden(format!(
            "{name} is a pre-defined network and cannot be removed"
        )));
    }

    if name == lookup::GATEWAY_BRIDGE
        && matches!(
            app.node.status().state,
            swarm_node::State::Inactive | swarm_node::State::Removed
        )
    {
        app.node.raw().set_gateway_network(None).await?;
        return Ok(StatusCode::NO_CONTENT);
    }

    // The only local network that gets this far is the gateway bridge, which the swarm is using.
    let id = swarm_id(&network);
    let Extension(InUseByContainers(in_use)) = in_use.unwrap_or_default();
    let Some(id) = id.filter(|id| !in_use.contains(id)) else {
        let text = format!("error while removing network: network {name} has active endpoints");
        return Err(ApiError::forbidden(text));
    };

    app.propose(Operation::RemoveNetwork { id }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /networks/{id}/rotate-keys`: starts a key rotation on an encrypted network, with `grace` seconds
/// between its steps. This is an extension, as Docker only rotates keys on a schedule.
pub(crate) async fn rotate_keys(
    State(app): State<AppState>,
    Path(term): Path<String>,
    params: Params,
) -> Result<StatusCode, ApiError> {
    let grace = match params.text("grace") {
        "" => None,
        text => {
            let seconds = text.parse().map_err(|_| {
                let text = truncated(text);
                ApiError::bad_request(format!(
                    "invalid grace '{text}': use a whole number of seconds"
                ))
            })?;
            Some(Duration::from_secs(seconds))
        }
    };

    let network = lookup::find(lookup::candidates(&app, &term), &term, "")?;
    let Some(id) = overlay_id(&network) else {
        let text = format!(
            "network {} is not encrypted: it is not an overlay network",
            network.name
        );
        return Err(ApiError::bad_request(text));
    };
    app.propose(Operation::RotateNetworkKeys { id, grace })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /networks/{id}/grow`: adds addresses to a network. A subnet that contains one of the
/// network's subnets replaces it; any other subnet is added. The body is an entry of `IPAM.Config`.
/// An extension: Docker cannot change subnets.
pub(crate) async fn grow(
    State(app): State<AppState>,
    Path(term): Path<String>,
    Spec(subnet): Spec<IpamConfig>,
) -> Result<Json<NetworkResponse>, ApiError> {
    let network = lookup::find(lookup::candidates(&app, &term), &term, "")?;
    let Some(id) = overlay_id(&network) else {
        let text = format!(
            "network {} cannot grow: it is not an overlay network",
            network.name
        );
        return Err(ApiError::bad_request(text));
    };

    let reply = app
        .propose(Operation::GrowNetwork {
            id,
            subnet: Box::new(subnet),
        })
        .await?;
    Ok(Json(NetworkResponse {
        warning: warning(reply).unwrap_or_default(),
        ..NetworkResponse::default()
    }))
}

/// `POST /networks/{id}/policy-default`: closes or opens a network. The body is `"closed"` or `"open"`.
/// An extension: Docker cannot change a network's labels.
pub(crate) async fn set_default(
    State(app): State<AppState>,
    Path(term): Path<String>,
    Body(body): Body<serde_json::Value>,
) -> Result<Json<NetworkResponse>, ApiError> {
    let Some(&default) = PolicyDefault::ALL
        .iter()
        .find(|default| body == default.as_str())
    else {
        return Err(ApiError::bad_request(
            r#"the body must be "closed" or "open""#,
        ));
    };
    let network = lookup::find(lookup::candidates(&app, &term), &term, "")?;
    let Some(id) = overlay_id(&network) else {
        let text = format!(
            "network {} has no access policies: it is not an overlay network",
            network.name
        );
        return Err(ApiError::bad_request(text));
    };

    let reply = app
        .propose(Operation::SetPolicyDefault { id, default })
        .await?;
    Ok(Json(NetworkResponse {
        warning: warning(reply).unwrap_or_default(),
        ..NetworkResponse::default()
    }))
}

/// `docker network prune`: on a manager, removes unused networks of the swarm. This node's own
/// networks are never removed.
pub(crate) async fn prune(
    State(app): State<AppState>,
    in_use: Option<Extension<InUseByContainers>>,
    params: Params,
) -> Result<Json<NetworksPruned>, ApiError> {
    let filters = params.filters(PRUNE_FILTERS)?;

    let is_manager = app.node.status().role == Some(swarm_node::Role::Manager);
    let networks_deleted = if is_manager {
        remove_unused(&app, &filters, &in_use.unwrap_or_default()).await?
    } else {
        None
    };
    Ok(Json(NetworksPruned {
        networks_deleted: networks_deleted.unwrap_or_default(),
        ..NetworksPruned::default()
    }))
}

/// `docker network connect` on a node without a container engine, where it can only fail.
pub(crate) async fn connect(
    State(app): State<AppState>,
    Path(term): Path<String>,
    Body(body): Body<ConnectRequest>,
) -> Result<StatusCode, ApiError> {
    let network = lookup::find(lookup::candidates(&app, &term), &term, "")?;
    if network.scope == "swarm" && !network.attachable {
        let name = &network.name;
        let text = format!(
            "Could not attach to network {name}: rpc error: code = PermissionDenied desc = network {name} not manually attachable"
        );
        return Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text));
    }
    Err(no_container(&body))
}

/// `docker network disconnect` on a node without a container engine, where it can only fail.
pub(crate) async fn disconnect(
    State(app): State<AppState>,
    Path(term): Path<String>,
    Body(body): Body<ConnectRequest>,
) -> Result<StatusCode, ApiError> {
    lookup::find(lookup::candidates(&app, &term), &term, "")?;
    Err(no_container(&body))
}

/// The ID of a network of the swarm. `None` for a local network, whose ID has another format.
fn swarm_id(network: &NetworkView) -> Option<NetworkId> {
    network.id.parse().ok()
}

fn overlay_id(network: &NetworkView) -> Option<NetworkId> {
    swarm_id(network).filter(|_| network.driver == "overlay")
}

/// Adds the network's containers, peers and address usage; with `verbose` also its services.
fn with_details(app: &AppState, view: NetworkView, id: NetworkId, verbose: bool) -> NetworkView {
    let own_id = app.own_node_id();
    let details = app.node.raw().read(|state| {
        let network = state.network(id)?;
        let services = verbose.then(|| network_services(state, network));
        let status = Some(NetworkStatusView::new(state, id, clock::now()));
        Some(NetworkView {
            services,
            status,
            ..NetworkView::new(network).with_containers(state, network, own_id)
        })
    });

    // A worker has no cluster state, so fall back on its assignment.
    let mut view = match (details, app.node.raw().assignment()) {
        (Ok(Some(details)), _) => details,
        (_, Some(assignment)) => NetworkView {
            services: verbose.then(|| assigned_network_services(&assignment, id)),
            ..view.with_assigned_containers(&assignment, id)
        },
        (_, None) => view,
    };

    let mut peers = app.node.raw().network_peers(id);
    peers.sort_by_key(|peer| peer.addr);
    view.peers = peers
        .into_iter()
        .map(|peer| PeerView {
            name: peer.name,
            ip: peer.addr.to_string(),
            ..PeerView::default()
        })
        .collect();
    view
}

/// Rejects names that are reserved for each node's predefined networks.
pub(crate) fn check_not_predefined(name: &str) -> Result<(), ApiError> {
    if lookup::is_predefined(name) || name == "default" {
        return Err(ApiError::forbidden(format!(
            "operation is not permitted on predefined {name} network"
        )));
    }
    Ok(())
}

/// Checks that the specification describes a network that this daemon can create.
fn validate(app: &AppState, mut spec: NetworkSpec) -> Result<NetworkSpec, ApiError> {
    let name = &spec.name;
    check_not_predefined(name)?;
    if spec.driver.is_empty() {
        "bridge".clone_into(&mut spec.driver);
    }

    let is_of_engine = spec.is_of_engine() && spec.scope == "swarm";
    if spec.driver != "overlay" && !is_of_engine {
        return Err(ApiError::unimplemented(format!(
            "the network driver {} is not supported; use --driver overlay",
            spec.driver
        )));
    }

    check_is_manager(app)?;

    if name == lookup::GATEWAY_BRIDGE {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("network with name {name} already exists"),
        ));
    }

    if matches!(spec.scope.as_str(), "local" | "global") {
        return Err(ApiError::bad_request(
            "the scope of an overlay network is always swarm; leave out --scope",
        ));
    }

    if let Some(ipam) = &spec.ipam
        && !matches!(ipam.driver.as_str(), "" | "default")
    {
        return Err(ApiError::bad_request(format!(
            "the IPAM driver {} is not supported; use --ipam-driver default",
            ipam.driver
        )));
    }

    if !is_of_engine {
        check_options(&spec)?;
        check_mtu(&spec).map_err(ApiError::bad_request)?;
    }

    remove_request_fields(&mut spec)?;
    Ok(spec)
}

fn check_is_manager(app: &AppState) -> Result<(), ApiError> {
    if app.node.status().role == Some(swarm_node::Role::Worker) {
        return Err(ApiError::forbidden(NOT_ON_WORKERS));
    }

    // A node that has no state to read, for example because it is locked, says why.
    if let Err(error) = app.node.raw().read(|_| ()) {
        return Err(ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            error.message,
        ));
    }
    Ok(())
}

/// Removes the fields that describe the request rather than the network, so that they are not stored.
fn remove_request_fields(spec: &mut NetworkSpec) -> Result<(), ApiError> {
    spec.check_duplicate = false;
    if spec.config_only.take() == Some(true) {
        return Err(ApiError::bad_request(
            "a configuration-only network belongs to the engine of one node; leave out --driver and --scope",
        ));
    }

    if spec.config_from().is_some() && !spec.is_of_engine() {
        return Err(ApiError::unimplemented(
            "an overlay network has the same configuration on all nodes; leave out --config-from",
        ));
    }
    Ok(())
}

/// Rejects unknown driver options. Docker ignores them, so a typo there can silently leave a network unencrypted.
fn check_options(spec: &NetworkSpec) -> Result<(), ApiError> {
    match spec
        .options
        .keys()
        .find(|name| !NETWORK_OPTIONS.contains(&name.as_str()) && *name != DIRECT_SERVER_RETURN)
    {
        None => Ok(()),
        Some(name) => Err(ApiError::bad_request(format!(
            "overlay networks have no option {}; leave it out, or use one of {}",
            truncated(name),
            NETWORK_OPTIONS.join(", ")
        ))),
    }
}

/// Rejects an MTU that is invalid or too small for the network's IP versions.
fn check_mtu(spec: &NetworkSpec) -> Result<(), String> {
    let Some(mtu) = max_mtu(&spec.options)? else {
        return Ok(());
    };

    let has_ipv6_subnet = spec
        .subnets()
        .iter()
        .any(|config| config.subnet.contains(':'));
    if spec.enable_ipv6 != Some(true) && !has_ipv6_subnet {
        return Ok(());
    }

    // This assumes an IPv4 underlay. Between nodes that use IPv6, the tunnel needs 20 bytes more.
    let inner_mtu = if spec.options.contains_key("encrypted") {
        mtu::inner_encrypted(mtu, IpVersion::V4)
    } else {
        mtu::inner(mtu, IpVersion::V4)
    };
    let missing = mtu::MIN_IPV6.saturating_sub(inner_mtu);
    if missing == 0 {
        return Ok(());
    }

    Err(format!(
        "an MTU of {mtu} is too small for IPv6 in the network: use at least {}, or leave out --ipv6",
        mtu + missing
    ))
}

/// Removes the unused networks that match the filters, and returns their names.
async fn remove_unused(
    app: &AppState,
    filters: &Filters,
    in_use: &InUseByContainers,
) -> Result<Option<Vec<String>>, ApiError> {
    let mut unused = Vec::new();
    for network in lookup::all(app) {
        if is_selected_for_prune(&network, filters)? && is_dangling(app, &network) {
            unused.push(network);
        }
    }

    let mut deleted = Vec::new();
    for network in unused {
        let Some(id) = swarm_id(&network).filter(|id| !in_use.0.contains(id)) else {
            continue;
        };
        match app
            .node
            .raw()
            .propose(Operation::RemoveNetwork { id })
            .await
        {
            Ok(_) => deleted.push(network.name),
            Err(error) if CHANGED_SINCE_CHECK.contains(&error.kind) => {}
            Err(error) => return Err(incomplete_prune(error.into(), &deleted)),
        }
    }
    Ok((!deleted.is_empty()).then_some(deleted))
}

/// Whether the network matches the filters of a prune.
pub(crate) fn is_selected_for_prune(
    network: &NetworkView,
    filters: &Filters,
) -> Result<bool, ApiError> {
    let created = network.created.parse::<Timestamp>();
    let is_old_enough = filters
        .until()?
        .is_none_or(|until| created.is_ok_and(|created| created < until));
    Ok(is_old_enough && filters.selects_for_prune(&network.labels))
}

/// Extends a prune error with the networks that had already been removed.
pub(crate) fn incomplete_prune(mut error: ApiError, deleted: &[impl Borrow<str>]) -> ApiError {
    if !deleted.is_empty() {
        let names = deleted.join(", ");
        error.message = format!(
            "only these networks were removed: {names}; {}",
            error.message
        );
    }
    error
}

/// Adds the tasks on the gateway bridge, by their IDs.
fn with_gateway_endpoints(mut bridge: NetworkView, endpoints: Vec<GatewayEndpoint>) -> NetworkView {
    let containers = bridge.containers.get_or_insert_default();

    for endpoint in endpoints {
        let Some(&IpAddr::V4(ipv4)) = endpoint.addresses.first() else {
            continue;
        };
        let ipv6 = endpoint.addresses.get(1);
        let view = ContainerView {
            endpoint_id: sha256_hex(&[endpoint.name.as_bytes(), bridge.id.as_bytes()]),
            mac_address: MacAddr::from_ipv4(ipv4).to_string(),
            ipv4_address: format!("{ipv4}/32"),
            ipv6_address: ipv6.map(|addr| format!("{addr}/128")).unwrap_or_default(),
            name: endpoint.name,
            ..ContainerView::default()
        };
        containers.insert(endpoint.task.to_string(), view);
    }
    bridge
}

/// Errors that mean a network came back into use, or was removed, after we found it unused.
const CHANGED_SINCE_CHECK: [RequestErrorKind; 2] = [
    RequestErrorKind::FailedPrecondition,
    RequestErrorKind::NotFound,
];

/// Whether this is an unused network of the swarm.
fn is_dangling(app: &AppState, network: &NetworkView) -> bool {
    let Some(id) = swarm_id(network) else {
        return false;
    };

    let unused = app.node.raw().read(|state| {
        let attached = state.attachments_in(id).next().is_some();
        state.network_users(id).is_empty() && !attached
    });
    !network.ingress && unused.unwrap_or(false)
}

fn no_container(body: &ConnectRequest) -> ApiError {
    ApiError::not_found(format!("No such container: {}", truncated(&body.container)))
}

pub(crate) const PRUNE_FILTERS: &[&str] = &["label", "label!", "until"];

/// With this option, Docker lets tasks see the addresses of their clients, as ours always do.
const DIRECT_SERVER_RETURN: &str = "dsr";

const NOT_ON_WORKERS: &str = "Cannot create a multi-host network from a worker node. Please create the network from a manager node.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_with_ipv6_need_an_mtu_that_suffices_for_it() {
        assert_eq!(check("1329", false, false), Ok(()));
        assert_eq!(check("1330", true, false), Ok(()));
        assert_eq!(check("1362", true, true), Ok(()));
        assert!(
            check("1329", true, false)
                .unwrap_err()
                .contains("use at least 1330")
        );
        assert!(
            check("1361", true, true)
                .unwrap_err()
                .contains("use at least 1362")
        );
    }

    fn check(mtu: &str, ipv6: bool, encrypted: bool) -> Result<(), String> {
        let mut spec = NetworkSpec::default();
        spec.enable_ipv6 = Some(ipv6);
        spec.options
            .insert("com.docker.network.driver.mtu".to_owned(), mtu.to_owned());
        if encrypted {
            spec.options.insert("encrypted".to_owned(), String::new());
        }
        check_mtu(&spec)
    }
}
