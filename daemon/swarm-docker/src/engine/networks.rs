//! Combines the engine's networks with those of the swarm.
//!
//! These functions run before the handlers in [`networks`](crate::api::handlers::networks) and before the read
//! barrier, so the engine's networks also work without a quorum.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderName, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use ipnet::IpNet;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use swarm_api::{NetworkView, NetworksPruned};
use swarm_state::spec::{LabelPlace, NetworkSpec, ServiceSpec};

use super::client::encoded;
use super::{Engine, decoded, instances, json_request, read_json, read_request};
use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::{BODY_LIMIT, Params, read_body};
use crate::api::handlers::networks::lookup::{GATEWAY_BRIDGE, ask_leader, find_own, is_predefined};
use crate::api::handlers::networks::{PRUNE_FILTERS, incomplete_prune, is_selected_for_prune};
use crate::api::json;
use crate::api::version::ApiVersion;
use crate::engine::attached;
use crate::engine::lookup::QUERY_TIMEOUT;
use crate::engine::network_lookup::{Meaning, Purpose, is_local, resolve};

/// Routes a `/networks` request to the engine, to our own handlers, or to both.
pub(crate) async fn combine(
    State(app): State<AppState>,
    params: Params,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let path = request.uri().path().to_owned();
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    if let (&Method::GET, ["networks", term]) = (request.method(), segments.as_slice()) {
        return inspect(&app, &decoded(term), params.text("scope"), request, next).await;
    }

    let Some(engine) = app.engine() else {
        return Ok(next.run(request).await);
    };
    match (request.method().clone(), segments.as_slice()) {
        (Method::GET, ["networks"]) => list(&app, &engine, request, next).await,
        (Method::POST, ["networks", "create"]) => create(&app, &engine, request, next).await,
        (Method::POST, ["networks", "prune"]) if params.text("scope") == "swarm" => {
            attached::catch_up(&app).await;
            instances::remove(&app, &engine, request, |request| next.run(request)).await
        }
        (Method::POST, ["networks", "prune"]) => {
            attached::catch_up(&app).await;
            let prune_both = |request| async {
                let pruned = prune(&app, &engine, &params, request, next).await;
                pruned.into_response()
            };
            instances::remove(&app, &engine, request, prune_both).await
        }
        (Method::DELETE, ["networks", term]) => {
            let purpose = match params.text("scope") {
                "swarm" => Purpose::UseInSwarm,
                _ => Purpose::Remove,
            };
            let meaning = resolve(&app, &decoded(term), purpose).await?;
            remove(&app, &engine, meaning, request, next).await
        }
        (Method::POST, ["networks", term, action @ ("connect" | "disconnect")]) => {
            attached::change_network(&app, &engine, &decoded(term), action, request).await
        }

        // These are our extensions, which change an overlay network.
        (Method::POST, ["networks", term, _]) => {
            resolve(&app, &decoded(term), Purpose::UseInSwarm).await?;
            Ok(next.run(request).await)
        }
        _ => Ok(next.run(request).await),
    }
}

/// Refuses a service that names a local network, which the handler could take for an ID prefix in the swarm.
pub(crate) async fn check_service(
    State(app): State<AppState>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (parts, body) = request.into_parts();
    let bytes = read_body(&parts, body, BODY_LIMIT).await?;

    // The handler reports a malformed body.
    if let Ok(spec) = json::from_slice::<ServiceSpec>(&bytes) {
        for network in spec.task_networks() {
            resolve(&app, &network.target, Purpose::UseInSwarm).await?;
        }
    }
    Ok(next.run(Request::from_parts(parts, bytes.into())).await)
}

async fn inspect(
    app: &AppState,
    term: &str,
    scope: &str,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let purpose = match scope {
        "swarm" => Purpose::UseInSwarm,
        "local" => Purpose::InspectLocal,
        _ => Purpose::Inspect,
    };

    match (resolve(app, term, purpose).await?, app.engine()) {
        (Meaning::OfEngine(_), Some(engine)) => {
            // If a container has just exited, its pause container may still be in the network.
            attached::catch_up(app).await;
            forward_without_pause_containers(app, &engine, request).await
        }
        (Meaning::Own(own), Some(engine)) if instances::find(app, &own.id).is_some() => {
            let mut network = read_json(next.run(request).await).await?;
            let added = instances::add_to_network(app, &engine, &mut network).await;
            attached::replace_pause_containers(app, &mut network);
            Ok((added.is_err().then_some(INCOMPLETE), Json(network)).into_response())
        }
        (Meaning::OfLeader(_), _) if scope == "local" => {
            Err(ApiError::not_found(format!("network {term} not found")))
        }
        (Meaning::OfLeader(network), _) => Ok(Json(network).into_response()),
        _ => Ok(next.run(request).await),
    }
}

async fn remove(
    app: &AppState,
    engine: &Engine,
    meaning: Meaning,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    // A container that has just exited may still be attached, which would make the removal fail.
    attached::catch_up(app).await;

    match meaning {
        Meaning::OfEngine(_) => engine.forward(request).await,
        Meaning::Own(network) if network.driver == "overlay" => Ok(next.run(request).await),
        Meaning::Own(_) | Meaning::OfLeader(_) | Meaning::Unknown => {
            instances::remove(app, engine, request, |request| next.run(request)).await
        }
    }
}

async fn forward_without_pause_containers(
    app: &AppState,
    engine: &Engine,
    request: Request,
) -> Result<Response, ApiError> {
    let response = engine.forward(request).await?;
    if response.status() != StatusCode::OK {
        return Ok(response);
    }

    let mut network = read_json(response).await?;
    attached::replace_pause_containers(app, &mut network);
    Ok(Json(network).into_response())
}

/// Lists both sets of networks. If the engine is down we still return ours, because `stack deploy` depends on
/// this call.
async fn list(
    app: &AppState,
    engine: &Engine,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (own, request) = run_own::<Vec<NetworkView>>(request, next).await?;
    let of_engine =
        async { read_json::<Vec<NetworkView>>(engine.fetch_part(request).await?).await };
    let of_engine = engine.within(QUERY_TIMEOUT, of_engine).await;
    let warning = of_engine.is_err().then_some(INCOMPLETE);

    // Hide the networks of the engine's own swarm, and its `docker_gwbridge` if we list one with the same name.
    let has_gateway = app.node.raw().gateway_network().is_some();
    let mut all = of_engine.unwrap_or_default();
    all.retain(|network| is_local(network) && !(has_gateway && network.name == GATEWAY_BRIDGE));

    // An instance is only listed if it has outlived the swarm's network.
    all.retain(|network| {
        !instances::is_instance(network) || instances::find(app, &network.name).is_none()
    });

    // The engine knows more about `bridge`, `host` and `none` than we do.
    for network in own {
        let name = &network.name;
        if !is_predefined(name) || all.iter().all(|network| network.name != *name) {
            all.push(network);
        }
    }
    Ok((warning, Json(all)).into_response())
}

async fn create(
    app: &AppState,
    engine: &Engine,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    // Rebuild the request first, so that it is passed on as the client spelled it.
    let (parts, mut body) = read_request::<serde_json::Value>(request).await?;

    // Before API 1.44, Docker allows two networks with the same name by default, and newer clients no longer object.
    if let Some(fields) = body.as_object_mut()
        && parts
            .extensions
            .get()
            .is_none_or(|client: &ApiVersion| *client >= ApiVersion(1, 44))
    {
        fields.insert("CheckDuplicate".to_owned(), true.into());
    }
    let request = json_request(parts, &body);
    json::restore_case(&mut body);
    let body = NetworkSpec::deserialize(&body)?;

    let name = body.name.as_str();
    let is_of_swarm = body.driver == "overlay" || body.scope == "swarm";
    if is_of_swarm || name == GATEWAY_BRIDGE {
        return Ok(next.run(request).await);
    }

    // A bridge with the name of an overlay network would hide it from this node's containers.
    let has_name = |network: NetworkView| network.name == name;
    if !is_predefined(name)
        && (find_own(app, name).is_some_and(has_name)
            || ask_leader(app, name)
                .await
                .is_ok_and(|found| found.is_some_and(has_name)))
    {
        let text = format!("network with name {name} already exists");
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }
    if engine.is_podman() && (body.config_only == Some(true) || body.config_from().is_some()) {
        return Err(ApiError::unimplemented(
            "Podman has no configuration-only networks; give the network itself its --subnet and --opt",
        ));
    }

    check_subnets(app, &body)?;
    super::labels::check_all(&body.labels, LabelPlace::Other)?;
    let response = engine.forward(request).await?;
    let has_failed = response.status().is_client_error() || response.status().is_server_error();
    if !has_failed || body.driver.is_empty() || body.is_of_engine() {
        return Ok(response);
    }

    // The file may have been written for another overlay, such as Weave Net, whose plugin the engine asks for.
    let mut error = read_json::<()>(response)
        .await
        .expect_err("the status is an error");
    error.message += "; for a network between the swarm's nodes, use the driver overlay";
    Err(error)
}

/// Rejects subnets that overlap with our gateway bridge, as Docker does for its own `docker_gwbridge`. The engine
/// avoids our subnet when it picks one itself, but does not check one that the client has chosen.
fn check_subnets(app: &AppState, body: &NetworkSpec) -> Result<(), ApiError> {
    let Some(gateway) = app.node.raw().gateway_network() else {
        return Ok(());
    };
    let gateway = IpNet::V4(gateway.trunc());

    for config in body.subnets() {
        if let Ok(subnet) = config.subnet.parse::<IpNet>()
            && (subnet.contains(&gateway) || gateway.contains(&subnet))
        {
            return Err(ApiError::forbidden(format!(
                "Pool overlaps with other one on this address space: {GATEWAY_BRIDGE} has the \
                 subnet {gateway}; use a --subnet other than {subnet}"
            )));
        }
    }
    Ok(())
}

async fn prune(
    app: &AppState,
    engine: &Engine,
    params: &Params,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (own, request) = run_own::<NetworksPruned>(request, next).await?;
    let of_engine = prune_engine(app, engine, params, request);
    let of_engine = engine.within(PRUNE_TIMEOUT, of_engine).await;
    let of_engine = of_engine.map_err(|mut error| {
        let deleted: Vec<&str> = own.networks_deleted.iter().map(String::as_str).collect();
        error.message = format!("the engine's networks were not pruned: {}", error.message);
        incomplete_prune(error, &deleted)
    })?;

    let mut networks_deleted = own.networks_deleted;
    networks_deleted.extend(of_engine);
    Ok(Json(NetworksPruned {
        networks_deleted,
        ..NetworksPruned::default()
    })
    .into_response())
}

/// Removes the engine's unused networks, and returns their names.
///
/// The instances of the swarm's networks stay, because stopped containers refer to them. The node removes those
/// itself when their time has come.
async fn prune_engine(
    app: &AppState,
    engine: &Engine,
    params: &Params,
    request: Request,
) -> Result<Vec<String>, ApiError> {
    let networks: Vec<NetworkView> = engine.get("/networks").await?;
    if !networks
        .iter()
        .any(|network| instances::is_needed(app, network))
    {
        let pruned: NetworksPruned = read_json(engine.fetch_part(request).await?).await?;
        return Ok(pruned.networks_deleted);
    }

    // The filter `label!` cannot exempt them, because Docker only spares what has all of its values.
    let filters = params.filters(PRUNE_FILTERS)?;
    let mut deleted = Vec::new();
    for network in networks {
        let is_exempt = instances::is_needed(app, &network)
            || network.config_only
            || is_predefined(&network.name)
            || !is_local(&network);
        if is_exempt || !is_selected_for_prune(&network, &filters)? {
            continue;
        }

        // Given an ID, Podman would remove a network that is in use. Given a name, it refuses like Docker.
        let term = if engine.is_podman() {
            &network.name
        } else {
            &network.id
        };
        match engine
            .call(Method::DELETE, &format!("/networks/{}", encoded(term)))
            .await
        {
            Ok(()) => deleted.push(network.name),
            Err(error) if error.is_inconclusive() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(deleted)
}

/// Runs the request on our handlers. Returns their answer, and the request once more for the engine.
async fn run_own<T: DeserializeOwned + Default>(
    request: Request,
    next: Next,
) -> Result<(T, Request), ApiError> {
    let (parts, body) = request.into_parts();
    let own = read_json(next.run(Request::from_parts(parts.clone(), body)).await).await?;
    Ok((own, Request::from_parts(parts, Body::empty())))
}

const INCOMPLETE: [(HeaderName, &str); 1] = [(
    header::WARNING,
    r#"199 - "the networks of the container engine are missing""#,
)];
const PRUNE_TIMEOUT: Duration = Duration::from_secs(60);
