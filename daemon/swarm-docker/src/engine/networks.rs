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
use swarm_state::spec::{LabelPlace, NetworkSpec};

use super::{Engine, decoded, instances, json_request, read_json, read_request};
use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::Params;
use crate::api::handlers::networks::incomplete_prune;
use crate::api::handlers::networks::lookup::{GATEWAY_BRIDGE, ask_leader, find_own, is_predefined};
use crate::api::version::ApiVersion;
use crate::engine::attached;
use crate::engine::lookup::{QUERY_TIMEOUT, is_local, is_of_engine};

/// Routes a `/networks` request to the engine, to our own handlers, or to both.
pub(crate) async fn combine(
    State(app): State<AppState>,
    params: Params,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let Some(engine) = app.engine() else {
        return Ok(next.run(request).await);
    };

    let path = request.uri().path().to_owned();
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    match (request.method().clone(), segments.as_slice()) {
        (Method::GET, ["networks"]) => list(&app, &engine, request, next).await,
        (Method::POST, ["networks", "create"]) => create(&app, &engine, request, next).await,
        (Method::POST, ["networks", "prune"]) if params.text("scope") == "swarm" => {
            attached::catch_up(&app).await;
            instances::remove(&app, &engine, request, |request| next.run(request)).await
        }
        (Method::POST, ["networks", "prune"]) => {
            attached::catch_up(&app).await;
            let prune_both =
                |request| async { prune(&app, &engine, request, next).await.into_response() };
            instances::remove(&app, &engine, request, prune_both).await
        }
        (Method::GET | Method::DELETE, ["networks", term])
            if params.text("scope") != "swarm" && is_of_engine(&app, &decoded(term)).await? =>
        {
            // If a container has just exited, its pause container may still be in the network.
            attached::catch_up(&app).await;
            forward_without_pause_containers(&app, &engine, request).await
        }
        (Method::GET, ["networks", term]) if instances::find(&app, &decoded(term)).is_some() => {
            let mut network = read_json(next.run(request).await).await?;
            let added = instances::add_to_network(&app, &engine, &mut network).await;
            attached::replace_pause_containers(&app, &mut network);
            Ok((added.is_err().then_some(INCOMPLETE), Json(network)).into_response())
        }

        // A container that has just exited may still be attached, which would make the removal fail.
        (Method::DELETE, ["networks", term]) => {
            attached::catch_up(&app).await;
            if find_own(&app, &decoded(term)).is_some_and(|network| network.driver == "overlay") {
                return Ok(next.run(request).await);
            }
            instances::remove(&app, &engine, request, |request| next.run(request)).await
        }
        (Method::POST, ["networks", term, action @ ("connect" | "disconnect")]) => {
            let term = &decoded(term);

            // Always send these to the engine. The lookup would not find them in Podman, where they are network modes
            // rather than networks.
            let is_mode = matches!(term.as_str(), "host" | "none");
            if !is_mode
                && !instances::provide(&app, term).await?
                && !is_of_engine(&app, term).await?
            {
                return attached::change_network(&app, term, action, request).await;
            }
            let response =
                attached::change_engine_network(&app, &engine, term, action, request).await?;

            // Podman responds with a plain `OK`, which clients would try to parse as JSON.
            if response.status().is_success() {
                return Ok(StatusCode::OK.into_response());
            }
            Ok(response)
        }
        _ => Ok(next.run(request).await),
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
    let (own, of_engine) =
        ask_both::<Vec<NetworkView>>(engine, request, next, QUERY_TIMEOUT).await?;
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
    crate::api::json::restore_case(&mut body);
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
            || ask_leader(app, name).await.is_some_and(has_name))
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
    engine.forward(request).await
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
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (own, of_engine) = ask_both::<NetworksPruned>(engine, request, next, PRUNE_TIMEOUT).await?;
    let of_engine = of_engine.map_err(|mut error| {
        let deleted: Vec<&str> = own.networks_deleted.iter().map(String::as_str).collect();
        error.message = format!("the engine's networks were not pruned: {}", error.message);
        incomplete_prune(error, &deleted)
    })?;

    // An unused instance comes back on demand, so its network has not been deleted.
    let mut networks_deleted = own.networks_deleted;
    for name in of_engine.networks_deleted {
        if !networks_deleted.contains(&name) && instances::find(app, &name).is_none() {
            networks_deleted.push(name);
        }
    }
    Ok(Json(NetworksPruned {
        networks_deleted,
        ..NetworksPruned::default()
    })
    .into_response())
}

/// Runs the request on our handlers and then on the engine. Only our own failure is fatal.
async fn ask_both<T: DeserializeOwned + Default>(
    engine: &Engine,
    request: Request,
    next: Next,
    engine_timeout: Duration,
) -> Result<(T, Result<T, ApiError>), ApiError> {
    let (parts, body) = request.into_parts();
    let own = read_json(next.run(Request::from_parts(parts.clone(), body)).await).await?;

    let request = Request::from_parts(parts, Body::empty());
    let of_engine = async { read_json(engine.fetch_part(request).await?).await };
    Ok((own, engine.within(engine_timeout, of_engine).await))
}

const INCOMPLETE: [(HeaderName, &str); 1] = [(
    header::WARNING,
    r#"199 - "the networks of the container engine are missing""#,
)];
const PRUNE_TIMEOUT: Duration = Duration::from_secs(60);
