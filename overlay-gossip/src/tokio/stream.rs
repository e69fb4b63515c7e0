//! TCP exchanges: a request and at most one reply, with a timeout and limits.
//!
//! A long message gets more time for every [`PROGRESS_LEN`] bytes, so that it can cross a slow link.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ::tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use ::tokio::net::TcpStream;
use ::tokio::sync::mpsc::Sender;
use ::tokio::sync::oneshot;
use ::tokio::time::{Instant, timeout, timeout_at};
use bytes::Bytes;

use super::budget::{Budget, Slot};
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
    /// Has room for one event, so that the others wait in their connections, where the budgets cover them.
    events: Sender<StreamEvent>,
    /// The source address for outgoing connections. If unspecified, the kernel chooses.
    source: IpAddr,
    pub(super) incoming: Budget,
    /// Separate, so that incoming connections cannot displace the replies to our own requests.
    replies: Budget,
    max_message_len: usize,
    timeout: Duration,
}

impl Streams {
    pub(super) fn new(
        events: Sender<StreamEvent>,
        source: IpAddr,
        max_message_len: usize,
        timeout: Duration,
    ) -> Self {
        let max_total_len = max_message_len.saturating_mul(2);
        Self {
            events,
            source,
            incoming: Budget::new(MAX_INCOMING, max_total_len),
            replies: Budget::new(usize::MAX, max_total_len),
            max_message_len,
            timeout,
        }
    }

    /// Serves an incoming connection. Any error simply closes it, and the peer is expected to retry.
    pub(super) async fn serve(self, stream: TcpStream, from: SocketAddr, slot: Slot) {
        slot.unless_evicted(self.answer(stream, from, &slot)).await;
    }

    async fn answer(&self, mut stream: TcpStream, from: SocketAddr, slot: &Slot) {
        let deadline = Instant::now() + self.timeout;
        let Ok(payload) = self.read(&mut stream, deadline, slot).await else {
            return;
        };

        let (reply, mut received_reply) = oneshot::channel();
        let request = StreamEvent::Request {
            from,
            payload,
            reply,
        };
        if self.events.send(request).await.is_err() {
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

        // A short request can ask for the whole member list, and then never read it.
        if !slot.resize(reply.len()) {
            return;
        }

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

        // The slot covers the reply until the driver has room for it.
        let slot = self.replies.open(to.ip(), true);
        let reply_slot = wants_reply.then_some(&slot);
        let event = match self.exchange(to, &payload, reply_slot, deadline).await {
            Ok(payload) => StreamEvent::Replied { id, payload },
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                failed(DialError::Refused)
            }
            Err(_) if deadline <= Instant::now() => failed(DialError::TimedOut),
            Err(_) => failed(DialError::Broken),
        };

        if slot.unless_evicted(self.events.send(event)).await.is_none() {
            let _ = self.events.send(failed(DialError::Broken)).await;
        }
    }

    async fn exchange(
        &self,
        to: SocketAddr,
        payload: &[u8],
        reply_slot: Option<&Slot>,
        deadline: Instant,
    ) -> io::Result<Vec<u8>> {
        let mut stream = timeout_at(deadline, sockets::connect(self.source, to)).await??;
        let _ = stream.set_nodelay(true); // only an optimisation

        let deadline = deadline + self.time_to_send(payload);
        timeout_at(deadline, stream.write_all(payload)).await??;

        if let Some(slot) = reply_slot {
            let reply = slot.unless_evicted(self.read(&mut stream, deadline, slot));
            return reply.await.ok_or(io::ErrorKind::OutOfMemory)?;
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
        slot: &Slot,
    ) -> io::Result<Vec<u8>> {
        let mut scanner = FrameScanner::new(self.max_message_len);
        let mut payload = Vec::new();

        loop {
            let progress = payload.len() / PROGRESS_LEN;
            if timeout_at(deadline, stream.read_buf(&mut payload)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if payload.len() / PROGRESS_LEN > progress {
                deadline = deadline.max(Instant::now() + self.timeout);
            }

            if !slot.resize(payload.len()) {
                return Err(io::ErrorKind::OutOfMemory.into());
            }

            match scanner.frame_len(&payload) {
                Ok(Some(len)) => {
                    payload.truncate(len);
                    return Ok(payload);
                }
                Ok(None) => {}
                // Pass the invalid message on, so that the state machine rejects it and counts the error.
                Err(_) => return Ok(payload),
            }
        }
    }
}

/// The limit on concurrent incoming connections, as in memberlist.
const MAX_INCOMING: usize = 128;
/// Smaller steps do not count as progress, because an unauthenticated sender could hold a connection with single bytes.
const PROGRESS_LEN: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use ::tokio::{io::duplex, net::TcpListener, sync::mpsc::channel, time::sleep};

    use super::*;

    #[test]
    #[::tokio::main(flavor = "current_thread", crate = "::tokio")]
    async fn replies_that_are_not_read_count_towards_the_budget() {
        let (sender, mut requests) = channel(1);
        let streams = Streams::new(sender, [0; 4].into(), 8 << 20, Duration::from_secs(60));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member_list = Bytes::from(vec![0; 7 << 20]);

        let mut clients = Vec::new();
        for _ in 0..5 {
            let addr = listener.local_addr().unwrap();
            let mut client = TcpStream::connect(addr).await.unwrap();
            client.write_all(&[10, 0, 0, 0, 0]).await.unwrap();

            let (stream, from) = listener.accept().await.unwrap();
            let slot = streams.incoming.open(from.ip(), true);
            ::tokio::spawn(streams.clone().serve(stream, from, slot));
            let Some(StreamEvent::Request { reply, .. }) = requests.recv().await else {
                panic!()
            };

            reply.send(member_list.clone()).unwrap();
            client.read_u8().await.unwrap();
            clients.push(client);
        }
        assert!(streams.incoming.evictions() > 0);
    }

    #[test]
    #[::tokio::main(flavor = "current_thread", start_paused = true, crate = "::tokio")]
    async fn a_long_message_may_take_any_time_unless_it_only_trickles() {
        let limit = Duration::from_secs(5);
        let streams = Streams::new(channel(1).0, [0; 4].into(), 1 << 20, limit);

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

            let slot = streams.incoming.open([0; 4].into(), false);
            let (received, ()) = ::tokio::join!(
                streams.read(&mut reader, Instant::now() + limit, &slot),
                write
            );
            assert_eq!(received.ok().map(|payload| payload.len()), expected);
        }
    }
}
