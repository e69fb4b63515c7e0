//! Messages of any length over a byte stream, as a sequence of short frames.
//!
//! ```text
//!   0        1                 4
//!   ┌────────┬─────────────────┬──────────────────────────┐
//!   │  more  │ length (24 bit) │ payload, at most 64 KiB  │
//!   └────────┴─────────────────┴──────────────────────────┘
//! ```
//!
//! `more` is 1 if the message continues in the next frame, and 0 in its last frame. The receiver
//! allocates memory only as bytes arrive, and decides how long a message from this peer may be.
//!
//! Only silence ends a manager's transfer. A read's timeout starts again whenever bytes arrive. A write has none of
//! its own, because only the kernel sees whether a full socket is draining; it fails the connection if not.
//! A peer whose messages are limited in length must also finish each of them within ten minutes.

use std::{fmt, io, pin::pin, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};
use swarm_diagnosis::untrusted_text::printable;
use swarm_io::blocking;
use swarm_state::worker::HEARTBEAT_INTERVAL;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf},
    net::TcpStream,
    time,
};
use tokio_rustls::TlsStream;

use crate::kind::kind_in;

/// Both directions of a byte stream that carries messages, as JSON or as raw bytes.
///
/// At first, a received message may have at most [`Frames::MAX_UNAUTHENTICATED_LEN`] bytes. After an
/// error the stream is in an undefined state and must be dropped. Receiving is cancel-safe; sending
/// is not.
#[derive(Debug)]
pub struct Frames<S = TlsStream<TcpStream>> {
    /// The receiving half.
    pub reader: FrameReader<S>,
    /// The sending half.
    pub writer: FrameWriter<S>,
}

/// The reading half of [`Frames`].
pub struct FrameReader<S = TlsStream<TcpStream>> {
    stream: ReadHalf<S>,
    limit: usize,
    /// Received bytes that do not form a complete frame yet.
    buffer: BytesMut,
    /// The payloads of the current message's frames so far.
    partial: BytesMut,
    /// A complete message stays here while it is decoded, in case the caller is cancelled.
    complete: Option<Bytes>,
}

/// The writing half of [`Frames`].
pub struct FrameWriter<S = TlsStream<TcpStream>> {
    stream: WriteHalf<S>,
    /// Frames that go out with the next write.
    queued: Vec<u8>,
}

/// Why a message was not sent or received.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The peer closed the connection, or its process exited.
    #[error("connection closed by the peer")]
    Closed,
    /// A frame or message exceeded the size limit for this peer.
    #[error("message longer than {limit} bytes")]
    TooLong {
        /// The limit that it has exceeded.
        limit: usize,
    },
    /// The bytes are not the expected message, or the message cannot be written as JSON.
    #[error("malformed message: {0}")]
    Malformed(#[source] serde_json::Error),
    /// Nothing arrived within the timeout.
    #[error("no progress within {after:?}")]
    Timeout {
        /// The timeout.
        after: Duration,
    },
    /// A message kept arriving for longer than this peer may take.
    #[error("message not finished within {MAX_MESSAGE_TIME:?}")]
    TooSlow,
    /// The socket or TLS failed.
    #[error("connection failed: {0}")]
    Io(#[source] io::Error),
}

/// A part of a message.
pub(crate) struct Frame {
    payload: Bytes,
    has_more: bool,
}

impl Frames {
    /// The longest message that is accepted from a peer without a verified certificate: 64 KiB.
    pub const MAX_UNAUTHENTICATED_LEN: usize = MAX_FRAME_LEN;
}

impl<S: AsyncRead + AsyncWrite> Frames<S> {
    /// Wraps the stream of a peer that is not authenticated yet.
    pub fn new(stream: S) -> Self {
        let (read_half, write_half) = tokio::io::split(stream);
        let reader = FrameReader {
            stream: read_half,
            limit: Frames::MAX_UNAUTHENTICATED_LEN,
            buffer: BytesMut::new(),
            partial: BytesMut::new(),
            complete: None,
        };

        let writer = FrameWriter {
            stream: write_half,
            queued: Vec::new(),
        };
        Self { reader, writer }
    }
}

impl<S: AsyncRead> FrameReader<S> {
    /// Sets the length of the longest message that this peer may send.
    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Receives a JSON message. With the timeout `None`, it waits until the connection is closed.
    ///
    /// # Errors
    /// The connection is closed, the peer is silent for `timeout`, or its message is too long or of
    /// another type.
    pub async fn recv<T: DeserializeOwned + Send + 'static>(
        &mut self,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<T, FrameError> {
        self.recv_with_progress(timeout.into(), || {}).await
    }

    /// Like [`recv`](Self::recv), but calls `progress` regularly while a long message arrives and
    /// is decoded. The peer's heartbeats wait behind that message, so this takes their place.
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub async fn recv_with_progress<T: DeserializeOwned + Send + 'static>(
        &mut self,
        timeout: Option<Duration>,
        mut progress: impl FnMut(),
    ) -> Result<T, FrameError> {
        let message = self.assemble(timeout, |_| progress()).await?;
        if message.len() <= MAX_FRAME_LEN {
            return decode(&message);
        }

        // Decoding a large message would stall the runtime, so do it on a blocking thread.
        self.complete = Some(message.clone());
        let limit = self.limit;
        let mut decoding = pin!(blocking(move || {
            check_value_count(&message, limit / BYTES_PER_VALUE)?;
            decode(&message)
        }));
        loop {
            if let Ok(decoded) = time::timeout(PROGRESS_INTERVAL, &mut decoding).await {
                self.complete = None;
                return decoded;
            }
            progress();
        }
    }

    /// Receives a message as raw bytes.
    ///
    /// # Errors
    /// The connection is closed, the peer is silent for `timeout`, or its message is too long.
    #[cfg(feature = "manager")]
    pub async fn recv_bytes(
        &mut self,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<Bytes, FrameError> {
        self.assemble(timeout.into(), |_| {}).await
    }

    /// Receives a message, and passes `progress` what it has so far whenever that has grown.
    pub(crate) async fn assemble(
        &mut self,
        timeout: Option<Duration>,
        mut progress: impl FnMut(&[u8]),
    ) -> Result<Bytes, FrameError> {
        // An earlier call was cancelled while it was decoding this message.
        if let Some(message) = self.complete.take() {
            return Ok(message);
        }

        let mut started = None;
        loop {
            let frame = self.recv_frame(timeout).await?;
            if self.partial.len().saturating_add(frame.payload.len()) > self.limit {
                return Err(FrameError::TooLong { limit: self.limit });
            }

            // Most messages fit into one frame, and need no copy.
            if !frame.has_more && self.partial.is_empty() {
                return Ok(frame.payload);
            }

            self.partial.extend_from_slice(&frame.payload);
            if !frame.has_more {
                return Ok(std::mem::take(&mut self.partial).freeze());
            }

            // Even an empty frame restarts the timeout, so the peer could make us keep its bytes forever.
            let started = started.get_or_insert_with(time::Instant::now);
            if self.limit != usize::MAX && started.elapsed() > MAX_MESSAGE_TIME {
                return Err(FrameError::TooSlow);
            }
            progress(&self.partial);
        }
    }

    /// Receives a single frame, so that a relay need not hold whole messages.
    pub(crate) async fn recv_frame(
        &mut self,
        timeout: Option<Duration>,
    ) -> Result<Frame, FrameError> {
        let Some(after) = timeout else {
            return self.read_frame().await;
        };

        let frame = time::timeout(after, self.read_frame()).await;
        frame.map_err(|_| FrameError::Timeout { after })?
    }

    async fn read_frame(&mut self) -> Result<Frame, FrameError> {
        loop {
            if let Some(frame) = Frame::parse(&mut self.buffer)? {
                return Ok(frame);
            }

            self.buffer.reserve(MIN_READ_LEN);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(FrameError::Closed);
            }
        }
    }
}

impl<S: AsyncWrite> FrameWriter<S> {
    /// Sends a message as JSON.
    ///
    /// # Errors
    /// The connection is closed, or the peer has stopped accepting data.
    pub async fn send<T: Serialize + ?Sized>(&mut self, message: &T) -> Result<(), FrameError> {
        self.send_bytes(encode(message)?).await
    }

    /// Keeps a short message back until the next one, or until [`flush`](Self::flush). Each write costs a packet
    /// and wakes the peer.
    #[cfg(feature = "manager")]
    pub(crate) fn queue<T: Serialize>(&mut self, message: &T) -> Result<(), FrameError> {
        let mut message = encode(message)?;
        while !message.is_empty() {
            let payload = message.split_to(message.len().min(MAX_FRAME_LEN));
            let has_more = !message.is_empty();
            self.queued.append(&mut Frame { payload, has_more }.emit());
        }
        Ok(())
    }

    /// Sends a message that may be so long that encoding it would stall the runtime. Until it is
    /// encoded, empty frames show the peer that this side is alive.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    #[cfg(feature = "manager")]
    pub async fn send_large<T: Serialize + Send + 'static>(
        &mut self,
        message: T,
    ) -> Result<(), FrameError> {
        let mut encoding = pin!(blocking(move || encode(&message)));
        loop {
            if let Ok(encoded) = time::timeout(PROGRESS_INTERVAL, &mut encoding).await {
                return self.send_bytes(encoded?).await;
            }

            let keepalive = Frame {
                payload: Bytes::new(),
                has_more: true,
            };
            self.send_frame(keepalive).await?;
        }
    }

    /// Sends raw bytes as one message.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub async fn send_bytes(&mut self, mut message: Bytes) -> Result<(), FrameError> {
        loop {
            let payload = message.split_to(message.len().min(MAX_FRAME_LEN));
            let has_more = !message.is_empty();
            self.send_frame(Frame { payload, has_more }).await?;
            if !has_more {
                return Ok(());
            }

            // If the socket never pushes back, none of the awaits yield and encryption would monopolize this
            // thread.
            tokio::task::yield_now().await;
        }
    }

    pub(crate) async fn send_frame(&mut self, frame: Frame) -> Result<(), FrameError> {
        self.queued.append(&mut frame.emit());
        self.flush().await
    }

    /// Sends the queued frames, if there are any.
    pub(crate) async fn flush(&mut self) -> Result<(), FrameError> {
        let frames = std::mem::take(&mut self.queued);
        if frames.is_empty() {
            return Ok(());
        }

        let write = async {
            self.stream.write_all(&frames).await?;
            self.stream.flush().await
        };

        let written = write.await.map_err(FrameError::from);

        // Whoever sends the last message of a connection has no use for the error, so it is logged here.
        written.inspect_err(|error| tracing::debug!(%error, "cannot send a frame"))
    }
}

impl Frame {
    /// Removes the first frame from `buffer`. An incomplete one is split into two, so that its first
    /// bytes count as progress, also behind a relay.
    fn parse(buffer: &mut BytesMut) -> Result<Option<Self>, FrameError> {
        let Some((&[more, a, b, c], rest)) = buffer.split_first_chunk::<HEADER_LEN>() else {
            return Ok(None);
        };

        // Validate the header before waiting for the payload, so that a bogus length cannot make the buffer
        // grow.
        let len = u32::from_be_bytes([0, a, b, c]) as usize;
        if more > 1 || len > MAX_FRAME_LEN {
            let limit = MAX_FRAME_LEN;
            return Err(FrameError::TooLong { limit });
        }
        let missing = len.saturating_sub(rest.len());
        if missing > 0 && rest.is_empty() {
            return Ok(None);
        }

        buffer.advance(HEADER_LEN);
        let payload = buffer.split_to(len - missing).freeze();
        if missing > 0 {
            buffer.reserve(HEADER_LEN + missing);
            buffer.put_u8(more);
            buffer.put_uint(missing as u64, HEADER_LEN - 1);
        }

        Ok(Some(Self {
            payload,
            has_more: more == 1 || missing > 0,
        }))
    }

    fn emit(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_LEN + self.payload.len());
        bytes.put_u8(u8::from(self.has_more));
        bytes.put_uint(self.payload.len() as u64, HEADER_LEN - 1);
        bytes.put_slice(&self.payload);
        bytes
    }
}

impl<S> fmt::Debug for FrameReader<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameReader")
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

impl<S> fmt::Debug for FrameWriter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameWriter").finish_non_exhaustive()
    }
}

impl From<io::Error> for FrameError {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};

        if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) {
            Self::Closed
        } else {
            Self::Io(error)
        }
    }
}

fn encode<T: Serialize + ?Sized>(message: &T) -> Result<Bytes, FrameError> {
    let json = serde_json::to_vec(message).map_err(FrameError::Malformed)?;
    tracing::trace!(kind = kind_in(&json), len = json.len(), "sending a message");
    Ok(json.into())
}

/// Bounds the memory that a message takes once it is decoded, when even `{}` has become a whole struct.
fn check_value_count(json: &[u8], max: usize) -> Result<(), FrameError> {
    if json.len() > max && json.iter().filter(|byte| **byte == b',').count() > max {
        let error = serde::de::Error::custom(format!("it has more than {max} values"));
        return Err(FrameError::Malformed(error));
    }
    Ok(())
}

fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<T, FrameError> {
    // The error quotes an unexpected string in full, and ends up in the log.
    let decoded = serde_json::from_slice(message).map_err(|error| {
        let text = printable(&error.to_string(), MAX_ERROR_LEN);
        FrameError::Malformed(serde::de::Error::custom(text))
    })?;
    tracing::trace!(
        kind = kind_in(message),
        len = message.len(),
        "received a message"
    );
    Ok(decoded)
}

/// A message may have one value for this many bytes of its sender's limit.
const BYTES_PER_VALUE: usize = 16;
const HEADER_LEN: usize = 4;
/// Enough for an error that lists the variants of a message.
const MAX_ERROR_LEN: usize = 500;
const MAX_FRAME_LEN: usize = 64 << 10;
/// Enough for 4 MiB, about the longest message of a worker, at 56 kbit/s.
const MAX_MESSAGE_TIME: Duration = Duration::from_secs(600);
const MIN_READ_LEN: usize = 4 << 10;
/// Progress reports stand in for session heartbeats, so they use the same interval.
const PROGRESS_INTERVAL: Duration = HEARTBEAT_INTERVAL;

#[cfg(test)]
mod tests {
    use serde::Serializer;
    use tokio::io::DuplexStream;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_receiver_decides_how_long_a_message_may_be() {
        let (mut writer, mut reader) = pipe();
        let limit = 5 * MAX_FRAME_LEN + 1;
        reader.set_limit(limit);

        for len in [0, MAX_FRAME_LEN, MAX_FRAME_LEN + 1, limit] {
            let message = Bytes::from_iter((0..=250).cycle().take(len));
            writer.send_bytes(message.clone()).await.unwrap();
            assert_eq!(reader.recv_bytes(None).await.unwrap(), message);
        }

        writer.send_bytes(vec![0; limit + 1].into()).await.unwrap();
        let too_long = reader.recv_bytes(None).await;
        assert!(matches!(too_long, Err(FrameError::TooLong { .. })));
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_message_that_takes_longer_than_the_timeout_is_not_silence() {
        struct Slow;
        impl Serialize for Slow {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                std::thread::sleep(PROGRESS_INTERVAL * 12);
                serializer.serialize_u8(7)
            }
        }

        let (mut writer, mut reader) = pipe();
        let mut signs_of_life = 0;
        let timeout = Some(PROGRESS_INTERVAL * 10);
        let (sent, received) = tokio::join!(
            writer.send_large(Slow),
            reader.recv_with_progress::<u8>(timeout, || signs_of_life += 1),
        );

        sent.unwrap();
        assert_eq!(received.unwrap(), 7);
        assert!(signs_of_life > 0);
    }

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn a_frame_that_trickles_in_is_not_silence() {
        let (mut link, end) = tokio::io::duplex(64);
        let mut reader = Frames::new(end).reader;
        let trickle = async {
            link.write_all(&[0, 0, 0, 9]).await.unwrap();
            for digit in b"123456789" {
                time::sleep(Duration::from_secs(2)).await;
                link.write_u8(*digit).await.unwrap();
            }
        };

        let ((), received) = tokio::join!(trickle, reader.recv::<u32>(Duration::from_secs(3)));
        assert_eq!(received.unwrap(), 123_456_789);
    }

    #[test]
    fn an_error_quotes_only_the_beginning_of_a_malformed_message() {
        let message = serde_json::to_vec(&"x".repeat(1 << 20)).unwrap();
        let text = decode::<u32>(&message).unwrap_err().to_string();
        assert!(text.contains("invalid type") && text.len() < 1000);
    }

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn only_a_manager_may_take_longer_than_ten_minutes_for_a_message() {
        for (limit, seconds, is_received) in [
            (4 << 20, 590, true),
            (4 << 20, 610, false),
            (usize::MAX, 6000, true),
        ] {
            let (mut link, end) = tokio::io::duplex(1 << 20);
            let mut reader = Frames::new(end).reader;
            reader.set_limit(limit);
            let trickle = async {
                for _ in 0..seconds {
                    link.write_all(&[1, 0, 0, 0]).await.unwrap();
                    time::sleep(Duration::from_secs(1)).await;
                }
                link.write_all(&[0, 0, 0, 0]).await.unwrap();
            };

            let ((), received) = tokio::join!(trickle, reader.recv_bytes(Duration::from_secs(3)));
            assert_eq!(received.is_ok(), is_received, "{seconds} s");
        }
    }

    fn pipe() -> (FrameWriter<DuplexStream>, FrameReader<DuplexStream>) {
        let (one, other) = tokio::io::duplex(1 << 20);
        (Frames::new(one).writer, Frames::new(other).reader)
    }
}
