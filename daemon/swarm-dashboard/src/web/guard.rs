//! Middleware for authentication, `Host` validation and security headers.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use super::Token;
use super::error::ApiError;

/// Rejects requests without a valid token.
///
/// The token is deliberately not a cookie. Browsers send `localhost` cookies to every port, and can
/// attach them to cross-site requests.
pub(super) async fn require_token(
    State(token): State<Token>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if !has_token(&request, &token) {
        return Err(ApiError::new(StatusCode::UNAUTHORIZED, NEEDS_TOKEN));
    }
    Ok(next.run(request).await)
}

/// Sets the status of the HTML document to 401 if the token is wrong. The document holds no data, and is sent
/// anyway so that the page can explain the refusals of the API.
pub(super) async fn report_wrong_token(
    State(token): State<Token>,
    request: Request,
    next: Next,
) -> Response {
    let is_authorized = has_token(&request, &token);
    let mut response = next.run(request).await;
    if !is_authorized {
        *response.status_mut() = StatusCode::UNAUTHORIZED;
    }
    response
}

/// Blocks DNS rebinding attacks, in which another site points its own name at the loopback address.
pub(super) async fn require_loopback_host(
    request: Request,
    next: Next,
) -> Result<Response, (StatusCode, &'static str)> {
    // Plain text, because it is a person who reads this in place of the page.
    if !names_loopback(request.headers()) {
        return Err((
            StatusCode::FORBIDDEN,
            "the host in the URL must be localhost or a loopback address; from another computer, use `ssh -L`",
        ));
    }
    Ok(next.run(request).await)
}

pub(super) async fn add_security_headers(response: Response) -> Response {
    let texts = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"), // the URL contains the token
        (header::CACHE_CONTROL, "no-store"),
    ];
    let headers = texts.map(|(name, value)| (name, HeaderValue::from_static(value)));
    (headers, response).into_response()
}

/// Returns `true` if the `Host` header is a loopback address, `localhost` or one of its subdomains,
/// or is absent.
///
/// An attacker's DNS server cannot define these names, so the check protects a loopback listener
/// from DNS rebinding.
pub fn names_loopback(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST) else {
        return true; // HTTP/1.0, which no browser speaks
    };
    let Ok(authority) = Authority::try_from(host.as_bytes()) else {
        return false;
    };

    let host = authority.host().trim_matches(['[', ']']);
    match host.parse::<IpAddr>() {
        Ok(address) => address.is_loopback(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

fn has_token(request: &Request, token: &Token) -> bool {
    presented_token(request).is_some_and(|presented| token.matches(presented))
}

/// Extracts the token from the `Authorization` header, falling back to the query string.
fn presented_token(request: &Request) -> Option<&str> {
    if let Some(value) = request.headers().get(header::AUTHORIZATION) {
        return value.to_str().ok()?.strip_prefix("Bearer ");
    }

    request
        .uri()
        .query()?
        .split('&')
        .find_map(|parameter| parameter.strip_prefix("token="))
}

const NEEDS_TOKEN: &str = "the token is missing or wrong: open `/?token=TOKEN`. \
    `swarm-bin demo --keep` prints the whole URL; at each start, a daemon writes a new token to the file web-token of its data directory";

/// Allows same-origin resources only, and uses Trusted Types to stop strings from being interpreted
/// as HTML or script.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";
