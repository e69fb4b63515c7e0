//! TCP exchanges: a request and at most one reply, with a timeout and limits.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ::tokio::io::{AsyncReadExt, AsyncWriteExt};
use ::tokio::net::TcpStream;
use ::tokio::sync::mpsc::UnboundedSender;
use ::tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use ::tokio::time::timeout;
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
        let received = timeout(self.timeout, self.read(&mut stream)).await;
        let Ok(Ok(Received { payload, memory })) = received else {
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
        let _ = timeout(self.timeout, write).await; // the peer counts a missing reply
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
        let result = match timeout(dial_timeout, self.exchange(to, &payload, wants_reply)).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err(DialError::Refused)
            }
            Ok(Err(_)) => Err(DialError::Broken),
            Err(_) => Err(DialError::TimedOut),
        };

        let event = match result {
            Ok(payload) => StreamEvent::Replied { id, payload },
            Err(error) => StreamEvent::Failed { id, error },
        };
        let _ = self.events.send(event);
    }

    async fn exchange(
        &self,
        to: SocketAddr,
        payload: &[u8],
        wants_reply: bool,
    ) -> io::Result<Vec<u8>> {
        let mut stream = sockets::connect(self.source, to).await?;
        let _ = stream.set_nodelay(true); // only an optimisation
        stream.write_all(payload).await?;

        if wants_reply {
            let received = self.read(&mut stream).await?;
            return Ok(received.payload);
        }

        // Wait for the peer to close, which shows that it has read the message. Closing first could lose it.
        stream.shutdown().await?;
        let mut buf = [0; 16];
        while stream.read(&mut buf).await? > 0 {}
        Ok(Vec::new())
    }

    async fn read(&self, stream: &mut TcpStream) -> io::Result<Received> {
        let mut scanner = FrameScanner::new(self.max_message_len);
        let mut payload = Vec::new();
        let mut memory: Option<OwnedSemaphorePermit> = None;
        let mut granted_len = FREE_LEN;

        loop {
            if stream.read_buf(&mut payload).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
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
/// 64 MiB for all connections.
const MAX_CHUNKS: usize = 1024;
