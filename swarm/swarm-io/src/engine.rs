//! The client for the API of Docker or Podman. Each request has its own connection and timeout.

use std::{
    error::Error,
    fmt,
    future::poll_fn,
    io,
    path::PathBuf,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, Fuse, FusedFuture, FutureExt};
use http_body_util::{BodyExt, Full};
use hyper::{
    Method, Response, StatusCode,
    body::{Body, Frame, Incoming, SizeHint},
    client::conn::http1,
    header,
};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{net::UnixStream, time::timeout};

use crate::paced_socket::PacedSocket;

/// An engine's socket and the API version to use with it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Client {
    /// The path of the engine's unix socket.
    pub socket: PathBuf,
    /// `None` until it is negotiated.
    pub version: Option<ApiVersion>,
}

/// The minor API version, such as 41 for `1.41`.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ApiVersion(pub u32);

/// A request that is not sent yet.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "may hold credentials")]
pub struct Request<'a> {
    client: &'a Client,
    method: Method,
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    timeout: Duration,
}

/// A connection that is ready for one request with a body of type `B`.
#[expect(missing_debug_implementations, reason = "holds a boxed future")]
pub struct Sender<B> {
    requests: http1::SendRequest<B>,
    connection: Connection,
}

/// The body of a response. Dropping it closes the connection.
#[expect(missing_debug_implementations, reason = "holds a boxed future")]
pub struct ResponseBody {
    body: Incoming,
    connection: Connection,
}

/// Splits a streaming response body into lines or frames.
#[expect(missing_debug_implementations, reason = "holds a boxed future")]
pub struct BodyReader {
    body: ResponseBody,
    buffer: BytesMut,
}

/// The I/O half of one request. It is driven by whoever awaits the response rather than by a task of its own, so
/// that dropping the request closes the socket.
struct Connection(Fuse<BoxFuture<'static, ()>>);

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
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
    Refused {
        /// Any status but 2xx.
        status: StatusCode,
        /// The explanation in the body.
        message: String,
    },
}

impl Client {
    /// Begins a `GET` request. The path is percent-encoded here.
    pub fn get(&self, path: &str) -> Request<'_> {
        self.request(Method::GET, &percent_encode(path))
    }

    /// Like [`get`](Self::get), for `POST`.
    pub fn post(&self, path: &str) -> Request<'_> {
        self.request(Method::POST, &percent_encode(path))
    }

    /// Like [`get`](Self::get), for `DELETE`.
    pub fn delete(&self, path: &str) -> Request<'_> {
        self.request(Method::DELETE, &percent_encode(path))
    }

    /// Begins a request for a path and query that are already percent-encoded.
    pub fn request(&self, method: Method, target: &str) -> Request<'_> {
        let prefix = self.version.map(|version| format!("/v{version}"));
        Request {
            client: self,
            method,
            target: prefix.unwrap_or_default() + target,
            headers: Vec::new(),
            body: Bytes::new(),
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Opens a connection for a request that is passed on as it is, and may switch protocols.
    pub async fn connect<B>(&self) -> Result<Sender<B>, EngineError>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Error + Send + Sync,
    {
        let socket = UnixStream::connect(&self.socket)
            .await
            .map_err(EngineError::Connect)?;
        let (requests, connection) = http1::handshake(TokioIo::new(PacedSocket::new(socket)))
            .await
            .map_err(protocol_error)?;
        Ok(Sender {
            requests,
            connection: Connection(connection.with_upgrades().map(drop).boxed().fuse()),
        })
    }
}

impl<B: Body + 'static> Sender<B> {
    /// Sends the request and waits, without a timeout, for the response headers. Any status counts as success.
    pub async fn send(
        mut self,
        mut request: hyper::Request<B>,
    ) -> Result<Response<ResponseBody>, EngineError> {
        // HTTP/1.1 requires a `Host` header even on a unix socket, and hyper's low-level client does not add one.
        request
            .headers_mut()
            .insert(header::HOST, header::HeaderValue::from_static("docker"));

        // The query, the headers and the body can all contain credentials.
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        tracing::trace!(%method, path, "asking the engine");

        let mut connection = self.connection;
        let mut response = pin!(self.requests.send_request(request));
        let response = poll_fn(|context| {
            connection.drive(context);
            response.as_mut().poll(context)
        })
        .await;
        match &response {
            Ok(response) => {
                let status = response.status().as_u16();
                tracing::debug!(%method, path, status, "the engine has answered");
            }
            Err(error) => tracing::debug!(%method, path, %error, "the engine has not answered"),
        }
        let response = response.map_err(protocol_error)?;

        // The last thing that the connection does is to hand its socket over for the new protocol.
        if response.status() == StatusCode::SWITCHING_PROTOCOLS && !connection.0.is_terminated() {
            (&mut connection.0).await;
        }
        Ok(response.map(|body| ResponseBody { body, connection }))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        // The I/O comes first, so that data which has already arrived is returned without waiting.
        self.connection.drive(context);
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl ApiVersion {
    /// Parses a version such as `1.41`.
    pub fn parse(text: &str) -> Option<Self> {
        text.strip_prefix("1.")?.parse().ok().map(Self)
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

impl Request<'_> {
    /// Appends a parameter, percent-encoding its value.
    pub fn query(mut self, key: &str, value: impl ToString) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        let value = percent_encode(&value.to_string());
        self.target += &format!("{separator}{key}={value}");
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Sets a JSON body.
    pub fn json(self, body: &impl Serialize) -> Self {
        let body = serde_json::to_vec(body).expect("the API's objects have only strings as keys");
        self.body("application/json", body)
    }

    /// Sets the body and its type.
    pub fn body(mut self, content_type: &str, body: Vec<u8>) -> Self {
        self.body = body.into();
        self.header("Content-Type", content_type)
    }

    /// Replaces the default timeout of 30 seconds.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends the request and reads the whole response.
    pub async fn send(self) -> Result<Bytes, EngineError> {
        let limit = self.timeout;
        let answer = timeout(limit, async { self.exchange().await?.read_all().await });
        answer.await.unwrap_or(Err(EngineError::Timeout(limit)))
    }

    /// Sends the request and parses the response as JSON.
    pub async fn parse<T: DeserializeOwned>(self) -> Result<T, EngineError> {
        serde_json::from_slice(&self.send().await?).map_err(protocol_error)
    }

    /// Like [`parse`](Self::parse); `None` if the object does not exist.
    pub async fn find<T: DeserializeOwned>(self) -> Result<Option<T>, EngineError> {
        match self.parse().await {
            Err(error) if error.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Sends the request and streams the body. The timeout covers only the response headers.
    pub async fn stream(self) -> Result<BodyReader, EngineError> {
        let limit = self.timeout;
        let answer = timeout(limit, self.exchange()).await;
        answer.unwrap_or(Err(EngineError::Timeout(limit)))
    }

    async fn exchange(self) -> Result<BodyReader, EngineError> {
        let mut request = hyper::Request::builder()
            .method(self.method)
            .uri(self.target);
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(self.body)).map_err(protocol_error)?;

        let response = self.client.connect().await?.send(request).await?;
        let status = response.status();
        let body = BodyReader {
            body: response.into_body(),
            buffer: BytesMut::new(),
        };
        if status.is_success() {
            return Ok(body);
        }

        // Both engines explain their errors in JSON. Anything else comes from a proxy, which may have passed the
        // request on.
        let body = body.read_all().await?;
        let message = error_message(&body);
        if status.is_server_error() && !body.starts_with(b"{") {
            return Err(protocol_error(format!("{status}: {message}")));
        }
        Err(EngineError::Refused { status, message })
    }
}

impl Connection {
    fn drive(&mut self, context: &mut Context<'_>) {
        // Once the connection has closed, the response ends with the remaining bytes or an error.
        let _ = self.0.poll_unpin(context);
    }
}

impl BodyReader {
    /// Reads a line including its line feed, or `None` at EOF. Lines longer than `max_len` are split.
    pub async fn line(&mut self, max_len: usize) -> Result<Option<Bytes>, EngineError> {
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
    pub async fn message<T: DeserializeOwned>(&mut self) -> Result<Option<T>, EngineError> {
        while let Some(line) = self.line(MAX_MESSAGE_LEN).await? {
            if let Ok(message) = serde_json::from_slice(&line) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Reads one frame of multiplexed container output, returning the stream number and the data.
    pub async fn frame(&mut self) -> Result<Option<(u8, Bytes)>, EngineError> {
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

    /// Reads the rest of the body, up to [`MAX_ANSWER_LEN`] bytes.
    pub async fn read_all(mut self) -> Result<Bytes, EngineError> {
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
    async fn fill(&mut self) -> Result<bool, EngineError> {
        let Some(frame) = self.body.frame().await else {
            return Ok(false);
        };
        if let Some(data) = frame.map_err(protocol_error)?.data_ref() {
            self.buffer.extend_from_slice(data);
        }
        Ok(true)
    }
}

impl EngineError {
    /// Whether the engine responded with 404.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == StatusCode::NOT_FOUND)
    }

    /// Whether the engine has not answered, or has met a conflict such as a name that is still in use.
    pub fn is_transient(&self) -> bool {
        !matches!(self, Self::Refused { status, .. } if *status != StatusCode::CONFLICT)
    }
}

/// The message in the body of an error response, or the beginning of that body if it has none.
pub fn error_message(body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Answer {
        message: String,
    }

    match serde_json::from_slice(body) {
        Ok(Answer { message }) => message,
        Err(_) => String::from_utf8_lossy(body)
            .trim()
            .chars()
            .take(MAX_QUOTED_LEN)
            .collect(),
    }
}

fn protocol_error(error: impl ToString) -> EngineError {
    EngineError::Protocol(error.to_string())
}

fn percent_encode(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, ESCAPED).to_string()
}

/// Everything but the characters of image references, which are part of some paths.
const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b':')
    .remove(b'@')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.');
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for creating or starting a container, which may involve populating a volume.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(300);

const FRAME_HEADER_LEN: usize = 8;
const MAX_MESSAGE_LEN: usize = 1 << 20;
const MAX_QUOTED_LEN: usize = 1024;
/// The longest body that is read into memory, in bytes. For scale, a list of 10,000 containers is about 20 MB.
pub const MAX_ANSWER_LEN: usize = 64 << 20;
