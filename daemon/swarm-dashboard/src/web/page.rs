//! The dashboard's top-level router.

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::routing::get;

use super::{Token, assets, guard};

/// Returns a router that serves the dashboard. `api` supplies the data, and is usually
/// [`api(node)`](super::api()).
///
/// Requests must be addressed to `localhost` or a loopback address. Everything except the static
/// document and assets also requires `token`.
pub fn page(api: Router, token: Token) -> Router {
    let report_wrong_token = from_fn_with_state(token.clone(), guard::report_wrong_token);

    Router::new()
        .nest("/api", api)
        .route_layer(from_fn_with_state(token, guard::require_token))
        .route("/", get(assets::document).route_layer(report_wrong_token))
        .route("/assets/{*path}", get(assets::file))
        .layer(from_fn(guard::require_loopback_host))
        .layer(map_response(guard::add_security_headers))
}
