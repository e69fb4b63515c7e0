//! TCP exchanges: a request and at most one reply, with a timeout and limits.
//!
//! A long message gets more time for every [`PROGRESS_LEN`] bytes, so that it can cross a slow link.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ::tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use ::tokio::net::TcpStream;
use ::tokio::sync::mpsc::UnboundedSender;
use ::tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use ::tokio::time::{Instant, timeout, timeout_at};
use bytes::Bytes;

use super::sockets;
use crate::{DialError, DialId, FrameScanner};

/// What a connection's task reports to the driver.
#[derive(Debug)]
pub(super) enum StreamEvent {
    Request {
        from: SocketAddr,
        payload: Vec<u8>,
        reply: oneshot::Sender<Bytes>,
    },
    Replied {
        id: DialId,
        payload: Vec<u8>,
    },
    Failed {
        id: DialId,
        error: DialError,
    },
}

/// State that all connections share.
#[derive(Clone, Debug)]
pub(super) struct Streams {
    events: UnboundedSender<StreamEvent>,
    /// The source address for outgoing connections. If unspecified, the kernel chooses.
    source: IpAddr,
    /// One permit for each incoming connection.
    incoming: Arc<Semaphore>,
    /// One permit for each [`CHUNK_LEN`] bytes that were read and not handled yet.
    memory: Arc<Semaphore>,
    max_message_len: usize,
    timeout: Duration,
}

/// A message, and the permit for its memory.
struct Received {
    payload: Vec<u8>,
    memory: Option<OwnedSemaphorePermit>,
}

impl Streams {
    pub(super) fn new(
        events: UnboundedSender<StreamEvent>,
        source: IpAddr,
        max_message_len: usize,
        timeout: Duration,
    ) -> Self {
        Self {
            events,
            source,
            incoming: Arc::new(Semaphore::new(MAX_INCOMING)),
            memory: Arc::new(Semaphore::new(MAX_CHUNKS)),
            max_message_len,
            timeout,
        }
    }

    /// A permit for an incoming connection, if there are not too many.
    pub(super) fn try_open(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.incoming).try_acquire_owned().ok()
    }

    /// Serves an incoming connection. Any error simply closes it, and the peer is expected to retry.
    pub(super) async fn serve(
        self,
        mut stream: TcpStream,
        from: SocketAddr,
        _permit: OwnedSemaphorePermit,
    ) {
        let received = self.read(&mut stream, Instant::now() + self.timeout).await;
        let Ok(Received { payload, memory }) = received else {
            return;
        };

        let (reply, mut received_reply) = oneshot::channel();
        let request = StreamEvent::Request {
            from,
            payload,
            reply,
        };
        if self.events.send(request).is_err() {
            return;
        }

        // On a monitoring connection the reply is minutes away, so also watch for the peer hanging
        // up.
        let mut buf = [0; 16];
        let reply = ::tokio::select! {
            reply = &mut received_reply => reply.unwrap_or_default(),
            // The peer may only have half-closed the connection and still be waiting for the reply.
            _ = stream.read(&mut buf) => match timeout(self.timeout, received_reply).await {
                Ok(reply) => reply.unwrap_or_default(),
                Err(_) => return,
            },
        };

        drop(memory);

        let write = async {
            stream.write_all(&reply).await?;
            stream.shutdown().await
        };
        let _ = timeout(self.timeout + self.time_to_send(&reply), write).await; // the peer counts a missing reply
    }

    /// Connects, sends a message and, if `wants_reply` is set, receives one.
    pub(super) async fn dial(
        self,
        id: DialId,
        to: SocketAddr,
        payload: Bytes,
        wants_reply: bool,
        dial_timeout: Duration,
    ) {
        let deadline = Instant::now() + dial_timeout;
        let failed = |error| StreamEvent::Failed { id, error };
        let event = match self.exchange(to, &payload, wants_reply, deadline).await {
            Ok(payload) => StreamEvent::Replied { id, payload },
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                failed(DialError::Refused)
            }
            Err(_) if deadline <= Instant::now() => failed(DialError::TimedOut),
            Err(_) => failed(DialError::Broken),
        };
        let _ = self.events.send(event);
    }

    async fn exchange(
        &self,
        to: SocketAddr,
        payload: &[u8],
        wants_reply: bool,
        deadline: Instant,
    ) -> io::Result<Vec<u8>> {
        let mut stream = timeout_at(deadline, sockets::connect(self.source, to)).await??;
        let _ = stream.set_nodelay(true); // only an optimisation

        let deadline = deadline + self.time_to_send(payload);
        timeout_at(deadline, stream.write_all(payload)).await??;

        if wants_reply {
            let received = self.read(&mut stream, deadline).await?;
            return Ok(received.payload);
        }

        // Wait for the peer to close, which shows that it has read the message. Closing first could lose it.
        stream.shutdown().await?;
        let mut buf = [0; 16];
        while timeout_at(deadline, stream.read(&mut buf)).await?? > 0 {}
        Ok(Vec::new())
    }

    /// The socket's buffer hides the progress of a write, so allow for the slowest one that the reader accepts.
    fn time_to_send(&self, payload: &[u8]) -> Duration {
        self.timeout * u32::try_from(payload.len() / PROGRESS_LEN).unwrap_or(u32::MAX)
    }

    async fn read(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        mut deadline: Instant,
    ) -> io::Result<Received> {
        let mut scanner = FrameScanner::new(self.max_message_len);
        let mut payload = Vec::new();
        let mut memory: Option<OwnedSemaphorePermit> = None;
        let mut granted_len = FREE_LEN;

        loop {
            let progress = payload.len() / PROGRESS_LEN;
            if timeout_at(deadline, stream.read_buf(&mut payload)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if payload.len() / PROGRESS_LEN > progress {
                deadline = deadline.max(Instant::now() + self.timeout);
            }

            // The sender is not authenticated yet, so all connections draw on one shared memory
            // budget.
            while payload.len() > granted_len {
                let Ok(permit) = Arc::clone(&self.memory).try_acquire_owned() else {
                    return Err(io::ErrorKind::OutOfMemory.into());
                };
                granted_len += CHUNK_LEN;
                match &mut memory {
                    Some(memory) => memory.merge(permit),
                    None => memory = Some(permit),
                }
            }

            match scanner.frame_len(&payload) {
                Ok(Some(len)) => {
                    payload.truncate(len);
                    return Ok(Received { payload, memory });
                }
                Ok(None) => {}
                // Pass the invalid message on, so that the state machine rejects it and counts the error.
                Err(_) => return Ok(Received { payload, memory }),
            }
        }
    }
}

/// The limit on concurrent incoming connections, as in memberlist.
const MAX_INCOMING: usize = 128;
/// How many bytes each connection may read without a permit, so that small messages still get through when the budget
/// is exhausted.
const FREE_LEN: usize = 16 << 10;
const CHUNK_LEN: usize = 64 << 10;
/// Smaller steps do not count as progress, because an unauthenticated sender could hold a connection with single bytes.
const PROGRESS_LEN: usize = 16 << 10;
/// 64 MiB for all connections.
const MAX_CHUNKS: usize = 1024;

#[cfg(test)]
mod tests {
    use ::tokio::{io::duplex, sync::mpsc::unbounded_channel, time::sleep};

    use super::*;

    #[test]
    #[::tokio::main(flavor = "current_thread", start_paused = true, crate = "::tokio")]
    async fn a_long_message_may_take_any_time_unless_it_only_trickles() {
        let limit = Duration::from_secs(5);
        let streams = Streams::new(unbounded_channel().0, [0; 4].into(), 1 << 20, limit);

        // An encrypted message of 256 KiB.
        let message = [vec![10, 0, 4, 0, 0], vec![0; 256 << 10]].concat();
        for (bytes_per_second, expected) in [(8000, Some(message.len())), (100, None)] {
            let (mut writer, mut reader) = duplex(1 << 20);
            let write = async {
                for part in message.chunks(bytes_per_second) {
                    writer.write_all(part).await.unwrap();
                    sleep(Duration::from_secs(1)).await;
                }
            };

            let (received, ()) =
                ::tokio::join!(streams.read(&mut reader, Instant::now() + limit), write);
            assert_eq!(
                received.ok().map(|received| received.payload.len()),
                expected
            );
        }
    }
}
