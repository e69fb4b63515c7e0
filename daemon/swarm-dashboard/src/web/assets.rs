//! Static assets, embedded in the binary without a build step.

use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse};

pub(super) async fn document() -> Html<&'static str> {
    Html(include_str!("assets/index.html"))
}

pub(super) async fn file(Path(path): Path<String>) -> Result<impl IntoResponse, StatusCode> {
    let found = FILES.iter().find(|(name, _)| *name == path);
    let (_, content) = found.ok_or(StatusCode::NOT_FOUND)?;

    let content_type = match path.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Ok(([(header::CONTENT_TYPE, content_type)], *content))
}

macro_rules! files {
    ($($path:literal,)*) => {
        &[$(($path, include_str!(concat!("assets/", $path))),)*]
    };
}

/// The assets as `(path, content)` pairs.
const FILES: &[(&str, &str)] = files![
    "api.js",
    "app.js",
    "dom.js",
    "feed.js",
    "format.js",
    "freshness.js",
    "health.js",
    "icon.svg",
    "route.js",
    "search.js",
    "selections.js",
    "store.js",
    "style.css",
    "views/demo.js",
    "views/findings.js",
    "views/frame.js",
    "views/link-graph.js",
    "views/links.js",
    "views/map.js",
    "views/network-map.js",
    "views/networks.js",
    "views/nodes.js",
    "views/parts.js",
    "views/policies.js",
    "views/services.js",
    "views/trace.js",
];
