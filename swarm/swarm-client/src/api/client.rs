//! Requests to a daemon, each over its own connection.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use super::{ApiError, with_own_commands};
use crate::daemon_address::DaemonAddress;

/// A client of one daemon.
#[derive(Clone, Debug)]
pub struct Client {
    host: DaemonAddress,
}

impl Client {
    /// Creates a client of the daemon that listens at `host`. It connects with the first request.
    pub const fn new(host: DaemonAddress) -> Self {
        Self { host }
    }

    /// Reads an object; `Null` if the answer is empty or not JSON.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.request(Method::GET, path, None).await
    }

    /// Creates or changes an object.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, ApiError> {
        self.request(Method::POST, path, Some(body.to_string().into()))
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

    /// Removes an object.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn delete(&self, path: &str) -> Result<(), ApiError> {
        self.request(Method::DELETE, path, None).await.map(drop)
    }

    /// Returns the body of an answer that is read while it arrives.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub async fn stream(&self, path: &str) -> Result<Incoming, ApiError> {
        let response = self.send(&Method::GET, path, None).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }

        // With this status, reading fails with the daemon's message.
        self.read(&Method::GET, path, response).await?;
        Err(self.malformed(&Method::GET, path, "neither a stream nor an error"))
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<Value, ApiError> {
        let response = self.send(&method, path, body).await?;
        self.read(&method, path, response).await
    }

    async fn send(
        &self,
        method: &Method,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<Response<Incoming>, ApiError> {
        let request = build_request(method, path, body)
            .map_err(|error| self.malformed(method, path, error))?;

        let response = match &self.host {
            DaemonAddress::Unix(socket) => {
                let stream = UnixStream::connect(socket)
                    .await
                    .map_err(|source| self.unreachable(source))?;
                exchange(stream, request).await
            }
            DaemonAddress::Tcp(address) => {
                let stream = TcpStream::connect(address)
                    .await
                    .map_err(|source| self.unreachable(source))?;
                exchange(stream, request).await
            }
        };
        response.map_err(|source| self.broken(method, path, source))
    }

    async fn read(
        &self,
        method: &Method,
        path: &str,
        response: Response<Incoming>,
    ) -> Result<Value, ApiError> {
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_BODY_LEN);
        let bytes = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => {
                // An error that is not hyper's comes from the size limit.
                return Err(match error.downcast::<hyper::Error>() {
                    Ok(source) => self.broken(method, path, *source),
                    Err(error) => self.malformed(method, path, error),
                });
            }
        };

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
    method: &Method,
    path: &str,
    body: Option<Bytes>,
) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "swarm-bin")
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

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, hyper::Error> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;

    // This task does the connection's I/O. It ends when the body has been read.
    tokio::spawn(connection);
    sender.send_request(request).await
}

/// Longer answers are refused.
const MAX_BODY_LEN: usize = 64 << 20;
