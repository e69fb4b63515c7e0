//! Requests to a daemon.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Mutex;

use super::{ApiError, transport, with_own_commands};
use crate::daemon_address::DaemonAddress;

/// An Engine API client for one daemon.
#[derive(Clone, Debug)]
pub struct Client {
    host: DaemonAddress,
    /// The last SSH connection, kept for reuse because opening another may prompt for a password. Other
    /// transports open one connection per request.
    idle: Arc<Mutex<Option<SendRequest<Full<Bytes>>>>>,
    /// Whether we still have to check that the server is one of our daemons.
    needs_verification: Arc<AtomicBool>,
}

impl Client {
    /// Creates a client for the daemon at `host`. No connection is made until the first request.
    pub fn new(host: DaemonAddress) -> Self {
        Self {
            host,
            idle: Arc::default(),
            needs_verification: Arc::default(),
        }
    }

    /// Like [`new`](Self::new), but all requests fail with [`ApiError::ForeignEngine`] unless the
    /// server is a daemon of this project.
    ///
    /// Use this for user-supplied addresses. `DOCKER_HOST` often points at Docker or Podman, which would
    /// carry out many of our requests on their own objects.
    pub fn verified(host: DaemonAddress) -> Self {
        Self {
            needs_verification: Arc::new(AtomicBool::new(true)),
            ..Self::new(host)
        }
    }

    /// Sends a GET request and parses the response.
    ///
    /// # Errors
    ///
    /// The request failed, or the response is not a `T`.
    pub async fn get_as<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        T::deserialize(&self.get(path).await?)
            .map_err(|error| self.malformed(&Method::GET, path, error))
    }

    /// Sends a POST request with a JSON body, and parses the response.
    ///
    /// # Errors
    ///
    /// The request failed, or the response is not a `T`.
    pub async fn post_as<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ApiError> {
        T::deserialize(&self.post(path, body).await?)
            .map_err(|error| self.malformed(&Method::POST, path, error))
    }

    /// Sends a GET request whose response is only passed on. Returns its body, or `Null` if the body is empty or not JSON.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.request(Method::GET, path, None).await
    }

    /// Sends a POST request with a JSON body.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn post(&self, path: &str, body: &impl Serialize) -> Result<Value, ApiError> {
        self.request(Method::POST, path, Some(self.json_body(path, body)?))
            .await
    }

    /// Like [`post`](Self::post) with a body that is not JSON.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn post_bytes(&self, path: &str, body: Vec<u8>) -> Result<Value, ApiError> {
        self.request(Method::POST, path, Some(body.into())).await
    }

    /// Sends a DELETE request.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn delete(&self, path: &str) -> Result<(), ApiError> {
        self.request(Method::DELETE, path, None).await.map(drop)
    }

    /// Sends a GET request and returns the response body as a stream.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn stream(&self, path: &str) -> Result<Incoming, ApiError> {
        self.request_stream(Method::GET, path, None).await
    }

    /// Like [`stream`](Self::stream), for a POST without a body.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn post_stream(&self, path: &str) -> Result<Incoming, ApiError> {
        self.request_stream(Method::POST, path, None).await
    }

    /// Like [`post`](Self::post), for a response that is not JSON.
    pub(crate) async fn post_for_bytes(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<Bytes, ApiError> {
        let body = Some(self.json_body(path, body)?);
        self.request_bytes(Method::POST, path, body).await
    }

    pub(crate) async fn get_bytes(&self, path: &str) -> Result<Bytes, ApiError> {
        self.request_bytes(Method::GET, path, None).await
    }

    async fn request_bytes(
        &self,
        method: Method,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<Bytes, ApiError> {
        let stream = self.request_stream(method.clone(), path, body).await?;
        match stream.collect().await {
            Ok(collected) => Ok(collected.to_bytes()),
            Err(source) => Err(self.broken(&method, path, source)),
        }
    }

    async fn request_stream(
        &self,
        method: Method,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<Incoming, ApiError> {
        let mut sender = self.connect(&method, path).await?;
        let response = self.send(&mut sender, &method, path, body).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }

        // For an error status, `read` returns the daemon's message as the error.
        self.read(&method, path, response).await?;
        Err(self.malformed(&method, path, "neither a stream nor an error"))
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<Value, ApiError> {
        let mut sender = self.connect(&method, path).await?;
        let response = self.send(&mut sender, &method, path, body).await?;
        let answer = self.read(&method, path, response).await;

        if matches!(self.host, DaemonAddress::Ssh(_)) {
            *self.idle.lock().await = Some(sender);
        }
        answer
    }

    async fn connect(
        &self,
        method: &Method,
        path: &str,
    ) -> Result<SendRequest<Full<Bytes>>, ApiError> {
        let idle = self.idle.lock().await.take();
        if let Some(mut sender) = idle
            && sender.ready().await.is_ok()
        {
            return Ok(sender);
        }

        let socket = transport::connect(&self.host)
            .await
            .map_err(|source| self.unreachable(source))?;
        let handshake = http1::handshake(TokioIo::new(socket)).await;
        let (mut sender, connection) =
            handshake.map_err(|source| self.broken(method, path, source))?;

        // This task drives the connection, and exits once the sender and the last body are dropped.
        tokio::spawn(connection);

        if self.needs_verification.load(Ordering::Relaxed) {
            self.verify(&mut sender).await?;
            self.needs_verification.store(false, Ordering::Relaxed);
        }
        Ok(sender)
    }

    /// Checks the server's identity on the same connection that will carry the request.
    async fn verify(&self, sender: &mut SendRequest<Full<Bytes>>) -> Result<(), ApiError> {
        let method = &Method::GET;
        let path = "/_ping";
        let response = self.send(sender, method, path, None).await?;
        let server = response
            .headers()
            .get("server")
            .and_then(|value| value.to_str().ok())
            .unwrap_or("");

        // An error with no `Server` header may come from our own listener, for example if it expects TLS, so
        // report that error instead.
        let is_anonymous_error = server.is_empty() && !response.status().is_success();
        if !server.starts_with(SERVER_PREFIX) && !is_anonymous_error {
            return Err(ApiError::ForeignEngine {
                host: self.host.clone(),
                server: server.chars().take(80).collect(),
            });
        }

        // HTTP/1 allows the next request on a connection only after this response has been read to its end.
        self.read(method, path, response).await?;
        let ready = sender.ready().await;
        ready.map_err(|source| self.broken(method, path, source))
    }

    async fn send(
        &self,
        sender: &mut SendRequest<Full<Bytes>>,
        method: &Method,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<Response<Incoming>, ApiError> {
        let request = build_request(&self.host, method, path, body)
            .map_err(|error| self.malformed(method, path, error))?;
        let response = sender.send_request(request).await;
        response.map_err(|source| self.broken(method, path, source))
    }

    async fn read(
        &self,
        method: &Method,
        path: &str,
        response: Response<Incoming>,
    ) -> Result<Value, ApiError> {
        let status = response.status();

        // Lists and backups grow with the cluster, so the response has no size limit.
        let body = response.into_body().collect().await;
        let bytes = body
            .map_err(|source| self.broken(method, path, source))?
            .to_bytes();

        let value = serde_json::from_slice::<Value>(&bytes);
        if status.is_success() {
            return Ok(value.unwrap_or_default());
        }

        let message = value
            .ok()
            .and_then(|value| Some(with_own_commands(value.get("message")?.as_str()?)))
            .unwrap_or_else(|| format!("{method} {path}: {status}"));
        Err(ApiError::Refused {
            status: status.as_u16(),
            message,
        })
    }

    fn json_body(&self, path: &str, body: &impl Serialize) -> Result<Bytes, ApiError> {
        serde_json::to_vec(body)
            .map(Bytes::from)
            .map_err(|error| self.malformed(&Method::POST, path, error))
    }

    fn unreachable(&self, source: std::io::Error) -> ApiError {
        ApiError::Unreachable {
            host: self.host.clone(),
            source,
        }
    }

    fn broken(&self, method: &Method, path: &str, source: hyper::Error) -> ApiError {
        ApiError::Broken {
            request: format!("{method} {path}"),
            host: self.host.clone(),
            source,
        }
    }

    fn malformed(&self, method: &Method, path: &str, reason: impl ToString) -> ApiError {
        ApiError::Malformed {
            request: format!("{method} {path}"),
            host: self.host.clone(),
            reason: reason.to_string(),
        }
    }
}

fn build_request(
    host: &DaemonAddress,
    method: &Method,
    path: &str,
    body: Option<Bytes>,
) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
    let host = match host {
        DaemonAddress::Tcp(address) | DaemonAddress::Tls(address, _) => address.as_str(),
        DaemonAddress::Unix(_) | DaemonAddress::Ssh(_) => "swarm-bin",
    };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", host)
        .header(
            "user-agent",
            concat!("swarm-bin/", env!("CARGO_PKG_VERSION")),
        );

    match body {
        Some(body) => request
            .header("content-type", "application/json")
            .body(Full::new(body)),
        None => request.body(Full::default()),
    }
}

/// The prefix of the `Server` header that `swarm-docker` sends.
const SERVER_PREFIX: &str = "swarm-docker/";

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_verified_client_sends_its_request_only_to_our_daemon() {
        let (result, requests) = delete_at("Server: swarm-docker/0.1.0 (linux)\r\n");
        result.unwrap();
        assert_eq!(requests, ["GET /_ping", "DELETE /networks/app"]);

        for header in ["Server: Docker/29.0.0 (linux)\r\n", ""] {
            let (result, requests) = delete_at(header);
            assert!(result.unwrap_err().to_string().contains("DOCKER_HOST"));
            assert_eq!(requests, ["GET /_ping"]);
        }
    }

    /// Removes a network at a server that responds with this header. Returns the requests it received.
    fn delete_at(header: &'static str) -> (Result<(), ApiError>, Vec<String>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sock");
        let listener = UnixListener::bind(&path).unwrap();
        let server = std::thread::spawn(move || {
            let (socket, _) = listener.accept().unwrap();
            let mut requests = Vec::new();
            for line in BufReader::new(&socket).lines().map_while(Result::ok) {
                requests.extend(line.strip_suffix(" HTTP/1.1").map(str::to_owned));
                if line.is_empty() {
                    let response = format!("HTTP/1.1 200 OK\r\n{header}Content-Length: 0\r\n\r\n");
                    (&socket).write_all(response.as_bytes()).unwrap();
                }
            }
            requests
        });

        let client = Client::verified(DaemonAddress::Unix(path));
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_io().build().unwrap();
        let result = runtime.block_on(client.delete("/networks/app"));

        // This closes the connection, which ends the server.
        drop(runtime);
        (result, server.join().unwrap())
    }
}
