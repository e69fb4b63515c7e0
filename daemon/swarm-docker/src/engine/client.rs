//! An HTTP client for the container engine. Every request uses its own connection, so a slow one blocks no others.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use swarm_io::Spawner;
use swarm_node::runtime::EngineStatus;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::version::ApiVersion;

/// A container engine.
#[derive(Clone, Debug)]
pub(crate) struct Engine {
    status: EngineStatus,
    /// Drives the connections, which can outlive their requests.
    pub(super) tasks: Spawner,
}

impl AppState {
    /// Returns the node's engine, even if it is currently failing.
    pub(crate) fn engine(&self) -> Option<Engine> {
        Some(Engine {
            status: self.node.engine()?,
            tasks: self.tasks.clone(),
        })
    }

    /// Returns the node's engine, unless it is known to be failing.
    pub(crate) fn working_engine(&self) -> Option<Engine> {
        self.engine()
            .filter(|engine| engine.status.failure.is_none())
    }
}

impl Engine {
    /// Returns the engine's newest API version, or `None` if it has never responded.
    pub(crate) fn api_version(&self) -> Option<ApiVersion> {
        self.status.api_version.parse().ok()
    }

    pub(crate) fn socket(&self) -> &Path {
        &self.status.socket
    }

    pub(crate) fn is_older_than(&self, major: u32, minor: u32) -> bool {
        self.api_version()
            .is_some_and(|version| version < ApiVersion(major, minor))
    }

    pub(crate) fn is_podman(&self) -> bool {
        self.status.name == "Podman"
    }

    /// The details of a container; `None` if it does not exist.
    pub(crate) async fn inspect(&self, container: &str) -> Result<Option<Value>, ApiError> {
        if container.is_empty() {
            return Ok(None);
        }
        let path = format!("/containers/{}/json", encoded(container));
        unless_not_found(self.get(&path).await)
    }

    /// Kills and removes a container with its anonymous volumes, if it exists.
    pub(crate) async fn remove_container(&self, container: &str) -> Result<(), ApiError> {
        let path = format!("/containers/{}?force=1&v=1", encoded(container));
        unless_not_found(self.call(Method::DELETE, &path, None).await).map(drop)
    }

    /// Fetches JSON, turning an error status into an `Err`.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.call(Method::GET, path, None).await
    }

    /// Sends a request of our own in the engine's newest API version, turning an error status into an `Err`.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, ApiError> {
        read_json(self.request(method, path, body).await?).await
    }

    /// Sends `connect` or `disconnect` for an engine network.
    pub(crate) async fn change_network(
        &self,
        network: &str,
        action: &str,
        body: &Value,
    ) -> Result<(), ApiError> {
        let path = format!("/networks/{}/{action}", encoded(network));
        let response = self.request(Method::POST, &path, Some(body)).await?;

        // Don't parse a successful response, because Podman's is not JSON.
        if response.status().is_success() {
            return Ok(());
        }
        read_json(response).await.map(drop)
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, ApiError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, "application/json")
            .body(body.map_or_else(Body::empty, |json| json.to_string().into()))
            .map_err(|_| ApiError::bad_request(format!("invalid path {}", truncated(path))))?;

        self.send(self.connect().await?, request).await
    }

    pub(super) async fn connect(&self) -> Result<SendRequest<Body>, ApiError> {
        let stream = UnixStream::connect(&self.status.socket)
            .await
            .map_err(|error| self.unavailable(error))?;

        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|error| self.unavailable(error))?;
        self.tasks
            .spawn("engine connection", connection.with_upgrades());
        Ok(sender)
    }

    /// Sends a request and waits for the response headers.
    ///
    /// No fixed timeout would do, as `docker stop` or a prune can take hours. Instead we wait for as long as
    /// the engine responds to pings.
    pub(super) async fn send(
        &self,
        mut connection: SendRequest<Body>,
        mut request: Request,
    ) -> Result<Response, ApiError> {
        // HTTP/1.1 requires a `Host` header even on a unix socket, and hyper's low-level client does not add one.
        request.headers_mut().insert(header::HOST, HOST);

        tokio::select! {
            response = connection.send_request(request) => {
                let response = response.map_err(|error| self.unavailable(error))?;
                Ok(response.map(Body::new))
            }
            () = self.until_silent() => Err(self.unavailable("it does not answer")),
        }
    }

    /// Returns once the engine fails to respond to a ping. The first ping is delayed, so quick requests cause none.
    async fn until_silent(&self) {
        loop {
            sleep(PING_INTERVAL).await;
            if !matches!(timeout(PING_TIMEOUT, self.ping()).await, Ok(Some(()))) {
                return;
            }
        }
    }

    async fn ping(&self) -> Option<()> {
        let request = Request::get("/_ping")
            .header(header::HOST, HOST)
            .body(Body::empty())
            .ok()?;

        let mut connection = self.connect().await.ok()?;
        connection.send_request(request).await.ok().map(drop)
    }

    fn unavailable(&self, reason: impl Display) -> ApiError {
        let socket = self.status.socket.display();
        let text = format!(
            "cannot use the container engine at {socket}: {reason}. Start or restart it; commands \
             for the swarm do not need it"
        );
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text)
    }
}

/// Reads a JSON response, treating an empty body as `null`. Engine errors keep their status and message.
pub(crate) async fn read_json(response: Response) -> Result<Value, ApiError> {
    let status = response.status();
    let bytes = timeout(READ_TIMEOUT, to_bytes(response.into_body(), MAX_JSON_LEN)).await;
    let Ok(Ok(bytes)) = bytes else {
        return Err(bad_answer("incomplete"));
    };

    let json = serde_json::from_slice::<Value>(&bytes);
    if status.is_client_error() || status.is_server_error() {
        let json = json.unwrap_or_default();
        let message = match json.get("message").and_then(Value::as_str) {
            Some(message) => message.to_owned(),
            None => truncated(String::from_utf8_lossy(&bytes).trim()),
        };
        return Err(ApiError::new(status, message));
    }

    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    json.map_err(|_| bad_answer("not JSON"))
}

/// Escapes a name for a path or a query.
pub(crate) fn encoded(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Percent-decodes a path segment.
pub(crate) fn decoded(segment: &str) -> String {
    percent_encoding::percent_decode_str(segment)
        .decode_utf8_lossy()
        .into_owned()
}

fn unless_not_found(answer: Result<Value, ApiError>) -> Result<Option<Value>, ApiError> {
    match answer {
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(None),
        answer => answer.map(Some),
    }
}

fn bad_answer(what: &str) -> ApiError {
    let text = format!("the container engine's response is {what}");
    ApiError::new(StatusCode::BAD_GATEWAY, text)
}

const HOST: HeaderValue = HeaderValue::from_static("docker");
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for reading a JSON body once the headers have arrived.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// For scale, a list of 10,000 containers is about 20 MB.
const MAX_JSON_LEN: usize = 64 << 20;
