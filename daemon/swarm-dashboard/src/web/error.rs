//! API error responses.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use swarm_state::RequestError;

/// An HTTP error with a `{"message": "…"}` body for the dashboard to display.
#[derive(Debug)]
pub(super) struct ApiError {
    status: StatusCode,
    message: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { status, message }
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let status = StatusCode::from_u16(error.kind.http_status());
        Self::new(
            status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            error.message,
        )
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(json!({"message": self.message}))).into_response()
    }
}

impl From<swarm_node::Error> for ApiError {
    fn from(error: swarm_node::Error) -> Self {
        let status = error
            .http_status()
            .and_then(|status| StatusCode::from_u16(status).ok());
        Self::new(
            status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            format!("{error:#}"),
        )
    }
}
