//! The TCP transport.
//!
//! ```text
//!  messages of this member ──▶ one task per receiver ── connection ──▶ Raft::receive there
//!  Raft::receive ◀── one task per connection ◀── connection ── other members
//! ```
//!
//! Messages are framed with a four-byte big-endian length. Snapshots use a separate connection, so
//! that they cannot hold up heartbeats.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ::tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter, split,
};
use ::tokio::net::{TcpListener, TcpStream};
use ::tokio::sync::mpsc::{self, error::TrySendError};
use ::tokio::task::{AbortHandle, JoinSet};
use ::tokio::time::{sleep, timeout};
use bytes::Bytes;
use socket2::{SockRef, TcpKeepalive};

use super::Raft;
use super::spans::in_current_span;
#[cfg(feature = "tls")]
use super::tls::Tls;
use crate::{MAX_MESSAGE_LEN, MemberId, StateMachine, Transmit};

/// Carries messages between members over TCP. Each member's context must be its address, such as
/// `10.0.0.1:7000` or `db1.example:7000`.
///
/// Without [`with_tls`](Self::with_tls), anyone who can reach the port can take over the cluster,
/// so only omit it on a trusted network.
///
/// ```
/// # use overlay_raft::{ApplyError, Config, MemberId, RestoreError, StateMachine};
/// # struct Nothing;
/// # impl StateMachine for Nothing {
/// #     fn apply(&mut self, _: u64, _: &[u8]) -> Result<Vec<u8>, ApplyError> { Ok(Vec::new()) }
/// #     fn snapshot(&self) -> Vec<u8> { Vec::new() }
/// #     fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> { Ok(()) }
/// # }
/// use overlay_raft::MemoryLog;
/// use overlay_raft::tokio::{Start, TcpTransport, start_with_store};
/// use tokio::net::TcpListener;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let listener = TcpListener::bind("127.0.0.1:0").await?;
/// let how = Start::Bootstrap { context: listener.local_addr()?.to_string().into_bytes() };
/// let (raft, outgoing) = start_with_store(Config::new(MemberId::new(1)?), MemoryLog::default(), how, Nothing)?;
/// let transport = tokio::spawn(TcpTransport::new(listener).run(raft.clone(), outgoing));
/// raft.shutdown().await; // also ends the transport
/// transport.await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TcpTransport {
    listener: TcpListener,
    encryption: Encryption,
}

#[derive(Clone, Debug)]
enum Encryption {
    None,
    #[cfg(feature = "tls")]
    Tls(Tls),
}

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// Identifies a connection to another member.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Route {
    to: MemberId,
    is_for_snapshots: bool,
}

struct Connection {
    addr: Bytes,
    queue: mpsc::Sender<Bytes>,
}

impl TcpTransport {
    /// Creates an unencrypted transport that accepts connections on `listener`.
    #[must_use]
    pub fn new(listener: TcpListener) -> Self {
        Self {
            listener,
            encryption: Encryption::None,
        }
    }

    /// Requires mutual TLS on all connections. Every member must enable this.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(mut self, tls: Tls) -> Self {
        self.encryption = Encryption::Tls(tls);
        self
    }

    /// Runs the transport until the member [stops](Raft::shutdown). `outgoing` is the receiver
    /// returned by [`start`](super::start). Dropping the future closes all connections.
    pub async fn run<S: StateMachine>(
        self,
        raft: Raft<S>,
        mut outgoing: mpsc::UnboundedReceiver<Transmit>,
    ) {
        let mut connections = BTreeMap::new();
        let mut senders = JoinSet::new();
        let mut handshakes = Handshakes::default();
        let mut receivers = JoinSet::new();

        loop {
            ::tokio::select! {
                transmit = outgoing.recv() => {
                    let Some(transmit) = transmit else { return };
                    if let Some(queue) = queue_message(&mut connections, &transmit) {
                        let Transmit { to, context: addr, .. } = transmit;
                        let connector = Connector { to, addr, encryption: self.encryption.clone() };
                        senders.spawn(in_current_span(connector.send_messages(raft.clone(), queue)));
                    }
                }
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, from)) => handshakes.start(stream, from.ip(), self.encryption.clone()),
                    Err(_) => sleep(RETRY_INTERVAL).await, // for instance, too many open files
                },
                Some(finished) = handshakes.tasks.join_next() => {
                    if let Ok(Ok(stream)) = finished
                        && receivers.len() < MAX_CONNECTIONS
                    {
                        receivers.spawn(in_current_span(receive_messages(stream, raft.clone())));
                    }
                }
                Some(_) = senders.join_next() => {}
                Some(_) = receivers.join_next() => {}
            }
        }
    }
}

/// Queues a message for an existing connection. If there is none, returns the queue for a new one.
fn queue_message(
    connections: &mut BTreeMap<Route, Connection>,
    transmit: &Transmit,
) -> Option<mpsc::Receiver<Bytes>> {
    let Transmit {
        to,
        context,
        message,
        is_snapshot,
    } = transmit;
    let route = Route {
        to: *to,
        is_for_snapshots: *is_snapshot,
    };

    // If the member's address has changed, the insert below replaces its connection.
    if let Some(connection) = connections.get(&route)
        && connection.addr == *context
    {
        match connection.queue.try_send(message.clone()) {
            // Dropping a message is safe, because Raft retransmits.
            Ok(()) | Err(TrySendError::Full(_)) => return None,
            Err(TrySendError::Closed(_)) => {}
        }
    }

    connections.retain(|_, connection| !connection.queue.is_closed());
    if context.is_empty() || connections.len() >= MAX_CONNECTIONS {
        return None;
    }

    // Snapshots are large, and a second one in the queue would only repeat the first.
    let capacity = if *is_snapshot { 1 } else { MAX_QUEUED_MESSAGES };
    let (queue, messages) = mpsc::channel(capacity);
    let _ = queue.try_send(message.clone()); // the queue is empty

    let addr = context.clone();
    connections.insert(route, Connection { addr, queue });
    Some(messages)
}

struct Connector {
    to: MemberId,
    addr: Bytes,
    encryption: Encryption,
}

impl Connector {
    /// Sends queued messages, reconnecting as needed, until the queue closes or stays empty for
    /// [`IDLE_TIMEOUT`].
    async fn send_messages<S: StateMachine>(self, raft: Raft<S>, mut queue: mpsc::Receiver<Bytes>) {
        while let Ok(Some(first)) = timeout(IDLE_TIMEOUT, queue.recv()).await {
            let result = match self.connect().await {
                Ok(stream) => write_messages(stream, first, &mut queue).await,
                Err(error) => Err(error),
            };
            let Err(_error) = result else { return };

            #[cfg(feature = "tracing")]
            {
                let addr = String::from_utf8_lossy(&self.addr);
                tracing::debug!(peer = %self.to, %addr, error = %_error, "the connection to a member failed");
            }
            raft.report_unreachable(self.to);

            // Discard the backlog, which will be stale by the time we reconnect.
            while queue.try_recv().is_ok() {}
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn connect(&self) -> io::Result<Box<dyn ByteStream>> {
        let addr = std::str::from_utf8(&self.addr).map_err(io::Error::other)?;
        let connect = async {
            let stream = TcpStream::connect(addr).await?;
            set_options(&stream)?;
            match &self.encryption {
                Encryption::None => Ok(Box::new(stream) as Box<dyn ByteStream>),
                #[cfg(feature = "tls")]
                Encryption::Tls(tls) => {
                    Ok(Box::new(tls.connect(stream).await?) as Box<dyn ByteStream>)
                }
            }
        };
        timeout(CONNECT_TIMEOUT, connect).await?
    }
}

/// Writes messages until the queue closes or stays empty for [`IDLE_TIMEOUT`].
async fn write_messages(
    stream: Box<dyn ByteStream>,
    first: Bytes,
    queue: &mut mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    let (mut reader, writer) = split(stream);
    let mut writer = BufWriter::new(writer);

    let mut message = first;
    loop {
        let len = u32::try_from(message.len()).map_err(io::Error::other)?;
        writer.write_u32(len).await?;
        writer.write_all(&message).await?;

        // Only flush once the queue is empty, so that consecutive messages share packets.
        if let Ok(next) = queue.try_recv() {
            message = next;
            continue;
        }
        writer.flush().await?;

        message = ::tokio::select! {
            next = timeout(IDLE_TIMEOUT, queue.recv()) => match next {
                Ok(Some(next)) => next,
                Ok(None) | Err(_) => return writer.shutdown().await,
            },
            // The receiver sends nothing, so this returns when it closes the connection.
            _ = reader.read_u8() => return Err(io::ErrorKind::ConnectionReset.into()),
        };
    }
}

/// Incoming connections that are not authenticated yet. They have a limit of their own, at which
/// the address with the most loses its oldest one, so that strangers cannot keep members out.
#[derive(Default)]
struct Handshakes {
    tasks: JoinSet<io::Result<Box<dyn ByteStream>>>,
    /// Oldest first.
    pending: Vec<(IpAddr, AbortHandle)>,
}

impl Handshakes {
    fn start(&mut self, stream: TcpStream, from: IpAddr, encryption: Encryption) {
        self.pending.retain(|(_, task)| !task.is_finished());
        if self.pending.len() >= MAX_CONNECTIONS {
            self.evict();
        }

        let task = self
            .tasks
            .spawn(in_current_span(accept(stream, encryption)));
        self.pending.push((from, task));
    }

    fn evict(&mut self) {
        let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for (from, _) in &self.pending {
            *counts.entry(*from).or_default() += 1;
        }

        let most = counts.values().max();
        let oldest = self
            .pending
            .iter()
            .position(|(from, _)| counts.get(from) == most);
        if let Some(position) = oldest {
            let (_, task) = self.pending.remove(position);
            task.abort();
        }
    }
}

async fn accept(stream: TcpStream, encryption: Encryption) -> io::Result<Box<dyn ByteStream>> {
    set_options(&stream)?;
    Ok(match encryption {
        Encryption::None => Box::new(stream),
        #[cfg(feature = "tls")]
        Encryption::Tls(tls) => Box::new(timeout(CONNECT_TIMEOUT, tls.accept(stream)).await??),
    })
}

async fn receive_messages<S: StateMachine>(
    stream: Box<dyn ByteStream>,
    raft: Raft<S>,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let len = reader.read_u32().await?;
        if usize::try_from(len).is_ok_and(|len| len > MAX_MESSAGE_LEN) {
            return Err(io::ErrorKind::InvalidData.into());
        }

        // The length is untrusted, so grow the buffer as data arrives instead of preallocating.
        let mut message = Vec::new();
        let mut rest = (&mut reader).take(len.into());
        let mut report_progress = raft.progress_reporter();
        while rest.read_buf(&mut message).await? > 0 && rest.limit() > 0 {
            report_progress(&message);
        }
        raft.receive(message.into()); // ignores truncated messages
    }
}

/// Disables Nagle's algorithm and fails the connection after [`PEER_TIMEOUT`] of silence. Without
/// the timeout, TCP's retransmission backoff could stall it for minutes after a partition has
/// healed.
fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PEER_TIMEOUT))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(PEER_TIMEOUT))?;
    Ok(())
}

/// The connection limit in each direction, and for unfinished handshakes.
const MAX_CONNECTIONS: usize = 256;
/// The length of each connection's send queue.
const MAX_QUEUED_MESSAGES: usize = 1024;
/// Covers both the TCP and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a failed connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(150);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
