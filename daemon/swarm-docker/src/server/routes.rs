//! The routes of the API.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::{any, get, post};
use swarm_dashboard::{metrics, web};
use swarm_state::object::{Config, Secret};
use swarm_state::spec::NodeRole;

use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::{
    api::{
        events,
        handlers::{
            attachments, backup, diagnosis, ipam, logs, networks, nodes, secrets, services, swarm,
            tasks, unsupported,
        },
    },
    engine::{self, compatibility, containers, distribution},
    server::{system, turns::take_turn},
};

/// Returns all routes, without the prefix `/v1.NN`.
pub(crate) fn routes(app: AppState) -> Router {
    Router::new()
        .merge(swarm_routes())
        .merge(service_routes(&app))
        .merge(secret_routes())
        .route_layer(from_fn_with_state(app.clone(), read_barrier))
        // The barrier only applies to the routes above. The following ones have their own, do not
        // read the swarm's state, or must answer without a quorum.
        .merge(network_routes(&app))
        .merge(system_routes(&app))
        .merge(membership_routes())
        .merge(attachment_routes())
        .merge(diagnosis_routes())
        .nest("/web", web::api(app.node.clone())) // extension
        .route("/configs/create", post(secrets::create::<Config>))
        .route("/secrets/create", post(secrets::create::<Secret>))
        .merge(container_routes())
        .merge(engine_routes(&app))
        .route_layer(from_fn_with_state(app.clone(), compatibility::keep_meaning))
        .fallback(unsupported::page_not_found)
        .method_not_allowed_fallback(unsupported::page_not_found)
        .with_state(app)
}

/// Makes reads linearizable: a manager answers only after it has applied all committed changes.
/// Without a quorum, the request fails.
async fn read_barrier(
    State(app): State<AppState>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    app.node.raw().wait_for_role(NodeRole::Manager).await;

    // Workers have no state to wait for.
    if app.is_manager() {
        app.node.raw().read_barrier().await?;
    }
    Ok(next.run(request).await)
}

fn system_routes(app: &AppState) -> Router<AppState> {
    let with_engine = from_fn_with_state(app.clone(), engine::events::combine);
    Router::new()
        .route("/_ping", get(system::ping).head(system::ping_head))
        .route("/version", get(system::version))
        .route("/info", get(system::info))
        .merge(metrics::router(app.node.clone())) // extension
        .route("/events", get(events::events).route_layer(with_engine))
}

fn membership_routes() -> Router<AppState> {
    Router::new()
        .route("/swarm/init", post(swarm::init))
        .route("/swarm/join", post(swarm::join))
        .route("/swarm/leave", post(swarm::leave))
        .route("/swarm/unlock", post(swarm::unlock))
        .route("/swarm/backup", post(backup::backup)) // extension
        .route("/swarm/restore", post(backup::restore)) // extension
}

/// Attachment routes, all of which are our own extensions.
fn attachment_routes() -> Router<AppState> {
    Router::new()
        .route(
            "/attachments",
            get(attachments::list)
                .post(attachments::attach)
                .delete(attachments::detach),
        )
        .route("/attachments/check", get(attachments::check))
        .route("/attachments/ready", post(attachments::set_ready))
        .route("/attachments/drain", post(attachments::drain))
        .route(
            "/attachments/host/{network}",
            post(attachments::expose).delete(attachments::unexpose),
        )
        .route("/attachments/networks", post(attachments::ensure_network))
        .route("/attachments/networks/{network}", get(attachments::network))
}

/// Diagnosis routes, all of which are our own extensions.
fn diagnosis_routes() -> Router<AppState> {
    Router::new()
        .route("/diagnosis", get(diagnosis::swarm))
        .route("/diagnosis/map", get(diagnosis::map))
        .route("/diagnosis/policies", get(diagnosis::policies))
        .route("/diagnosis/node", get(diagnosis::node))
        .route("/diagnosis/trace", post(diagnosis::trace))
        .route("/diagnosis/workloads/{name}", get(diagnosis::workload))
}

fn swarm_routes() -> Router<AppState> {
    Router::new()
        .route("/swarm", get(swarm::inspect))
        .route("/swarm/update", post(swarm::update))
        .route("/swarm/unlockkey", get(swarm::unlock_key))
        .route("/nodes", get(nodes::list))
        .route("/nodes/{id}", get(nodes::inspect).delete(nodes::remove))
        .route("/nodes/{id}/update", post(nodes::update))
}

fn network_routes(app: &AppState) -> Router<AppState> {
    Router::new()
        .route("/networks", get(networks::list))
        .route("/networks/create", post(networks::create))
        .route("/networks/prune", post(networks::prune))
        .route(
            "/networks/{id}",
            get(networks::inspect).delete(networks::remove),
        )
        .route("/networks/{id}/connect", post(networks::connect))
        .route("/networks/{id}/disconnect", post(networks::disconnect))
        .route("/networks/{id}/policy-default", post(networks::set_default)) // extension
        .route("/networks/{id}/grow", post(networks::grow)) // extension
        .route("/networks/{id}/rotate-keys", post(networks::rotate_keys)) // extension
        .route("/ipam/audit", get(ipam::audit)) // extension
        .route("/ipam/explain", get(ipam::explain)) // extension
        .route_layer(from_fn_with_state(app.clone(), read_barrier))
        // A later layer runs first, so requests for the engine's networks never wait for the barrier.
        .route_layer(from_fn_with_state(app.clone(), engine::networks::combine))
        .route_layer(from_fn_with_state(Arc::default(), take_turn))
}

fn service_routes(app: &AppState) -> Router<AppState> {
    let check_networks = from_fn_with_state(app.clone(), engine::networks::check_service);
    Router::new()
        .route("/services", get(services::list))
        .route(
            "/services/create",
            post(services::create).route_layer(check_networks.clone()),
        )
        .route(
            "/services/{id}",
            get(services::inspect).delete(services::remove),
        )
        .route(
            "/services/{id}/update",
            post(services::update).route_layer(check_networks),
        )
        .route("/services/{id}/logs", get(logs::service_logs))
        .route("/tasks", get(tasks::list))
        .route("/tasks/{id}", get(tasks::inspect))
        .route("/tasks/{id}/logs", get(logs::task_logs))
}

fn secret_routes() -> Router<AppState> {
    Router::new()
        .route("/secrets", get(secrets::list::<Secret>))
        .route(
            "/secrets/{id}",
            get(secrets::inspect::<Secret>).delete(secrets::remove::<Secret>),
        )
        .route("/secrets/{id}/update", post(secrets::update::<Secret>))
        .route("/configs", get(secrets::list::<Config>))
        .route(
            "/configs/{id}",
            get(secrets::inspect::<Config>).delete(secrets::remove::<Config>),
        )
        .route("/configs/{id}/update", post(secrets::update::<Config>))
}

fn container_routes() -> Router<AppState> {
    Router::new()
        .route("/containers/json", get(containers::list))
        .route("/containers/create", post(containers::create))
        .route("/containers/prune", post(containers::prune))
        .route("/containers/{*rest}", any(containers::request))
        .route("/system/df", get(containers::disk_usage))
        .route("/distribution/{*rest}", get(distribution::inspect))
        .route_layer(from_fn_with_state(Arc::default(), take_turn))
}

/// Routes that are forwarded to the engine. The handlers only run on a node that has none.
fn engine_routes(app: &AppState) -> Router<AppState> {
    Router::new()
        .route("/images/json", get(unsupported::empty_list))
        .route("/images/search", get(unsupported::other))
        .route("/images/prune", post(unsupported::prune))
        .route("/images/{*rest}", any(unsupported::image))
        .route("/volumes", get(unsupported::volume_list))
        .route("/volumes/prune", post(unsupported::prune))
        .route("/volumes/{*rest}", any(unsupported::volume))
        .route("/plugins", get(unsupported::empty_list))
        .route("/plugins/{*rest}", any(unsupported::plugin))
        .route("/auth", post(unsupported::other))
        .route("/build", post(unsupported::other))
        .route("/build/prune", post(unsupported::prune))
        .route("/build/cancel", post(unsupported::other))
        .route("/commit", post(unsupported::other))
        .route("/session", post(unsupported::other))
        .route("/grpc", post(unsupported::other))
        .route("/exec/{*rest}", any(unsupported::other))
        .route_layer(from_fn(unsupported::drain_body))
        .route_layer(from_fn_with_state(app.clone(), engine::forward_or))
}
