//! Length-delimited frames over any byte stream.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{Sink, SinkExt, Stream, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time;
use tokio_rustls::TlsStream;
use tokio_util::codec::length_delimited::LengthDelimitedCodecError;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// Messages over a byte stream: a `u32` length, big-endian, then JSON or raw bytes.
///
/// At first a frame holds at most [`Frames::MAX_UNAUTHENTICATED_LEN`] bytes in both directions.
/// After an error the stream is in an undefined state: drop it. Receiving is cancel-safe; sending
/// is not.
///
/// ```
/// use std::time::Duration;
/// use swarm_node::rpc::Frames;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
/// let (client, server) = tokio::io::duplex(1024);
/// let mut client = Frames::new(client);
/// let mut server = Frames::new(server);
/// client.send(&("ping", 1)).await?;
/// let (word, number): (String, u32) = server.recv(Duration::from_secs(1)).await?;
/// assert_eq!((word.as_str(), number), ("ping", 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Frames<S = TlsStream<TcpStream>> {
    framed: Framed<S, LengthDelimitedCodec>,
}

impl Frames {
    /// Maximum frame length for a peer without a verified certificate: 64 KiB.
    pub const MAX_UNAUTHENTICATED_LEN: usize = 64 * 1024;
    /// Maximum frame length for a peer with a verified certificate: 16 MiB.
    pub const MAX_AUTHENTICATED_LEN: usize = 16 * 1024 * 1024;
}

impl<S: AsyncRead + AsyncWrite + Unpin> Frames<S> {
    /// Frames over `stream`, for a peer that is not authenticated yet.
    pub fn new(stream: S) -> Self {
        let codec = LengthDelimitedCodec::builder()
            .length_field_type::<u32>()
            .big_endian()
            .max_frame_length(Frames::MAX_UNAUTHENTICATED_LEN)
            .new_codec();
        Self {
            framed: Framed::new(stream, codec),
        }
    }

    /// Raises the limit to [`Frames::MAX_AUTHENTICATED_LEN`], once the peer is authenticated.
    pub fn allow_long_frames(&mut self) {
        self.framed
            .codec_mut()
            .set_max_frame_length(Frames::MAX_AUTHENTICATED_LEN);
    }

    /// Raises the limit to that of Raft messages with a snapshot.
    pub fn allow_snapshots(&mut self) {
        self.framed
            .codec_mut()
            .set_max_frame_length(overlay_raft::MAX_MESSAGE_LEN);
    }

    /// Sends a message as JSON.
    ///
    /// # Errors
    /// The message is too long, the connection is closed, or the peer reads too slowly. The timeout
    /// is 10 s plus 1 s for each 128 KiB.
    pub async fn send<T: Serialize + ?Sized>(&mut self, message: &T) -> Result<(), FrameError> {
        self.send_bytes(encode(message)?).await
    }

    /// Receives a message as JSON. Without a timeout (`None`) waits until the connection is closed.
    ///
    /// # Errors
    /// The connection is closed, nothing arrived within `timeout`, or the frame is not such a
    /// message.
    pub async fn recv<T: DeserializeOwned>(
        &mut self,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<T, FrameError> {
        decode(&self.recv_bytes(timeout).await?)
    }

    /// Sends raw bytes as one frame.
    ///
    /// # Errors
    /// As [`Frames::send`].
    pub async fn send_bytes(&mut self, frame: Bytes) -> Result<(), FrameError> {
        let limit = self.framed.codec().max_frame_length();
        send_frame(&mut self.framed, frame, limit).await
    }

    /// Receives one frame as raw bytes.
    ///
    /// # Errors
    /// The connection is closed, nothing arrived within `timeout`, or the frame is too long.
    pub async fn recv_bytes(
        &mut self,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<BytesMut, FrameError> {
        let limit = self.framed.codec().max_frame_length();
        recv_frame(&mut self.framed, timeout.into(), limit).await
    }

    /// Splits the stream, so that one task reads while another writes.
    pub fn split(self) -> (FrameReader<S>, FrameWriter<S>) {
        let limit = self.framed.codec().max_frame_length();
        let (sink, stream) = self.framed.split();
        (FrameReader { stream, limit }, FrameWriter { sink, limit })
    }

    /// The underlying stream.
    pub fn stream(&self) -> &S {
        self.framed.get_ref()
    }
}

impl<S> fmt::Debug for Frames<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frames")
            .field("limit", &self.framed.codec().max_frame_length())
            .finish_non_exhaustive()
    }
}

/// The reading half of [`Frames`].
pub struct FrameReader<S = TlsStream<TcpStream>> {
    stream: SplitStream<Framed<S, LengthDelimitedCodec>>,
    limit: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> FrameReader<S> {
    /// Receives a message as JSON. Cancel-safe.
    ///
    /// # Errors
    /// As [`Frames::recv`].
    pub async fn recv<T: DeserializeOwned>(
        &mut self,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<T, FrameError> {
        decode(&self.recv_bytes(timeout).await?)
    }

    /// Receives one frame as raw bytes. Cancel-safe.
    ///
    /// # Errors
    /// As [`Frames::recv_bytes`].
    pub async fn recv_bytes(
        &mut self,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<BytesMut, FrameError> {
        recv_frame(&mut self.stream, timeout.into(), self.limit).await
    }
}

impl<S> fmt::Debug for FrameReader<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameReader")
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

/// The writing half of [`Frames`].
pub struct FrameWriter<S = TlsStream<TcpStream>> {
    sink: SplitSink<Framed<S, LengthDelimitedCodec>, Bytes>,
    limit: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> FrameWriter<S> {
    /// Sends a message as JSON.
    ///
    /// # Errors
    /// As [`Frames::send`].
    pub async fn send<T: Serialize + ?Sized>(&mut self, message: &T) -> Result<(), FrameError> {
        self.send_bytes(encode(message)?).await
    }

    /// Sends raw bytes as one frame.
    ///
    /// # Errors
    /// As [`Frames::send`].
    pub async fn send_bytes(&mut self, frame: Bytes) -> Result<(), FrameError> {
        send_frame(&mut self.sink, frame, self.limit).await
    }
}

impl<S> fmt::Debug for FrameWriter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameWriter")
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

/// Why a frame was not sent or received.
///
/// The connection can only be used again after a send failed with [`FrameError::TooLong`] or
/// [`FrameError::Malformed`]: then nothing was sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The peer closed the connection, or its process ended.
    #[error("connection closed by the peer")]
    Closed,
    /// The frame is longer than allowed for this peer.
    #[error("frame longer than {limit} bytes")]
    TooLong {
        /// The present limit.
        limit: usize,
    },
    /// The frame is not the expected message, or the message cannot be written as JSON.
    #[error("malformed message: {0}")]
    Malformed(#[source] serde_json::Error),
    /// Nothing arrived, or nothing could be sent, within the timeout.
    #[error("no progress within {after:?}")]
    Timeout {
        /// The timeout.
        after: Duration,
    },
    /// The socket or TLS failed.
    #[error("connection failed: {0}")]
    Io(#[source] io::Error),
}

impl FrameError {
    fn from_io(error: io::Error, limit: usize) -> Self {
        let is_too_long = error
            .get_ref()
            .is_some_and(|inner| inner.is::<LengthDelimitedCodecError>());
        if is_too_long {
            return Self::TooLong { limit };
        }

        let closed = [
            io::ErrorKind::UnexpectedEof,
            io::ErrorKind::ConnectionReset,
            io::ErrorKind::BrokenPipe,
        ];
        if closed.contains(&error.kind()) {
            Self::Closed
        } else {
            Self::Io(error)
        }
    }
}

fn encode<T: Serialize + ?Sized>(message: &T) -> Result<Bytes, FrameError> {
    serde_json::to_vec(message)
        .map(Bytes::from)
        .map_err(FrameError::Malformed)
}

fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T, FrameError> {
    serde_json::from_slice(frame).map_err(FrameError::Malformed)
}

async fn send_frame(
    sink: &mut (impl Sink<Bytes, Error = io::Error> + Unpin),
    frame: Bytes,
    limit: usize,
) -> Result<(), FrameError> {
    if frame.len() > limit {
        return Err(FrameError::TooLong { limit });
    }

    let after = WRITE_TIMEOUT + Duration::from_secs(frame.len() as u64 / MIN_BYTES_PER_SECOND);
    match time::timeout(after, sink.send(frame)).await {
        Ok(sent) => sent.map_err(|error| FrameError::from_io(error, limit)),
        Err(_) => Err(FrameError::Timeout { after }),
    }
}

async fn recv_frame(
    stream: &mut (impl Stream<Item = io::Result<BytesMut>> + Unpin),
    timeout: Option<Duration>,
    limit: usize,
) -> Result<BytesMut, FrameError> {
    let next = match timeout {
        None => stream.next().await,
        Some(after) => time::timeout(after, stream.next())
            .await
            .map_err(|_| FrameError::Timeout { after })?,
    };

    let frame = next.ok_or(FrameError::Closed)?;
    frame.map_err(|error| FrameError::from_io(error, limit))
}

/// Timeout for sending a short frame.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a long frame allows for this rate.
const MIN_BYTES_PER_SECOND: u64 = 128 << 10;
