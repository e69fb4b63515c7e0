//! Query parameters and request bodies, parsed as Docker does.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use swarm_state::Timestamp;

use crate::api::error::{ApiError, truncated};
use crate::api::filters::Filters;
use crate::api::json;
use crate::api::schema::{Specification, remove_unknown_fields};
use crate::clock;

/// The query parameters. If one is repeated, the last value is used.
#[derive(Clone, Debug, Default)]
pub(crate) struct Params(BTreeMap<String, String>);

impl Params {
    /// Returns a parameter, or an empty string if it is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a boolean parameter. As in Docker, all values are true except for "", 0, no, false
    /// and none.
    pub(crate) fn flag(&self, name: &str) -> bool {
        let text = self.text(name).trim().to_ascii_lowercase();
        !matches!(text.as_str(), "" | "0" | "no" | "false" | "none")
    }

    /// Returns a time; `None` if the parameter is absent.
    pub(crate) fn time(&self, name: &str) -> Result<Option<Timestamp>, ApiError> {
        let text = self.text(name);
        if text.is_empty() {
            return Ok(None);
        }

        let Some(time) = clock::parse_time(text) else {
            return Err(ApiError::bad_request(format!(
                "invalid {name} '{}': use seconds since 1970, or RFC 3339 such as 2026-11-22T03:01:51Z",
                truncated(text)
            )));
        };
        Ok(Some(time))
    }

    /// Returns the version of the object that an update is based on.
    pub(crate) fn version(&self, kind: &str) -> Result<u64, ApiError> {
        let text = self.text("version");
        text.parse().map_err(|_| {
            ApiError::bad_request(format!("invalid {kind} version '{}'", truncated(text)))
        })
    }

    /// Parses the `filters` parameter, rejecting keys that are not in `known`.
    pub(crate) fn filters(&self, known: &[&str]) -> Result<Filters, ApiError> {
        Filters::parse(self.text("filters"), known)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Params {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
        let Query(pairs) = pairs.map_err(|error| ApiError::bad_request(error.body_text()))?;
        Ok(Self(pairs.into_iter().collect()))
    }
}

/// A request body in JSON.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Body<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let RawBody(bytes) = RawBody::from_request(request, &()).await?;
        Ok(Self(json::from_slice(&bytes)?))
    }
}

/// A request body in JSON that is not parsed yet.
#[derive(Clone, Debug)]
pub(crate) struct RawBody(pub(crate) Bytes);

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let (parts, body) = request.into_parts();
        let bytes = read_body(&parts, body, BODY_LIMIT).await?;
        if bytes.is_empty() {
            return Err(ApiError::bad_request(
                "invalid JSON: got EOF while reading request body",
            ));
        }

        // The media type may be followed by parameters, such as `; charset=utf-8`.
        let content_type = parts
            .headers
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
        let media_type = content_type.split(';').next().map(str::trim);
        if media_type != Some("application/json") {
            return Err(ApiError::bad_request(format!(
                "unsupported Content-Type header ({content_type}): must be 'application/json'"
            )));
        }
        Ok(Self(bytes.into()))
    }
}

/// A request body that will be stored in the cluster state. Unknown fields are dropped, as in Docker, and
/// known fields that we would not honour are rejected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec<T>(pub(crate) T);

impl<S: Send + Sync, T: Specification> FromRequest<S> for Spec<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let Body(mut value) = Body::from_request(request, state).await?;
        remove_unknown_fields(&mut value, T::TYPE);
        let spec = T::deserialize(&value)?;
        spec.refuse_unsupported()?;
        Ok(Self(spec))
    }
}

/// A request extension through which handlers report how much of the body they have buffered.
#[derive(Clone)]
pub(crate) struct BodyMeter(pub(crate) Arc<dyn Fn(usize) + Send + Sync>);

/// Buffers a request body of at most `limit` bytes. The size is reported to the server, which disconnects
/// slow clients when too much is buffered in total.
pub(crate) async fn read_body(
    request: &Parts,
    body: axum::body::Body,
    limit: usize,
) -> Result<Vec<u8>, ApiError> {
    let meter = request.extensions.get::<BodyMeter>();
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();

    while let Some(chunk) = chunks.next().await {
        let chunk = chunk
            .map_err(|error| ApiError::bad_request(format!("incomplete request body: {error}")))?;
        if bytes.len() + chunk.len() > limit {
            let text = "http: request body too large";
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }

        bytes.extend_from_slice(&chunk);
        if let Some(BodyMeter(report)) = meter {
            report(bytes.len());
        }
    }
    Ok(bytes)
}

/// Maximum size of a request body. The largest valid one contains a config of 1000 KiB in base 64.
pub(crate) const BODY_LIMIT: usize = 4 << 20;
