//! The container engine as the handlers see it: requests go through [`Client`], and fail with Docker's errors.

use std::{fmt::Display, path::Path, time::Duration};

use axum::{
    body::{Body, Bytes, to_bytes},
    extract::Request,
    http::{Method, StatusCode, Uri},
    response::Response,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use swarm_api::{ConnectRequest, ContainerDetails, ContainerSummary, NetworkView};
use swarm_io::{
    Spawner,
    engine::{Client, EngineError, MAX_ANSWER_LEN, Sender, error_message},
};
use swarm_node::runtime::EngineStatus;
use tokio::time::{sleep, timeout};

use crate::api::{
    app::AppState,
    error::{ApiError, truncated},
    version::ApiVersion,
};

/// A container engine.
#[derive(Clone, Debug)]
pub(crate) struct Engine {
    status: EngineStatus,
    client: Client,
    /// Runs what outlives a request, such as an upgraded connection.
    pub(super) tasks: Spawner,
}

impl AppState {
    /// Returns the node's engine, even if it is currently failing.
    pub(crate) fn engine(&self) -> Option<Engine> {
        let status = self.node.raw().engine()?;
        Some(Engine {
            client: Client {
                socket: status.socket.clone(),
                version: None,
            },
            status,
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

    /// Returns the oldest API version that the engine accepts, if it is known.
    pub(crate) fn min_api_version(&self) -> Option<ApiVersion> {
        self.status.min_api_version.parse().ok()
    }

    /// Returns the major version of the engine, if it is Podman.
    pub(super) fn podman_version(&self) -> Option<u32> {
        if !self.is_podman() {
            return None;
        }

        let (major, _) = self.status.version.split_once('.')?;
        major.parse().ok()
    }

    pub(super) fn name_and_version(&self) -> String {
        format!("{} {}", self.status.name, self.status.version)
    }

    pub(crate) fn socket(&self) -> &Path {
        &self.status.socket
    }

    pub(crate) fn is_older_than(&self, major: u32, minor: u32) -> bool {
        self.api_version()
            .is_some_and(|version| version < ApiVersion(major, minor))
    }

    /// The major and minor version of the engine itself, with zeros for what is not known.
    pub(crate) fn release(&self) -> (u32, u32) {
        let mut numbers = self
            .status
            .version
            .split('.')
            .map_while(|part| part.parse().ok());
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }

    pub(super) const fn has_authorization_plugins(&self) -> bool {
        self.status.has_authorization_plugins
    }

    pub(crate) fn is_podman(&self) -> bool {
        self.status.name == "Podman"
    }

    /// Fails quickly if the engine is known to be failing. It gets one ping first, because the node takes a
    /// moment to notice that it is back.
    pub(crate) async fn check(&self) -> Result<(), ApiError> {
        let Some(failure) = &self.status.failure else {
            return Ok(());
        };

        // Whatever answers at this socket has not proved to be an engine, and may even be this daemon.
        if self.api_version().is_none() {
            let text = format!("cannot use the container engine at {failure}");
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text));
        }

        let ping = self
            .client
            .get("/_ping")
            .timeout(CHECK_TIMEOUT)
            .send()
            .await;
        ping.map(drop).map_err(|error| self.api_error(error))
    }

    /// Limits the time for a part of a request that also concerns the swarm.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        self.check().await?;
        timeout(limit, request)
            .await
            .map_err(|_| self.unavailable(SILENT))?
    }

    /// The details of a container; `None` if it does not exist.
    pub(crate) async fn inspect(
        &self,
        container: &str,
    ) -> Result<Option<ContainerDetails>, ApiError> {
        if container.is_empty() {
            return Ok(None);
        }
        let path = format!("/containers/{}/json", encoded(container));
        unless_not_found(self.get(&path).await)
    }

    /// All containers, including stopped and hidden ones.
    pub(crate) async fn containers(&self) -> Result<Vec<ContainerSummary>, ApiError> {
        self.get("/containers/json?all=1").await
    }

    /// The network with this name or ID.
    pub(crate) async fn network(&self, term: &str) -> Result<NetworkView, ApiError> {
        self.get(&format!("/networks/{}", encoded(term))).await
    }

    /// Kills and removes a container with its anonymous volumes, if it exists.
    pub(crate) async fn remove_container(&self, container: &str) -> Result<(), ApiError> {
        let path = format!("/containers/{}?v=1&force=1", encoded(container));
        unless_not_found(self.call(Method::DELETE, &path).await).map(drop)
    }

    /// Removes a container after another failure, which is the one that the client is told about.
    pub(crate) async fn discard_container(&self, container: &str) {
        if let Err(error) = self.remove_container(container).await {
            tracing::warn!(
                container,
                error = error.message,
                "cannot remove a container"
            );
        }
    }

    /// Fetches JSON, turning an error status into an `Err`.
    pub(crate) async fn get<T: DeserializeOwned + Default>(
        &self,
        path: &str,
    ) -> Result<T, ApiError> {
        parse_json(&self.request(Method::GET, path, None).await?)
    }

    /// Sends a request of our own in the engine's newest API version, turning an error status into an `Err`.
    pub(crate) async fn call(&self, method: Method, path: &str) -> Result<(), ApiError> {
        self.request(method, path, None).await.map(drop)
    }

    /// Sends `connect` or `disconnect` for an engine network.
    pub(crate) async fn change_network(
        &self,
        network: &str,
        action: &str,
        body: &ConnectRequest,
    ) -> Result<(), ApiError> {
        let path = format!("/networks/{}/{action}", encoded(network));

        // Don't parse a successful response, because Podman's is not JSON.
        self.request(Method::POST, &path, Some(serde_json::to_vec(body)?))
            .await
            .map(drop)
    }

    /// Sends `connect` through Podman's own API, which has more options.
    pub(crate) async fn connect_with_libpod(
        &self,
        network: &str,
        body: &impl Serialize,
    ) -> Result<(), ApiError> {
        let path = format!("/v4.0.0/libpod/networks/{}/connect", encoded(network));
        self.request(Method::POST, &path, Some(serde_json::to_vec(body)?))
            .await
            .map(drop)
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Bytes, ApiError> {
        if path.parse::<Uri>().is_err() {
            return Err(ApiError::bad_request(format!(
                "invalid path {}",
                truncated(path)
            )));
        }

        let mut request = self.client.request(method, path).timeout(Duration::MAX);
        if let Some(body) = body {
            request = request.body("application/json", body);
        }

        let reader = match self.while_responsive(request.stream()).await {
            // The container has already been started or stopped.
            Err(error) if error.status == StatusCode::NOT_MODIFIED => return Ok(Bytes::new()),
            reader => reader?,
        };
        read_in_time(reader.read_all()).await
    }

    pub(super) async fn connect(&self) -> Result<Sender<Body>, ApiError> {
        let connected = self.client.connect().await;
        connected.map_err(|error| self.api_error(error))
    }

    /// Sends a client's request and waits for the response headers.
    pub(super) async fn send(
        &self,
        connection: Sender<Body>,
        request: Request,
    ) -> Result<Response, ApiError> {
        let response = self.while_responsive(connection.send(request)).await?;
        Ok(response.map(Body::new))
    }

    /// Waits for as long as the engine responds to pings. No fixed timeout would do, as `docker stop` or a prune can
    /// take hours.
    async fn while_responsive<T>(
        &self,
        response: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<T, ApiError> {
        tokio::select! {
            response = response => response.map_err(|error| self.api_error(error)),
            () = self.until_silent() => Err(self.unavailable(SILENT)),
        }
    }

    /// Returns once the engine fails to respond to a ping. The first ping is delayed, so quick requests cause none.
    async fn until_silent(&self) {
        loop {
            sleep(PING_INTERVAL).await;
            let ping = self.client.get("/_ping").timeout(PING_TIMEOUT).send().await;
            if !matches!(ping, Ok(_) | Err(EngineError::Refused { .. })) {
                return;
            }
        }
    }

    fn api_error(&self, error: EngineError) -> ApiError {
        match error {
            EngineError::Connect(reason) => self.unavailable(reason),
            EngineError::Timeout(_) => self.unavailable(SILENT),
            EngineError::Protocol(reason) => self.unavailable(reason),
            EngineError::Refused { status, message } => ApiError::new(status, message),
        }
    }

    fn unavailable(&self, reason: impl Display) -> ApiError {
        let socket = self.status.socket.display();
        let text = format!(
            "cannot use the container engine at {socket}: {reason}. Start or restart it; most commands \
             for the swarm do not need it"
        );
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text)
    }
}

/// Reads a JSON response, treating an empty body and `null` as the default. Engine errors keep their status and message.
pub(crate) async fn read_json<T: DeserializeOwned + Default>(
    response: Response,
) -> Result<T, ApiError> {
    let status = response.status();
    let bytes = read_in_time(to_bytes(response.into_body(), MAX_ANSWER_LEN)).await?;
    if status.is_client_error() || status.is_server_error() {
        return Err(ApiError::new(status, error_message(&bytes)));
    }
    parse_json(&bytes)
}

async fn read_in_time<E>(body: impl Future<Output = Result<Bytes, E>>) -> Result<Bytes, ApiError> {
    match timeout(READ_TIMEOUT, body).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(_)) | Err(_) => Err(bad_answer("incomplete")),
    }
}

fn parse_json<T: DeserializeOwned + Default>(bytes: &[u8]) -> Result<T, ApiError> {
    if matches!(bytes.trim_ascii(), b"" | b"null") {
        return Ok(T::default());
    }
    serde_json::from_slice(bytes).map_err(|error| bad_answer(&format!("invalid: {error}")))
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

pub(super) fn unless_not_found<T>(answer: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match answer {
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(None),
        answer => answer.map(Some),
    }
}

fn bad_answer(what: &str) -> ApiError {
    let text = format!("the container engine's response is {what}");
    ApiError::new(StatusCode::BAD_GATEWAY, text)
}

const SILENT: &str = "it does not answer";
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for reading a JSON body once the headers have arrived.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
