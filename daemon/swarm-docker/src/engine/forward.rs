//! Forwards a client's request to the engine. Bodies are streamed in both directions, without a
//! limit.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest as _, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::Response;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{self, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::Engine;
use super::upload::Upload;
use crate::api::app::workers::EngineCall;
use crate::api::error::ApiError;
use crate::api::version::ApiVersion;
use crate::api::{extract, handlers::unsupported};

impl Engine {
    /// Returns the engine's response, whatever its status. If the engine switches protocols, as it does for
    /// `exec` and BuildKit, the two connections are spliced together.
    pub(crate) async fn forward(&self, mut request: Request) -> Result<Response, ApiError> {
        let connection = match self.connect().await {
            Ok(connection) => connection,
            Err(error) => {
                unsupported::drain(request.into_body()).await;
                return Err(error);
            }
        };

        // The upgrade handle has to be taken now, because the request is moved into `send`.
        let client = upgrade::on(&mut request);
        *request.uri_mut() = self.uri_for(&request)?;
        request.headers_mut().remove(header::EXPECT);
        if !request.headers().contains_key(header::UPGRADE) {
            remove_connection_headers(request.headers_mut());
        }

        let tasks = self.tasks.clone();
        let request = request.map(|body| Body::new(Upload { body, tasks }));
        let mut response = self.send(connection, request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let joined = join_upgraded(client, upgrade::on(&mut response));
            self.tasks.spawn("upgraded connection", joined);
        } else {
            remove_connection_headers(response.headers_mut());
        }

        // Podman sometimes responds with HTTP/1.0, which would rule out chunked encoding towards the client.
        *response.version_mut() = axum::http::Version::HTTP_11;
        Ok(response)
    }

    /// Like [`forward`](Self::forward), for a container's worker to run when the time has come.
    pub(crate) fn forward_later(&self, request: Request) -> EngineCall {
        let engine = self.clone();
        Box::pin(async move { engine.forward(request).await })
    }

    /// Fetches the engine's part of a response that we merge with the swarm's: networks or events.
    ///
    /// A client that is too old for the engine still gets that part, because these objects have kept their
    /// fields. For other requests the version decides what they mean, such as which volumes are pruned, so
    /// [`forward`](Self::forward) passes the engine's refusal on.
    pub(crate) async fn fetch_part(&self, mut request: Request) -> Result<Response, ApiError> {
        if let Some(version) = request.extensions_mut().get_mut::<ApiVersion>()
            && let Some(oldest) = self.min_api_version()
        {
            *version = oldest.max(*version);
        }

        // We parse the response, so the client must not choose its format.
        request.headers_mut().clear();
        self.forward(request).await
    }

    /// The path with the client's API version, or with the engine's if that is older. The request has been
    /// [made to mean the same](super::compatibility) in both.
    fn uri_for(&self, request: &Request) -> Result<Uri, ApiError> {
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str());

        let prefix = match request.extensions().get::<ApiVersion>() {
            Some(&client) => format!("/v{}", client.min(self.api_version().unwrap_or(client))),
            None => String::new(),
        };
        Uri::try_from(prefix + path).map_err(|_| ApiError::bad_request("the path is too long"))
    }
}

/// Reads the JSON body of a request that may be forwarded later with [`json_request`].
pub(crate) async fn read_request<T: DeserializeOwned>(
    request: Request,
) -> Result<(Parts, T), ApiError> {
    let (parts, body) = request.into_parts();
    let extract::RawBody(bytes) =
        extract::RawBody::from_request(Request::from_parts(parts.clone(), body), &()).await?;

    let json = serde_json::from_slice(&bytes)
        .map_err(|error| ApiError::bad_request(format!("invalid JSON: {error}")))?;
    Ok((parts, json))
}

/// Rebuilds a client's request with a new JSON body.
pub(crate) fn json_request(mut parts: Parts, json: &impl Serialize) -> Request {
    let body = serde_json::to_vec(json).expect("the API's objects have only strings as keys");
    parts.headers.remove(header::TRANSFER_ENCODING);
    let len = HeaderValue::from(body.len());
    parts.headers.insert(header::CONTENT_LENGTH, len);
    Request::from_parts(parts, Body::from(body))
}

/// Replaces query parameters of a request. Empty values remove them.
pub(crate) fn with_params(mut request: Request, params: &[(&str, &str)]) -> Request {
    let present = request.uri().query().unwrap_or_default();
    let kept = form_urlencoded::parse(present.as_bytes())
        .filter(|(name, _)| params.iter().all(|(replaced, _)| replaced != name));

    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(kept)
        .extend_pairs(params.iter().filter(|(_, value)| !value.is_empty()))
        .finish();
    if let Ok(uri) = format!("{}?{query}", request.uri().path()).parse() {
        *request.uri_mut() = uri;
    }
    request
}

/// Removes hop-by-hop headers (RFC 9110 §7.6.1). hyper sets its own for the next hop.
fn remove_connection_headers(headers: &mut HeaderMap) {
    headers.remove(header::CONNECTION);
    headers.remove(header::TRANSFER_ENCODING);
    headers.remove("keep-alive");
}

async fn join_upgraded(client: OnUpgrade, engine: OnUpgrade) {
    if let (Ok(client), Ok(engine)) = tokio::join!(client, engine) {
        join(TokioIo::new(client), TokioIo::new(engine)).await;
    }
}

/// Copies in both directions until the engine's output ends.
///
/// EOF on the input is a half-close, so `docker exec -i … cat < file` still receives its output. An input
/// error must not cut off the output either, as [`io::copy_bidirectional`] would when a process exits without
/// reading all its input.
async fn join(client: impl AsyncRead + AsyncWrite, engine: impl AsyncRead + AsyncWrite) {
    let (from_client, mut to_client) = io::split(client);
    let (from_engine, mut to_engine) = io::split(engine);
    let mut from_client = BufReader::with_capacity(COPY_BUFFER_LEN, from_client);
    let mut from_engine = BufReader::with_capacity(COPY_BUFFER_LEN, from_engine);

    let mut input = std::pin::pin!(async {
        let _ = io::copy_buf(&mut from_client, &mut to_engine).await;
        let _ = to_engine.shutdown().await;
        // Discard any further input, so that the client is never blocked in a write.
        let _ = io::copy_buf(&mut from_client, &mut io::sink()).await;
    });
    let mut output = std::pin::pin!(async {
        let _ = io::copy_buf(&mut from_engine, &mut to_client).await;
        let _ = to_client.shutdown().await;
    });

    tokio::select! {
        () = &mut input => output.await,
        // Keep draining for a while, because closing with unread input sends a reset that discards output in
        // flight.
        () = &mut output => drop(timeout(LINGER, input).await),
    }
}

/// The engines write 32 KiB at a time, and a smaller buffer would take several system calls for each piece.
const COPY_BUFFER_LEN: usize = 64 << 10;
/// Time for the client to close its connection after the last output.
const LINGER: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::UnixStream;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn output_follows_the_end_of_the_input() {
        let (mut client, near) = UnixStream::pair().unwrap();
        let (far, mut engine) = UnixStream::pair().unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(join(near, far));

        client.write_all(b"input").await.unwrap();
        client.shutdown().await.unwrap();
        let mut text = String::new();
        engine.read_to_string(&mut text).await.unwrap();
        engine.write_all(b" and output").await.unwrap();
        drop(engine);

        client.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "input and output");
    }

    #[test]
    fn parameters_are_replaced_added_and_removed() {
        let request = Request::get("/a?keep=%7B&limit=1&all=0").body(Body::empty());
        let changes = [("limit", ""), ("all", "1"), ("new", "a b")];
        let changed = with_params(request.unwrap(), &changes);
        assert_eq!(changed.uri(), "/a?keep=%7B&all=1&new=a+b");
    }
}
