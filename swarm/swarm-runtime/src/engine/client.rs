//! A minimal Engine API client. Each request has its own connection and timeout.

use std::{fmt, future::pending, io, path::PathBuf, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, Fuse, FutureExt};
use http_body_util::{BodyExt, Full};
use hyper::{Method, StatusCode, body::Incoming, header};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{net::UnixStream, time::timeout};

use crate::task_runtime::RuntimeError;

/// An engine's socket and the API version to use with it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Client {
    pub(super) socket: PathBuf,
    /// `None` until it is negotiated.
    pub(super) version: Option<ApiVersion>,
}

/// The minor API version, such as 41 for `1.41`.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct ApiVersion(pub(super) u32);

/// A request that is not sent yet.
pub(super) struct Request<'a> {
    client: &'a Client,
    method: Method,
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    timeout: Duration,
}

/// A streaming response body. Dropping it closes the connection.
pub(super) struct BodyReader {
    body: Incoming,
    connection: Connection,
    buffer: BytesMut,
}

/// The I/O half of one request. It is driven by whoever awaits the response, so no task is spawned.
struct Connection(Fuse<BoxFuture<'static, ()>>);

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    /// The request was not sent.
    #[error("cannot connect to the container engine: {0}")]
    Connect(#[source] io::Error),
    /// The engine may still execute the request.
    #[error("the container engine has not answered within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The engine may have executed the request.
    #[error("invalid or incomplete response from the container engine: {0}")]
    Protocol(String),
    /// The engine rejected the request.
    #[error("{message}")]
    Refused { status: StatusCode, message: String },
}

impl Client {
    pub(super) fn get(&self, path: &str) -> Request<'_> {
        self.request(Method::GET, path)
    }

    pub(super) fn post(&self, path: &str) -> Request<'_> {
        self.request(Method::POST, path)
    }

    pub(super) fn delete(&self, path: &str) -> Request<'_> {
        self.request(Method::DELETE, path)
    }

    fn request(&self, method: Method, path: &str) -> Request<'_> {
        let prefix = self.version.map(|version| format!("/v{version}"));
        Request {
            client: self,
            method,
            target: prefix.unwrap_or_default() + &percent_encode(path),
            headers: Vec::new(),
            body: Bytes::new(),
            timeout: DEFAULT_TIMEOUT,
        }
    }
}

impl ApiVersion {
    pub(super) fn parse(text: &str) -> Option<Self> {
        text.strip_prefix("1.")?.parse().ok().map(Self)
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

impl Request<'_> {
    pub(super) fn query(mut self, key: &str, value: impl ToString) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        let value = percent_encode(&value.to_string());
        self.target += &format!("{separator}{key}={value}");
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub(super) fn json(self, body: &Value) -> Self {
        self.body("application/json", body.to_string().into_bytes())
    }

    pub(super) fn body(mut self, content_type: &str, body: Vec<u8>) -> Self {
        self.body = body.into();
        self.header("Content-Type", content_type)
    }

    pub(super) const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends the request and reads the whole response.
    pub(super) async fn send(self) -> Result<Bytes, ApiError> {
        let limit = self.timeout;
        let answer = timeout(limit, async { self.exchange().await?.read_all().await });
        answer.await.unwrap_or(Err(ApiError::Timeout(limit)))
    }

    /// Sends the request and parses the response as JSON.
    pub(super) async fn parse<T: DeserializeOwned>(self) -> Result<T, ApiError> {
        serde_json::from_slice(&self.send().await?).map_err(protocol_error)
    }

    /// Like [`parse`](Self::parse); `None` if the object does not exist.
    pub(super) async fn find<T: DeserializeOwned>(self) -> Result<Option<T>, ApiError> {
        match self.parse().await {
            Err(error) if error.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Sends the request and streams the body. The timeout covers only the response headers.
    pub(super) async fn stream(self) -> Result<BodyReader, ApiError> {
        let limit = self.timeout;
        let answer = timeout(limit, self.exchange()).await;
        answer.unwrap_or(Err(ApiError::Timeout(limit)))
    }

    async fn exchange(self) -> Result<BodyReader, ApiError> {
        let mut request = hyper::Request::builder()
            .method(self.method)
            .uri(self.target)
            .header(header::HOST, "engine");
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(self.body)).map_err(protocol_error)?;

        let socket = UnixStream::connect(&self.client.socket)
            .await
            .map_err(ApiError::Connect)?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await;
        let (mut sender, connection) = handshake.map_err(protocol_error)?;
        let mut connection = Connection(connection.map(drop).boxed().fuse());

        // hyper does no I/O unless the connection is polled. We poll it alongside the response
        // rather than spawning it, so that dropping the request closes the socket.
        let response = connection
            .drive(sender.send_request(request))
            .await
            .map_err(protocol_error)?;
        let status = response.status();
        let body = BodyReader {
            body: response.into_body(),
            connection,
            buffer: BytesMut::new(),
        };
        if status.is_success() {
            return Ok(body);
        }

        let message = error_message(&body.read_all().await?);
        Err(ApiError::Refused { status, message })
    }
}

impl Connection {
    async fn drive<T>(&mut self, answer: impl Future<Output = T>) -> T {
        let io = async {
            // Once the connection closes, `answer` resolves with the remaining bytes or an error.
            (&mut self.0).await;
            pending().await
        };
        tokio::select! {
            biased;
            answer = answer => answer,
            never = io => never,
        }
    }
}

impl BodyReader {
    /// Reads a line including its line feed, or `None` at EOF. Lines longer than `max_len` are split.
    pub(super) async fn line(&mut self, max_len: usize) -> Result<Option<Bytes>, ApiError> {
        loop {
            if let Some(end) = self
                .buffer
                .iter()
                .take(max_len)
                .position(|byte| *byte == b'\n')
            {
                return Ok(Some(self.take(end + 1)));
            }
            if self.buffer.len() >= max_len || !self.fill().await? {
                let rest = self.take(max_len);
                return Ok((!rest.is_empty()).then_some(rest));
            }
        }
    }

    /// The next message of a stream with one JSON object per line. Skips other lines.
    pub(super) async fn message<T: DeserializeOwned>(&mut self) -> Result<Option<T>, ApiError> {
        while let Some(line) = self.line(MAX_MESSAGE_LEN).await? {
            if let Ok(message) = serde_json::from_slice(&line) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Reads one frame of multiplexed container output, returning the stream number and the data.
    pub(super) async fn frame(&mut self) -> Result<Option<(u8, Bytes)>, ApiError> {
        loop {
            if let Some((&[stream, _, _, _, a, b, c, d], rest)) = self.buffer.split_first_chunk() {
                let len = u32::from_be_bytes([a, b, c, d]) as usize;
                if len > MAX_MESSAGE_LEN {
                    return Err(protocol_error(format!("a frame of {len} bytes")));
                }
                if rest.len() >= len {
                    self.take(FRAME_HEADER_LEN);
                    return Ok(Some((stream, self.take(len))));
                }
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    async fn read_all(mut self) -> Result<Bytes, ApiError> {
        while self.fill().await? {
            if self.buffer.len() > MAX_ANSWER_LEN {
                return Err(protocol_error(format!(
                    "the body exceeds {MAX_ANSWER_LEN} bytes"
                )));
            }
        }
        Ok(self.buffer.freeze())
    }

    fn take(&mut self, max_len: usize) -> Bytes {
        let len = max_len.min(self.buffer.len());
        self.buffer.split_to(len).freeze()
    }

    /// Reads more of the body into the buffer. Returns `false` at EOF.
    async fn fill(&mut self) -> Result<bool, ApiError> {
        let Some(frame) = self.connection.drive(self.body.frame()).await else {
            return Ok(false);
        };
        if let Some(data) = frame.map_err(protocol_error)?.data_ref() {
            self.buffer.extend_from_slice(data);
        }
        Ok(true)
    }
}

impl ApiError {
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == StatusCode::NOT_FOUND)
    }

    /// Whether the engine may have executed the request, or still might.
    pub(super) const fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Timeout(_) | Self::Protocol(_))
    }
}

/// Returns a closure that wraps an error with `what` the request was meant to do.
pub(super) fn engine_error<E: ToString>(what: &'static str) -> impl FnOnce(E) -> RuntimeError {
    move |error| RuntimeError::Engine {
        what,
        reason: error.to_string(),
    }
}

fn error_message(body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Answer {
        message: String,
    }

    match serde_json::from_slice(body) {
        Ok(Answer { message }) => message,
        Err(_) => String::from_utf8_lossy(body).trim().to_owned(),
    }
}

fn protocol_error(error: impl ToString) -> ApiError {
    ApiError::Protocol(error.to_string())
}

fn percent_encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"/:@-_.".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded += &format!("%{byte:02X}");
        }
    }
    encoded
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for creating or starting a container, which may involve populating a volume.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(300);

const FRAME_HEADER_LEN: usize = 8;
const MAX_MESSAGE_LEN: usize = 1 << 20;
const MAX_ANSWER_LEN: usize = 64 << 20;
