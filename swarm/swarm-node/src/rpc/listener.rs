//! The server side of the managers' port: TLS handshake, first frame, authorisation.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustls::ServerConfig;
use swarm_io::{Publisher, Subscriber, is_new_failure};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::Instrument;

use super::connection::{Connection, set_tcp_options};
use super::frames::FrameError;
use super::greeting::{Opening, Refusal, Welcome};
use super::messages::Hello;
use crate::clock;
use crate::security::RoleError;

/// An authorised connection.
#[derive(Debug)]
pub struct Accepted {
    /// The connection, after its first frame.
    pub connection: Connection,
    /// The first frame.
    pub hello: Hello,
}

/// Accepts connections; rejects and counts unauthorised ones.
///
/// At most 64 handshakes run at a time, and at most 32 per source address. Each has 5 s to finish and send
/// its first frame. At the limit, a new handshake evicts the oldest, so idle clients cannot lock others out.
/// Peers without a certificate are limited to 64 open connections in total.
#[derive(Debug)]
pub struct Listener {
    tcp: TcpListener,
    handshakes: JoinSet<Result<Accepted, RejectedPeer>>,
    /// Handshakes in progress, oldest first.
    pending: VecDeque<PendingHandshake>,
    unauthenticated: Arc<Semaphore>,
    handle: ListenerHandle,
    config: Subscriber<Arc<ServerConfig>>,
    last_warning: Option<Instant>,
    unreported: u64,
}

const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Rejected peers are logged at most this often, so that a port scan does not fill the log.
const MIN_WARNING_INTERVAL: Duration = Duration::from_secs(10);

impl Listener {
    /// Maximum number of handshakes at a time.
    pub const MAX_HANDSHAKES: usize = 64;
    /// Maximum number of handshakes at a time with one IP address.
    pub const MAX_HANDSHAKES_PER_ADDRESS: usize = 32;
    /// Maximum number of open connections of peers without a certificate.
    pub const MAX_UNAUTHENTICATED_PEERS: usize = 64;
    /// Timeout from the TCP connection to the end of the first frame.
    pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

    /// Listens on `addr`; port 0 lets the system choose.
    ///
    /// # Errors
    /// The address is not local, or is already in use.
    pub async fn bind(addr: SocketAddr, config: Arc<ServerConfig>) -> io::Result<Self> {
        let tcp = TcpListener::bind(addr).await?;
        let sender = Publisher::new(config);
        let config = sender.subscribe();
        Ok(Self {
            tcp,
            handshakes: JoinSet::new(),
            pending: VecDeque::new(),
            unauthenticated: Arc::new(Semaphore::new(Self::MAX_UNAUTHENTICATED_PEERS)),
            handle: ListenerHandle {
                config: Arc::new(sender),
                counters: Arc::default(),
            },
            config,
            last_warning: None,
            unreported: 0,
        })
    }

    /// The address that clients dial.
    ///
    /// # Errors
    /// Passes on any error from `getsockname`.
    #[cfg(feature = "unstable")]
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// A handle to change the configuration and read the counters while another task accepts.
    pub fn handle(&self) -> ListenerHandle {
        self.handle.clone()
    }

    /// The next authorised connection. Cancel-safe.
    pub async fn accept(&mut self) -> Accepted {
        loop {
            tokio::select! {
                Some(handshake) = self.handshakes.join_next() => {
                    if let Some(accepted) = self.finish_handshake(handshake) {
                        return accepted;
                    }
                }
                incoming = self.tcp.accept() => {
                    match incoming {
                        Ok((stream, remote)) => self.start_handshake(stream, remote),
                        Err(error) => {
                            self.handle.counters.accept_failed.add();
                            if is_new_failure(self.tcp.local_addr().ok(), &error) { tracing::warn!(%error, "cannot accept a connection"); }

                            // We are probably out of file descriptors, so back off rather than spin.
                            sleep(ACCEPT_RETRY_INTERVAL).await;
                        }
                    }
                }
            }
        }
    }

    fn start_handshake(&mut self, stream: TcpStream, remote: SocketAddr) {
        self.make_room(remote.ip());

        let acceptor = TlsAcceptor::from(self.config.get());
        let unauthenticated = Arc::clone(&self.unauthenticated);
        let accept = async move {
            let handshake = handshake(acceptor, stream, remote, unauthenticated);
            let result = timeout(Self::HANDSHAKE_TIMEOUT, handshake)
                .await
                .unwrap_or(Err(AcceptError::Timeout));
            result.map_err(|error| RejectedPeer { remote, error })
        };
        let span = tracing::debug_span!("peer", %remote);
        let task = self
            .handshakes
            .spawn(accept.instrument(span).in_current_span());

        self.pending.push_back(PendingHandshake {
            ip: remote.ip(),
            task,
        });
    }

    /// Evicts the oldest handshake if the per-address or the overall limit has been reached.
    fn make_room(&mut self, ip: IpAddr) {
        self.pending
            .retain(|handshake| !handshake.task.is_finished());

        let with_ip = self
            .pending
            .iter()
            .filter(|handshake| handshake.ip == ip)
            .count();

        // An address that is over its own limit evicts one of its own handshakes, so that it cannot push out
        // other peers.
        let oldest = if with_ip >= Self::MAX_HANDSHAKES_PER_ADDRESS {
            self.pending.iter().position(|handshake| handshake.ip == ip)
        } else if self.pending.len() >= Self::MAX_HANDSHAKES {
            Some(0)
        } else {
            None
        };

        if let Some(handshake) = oldest.and_then(|index| self.pending.remove(index)) {
            handshake.task.abort();
        }
    }

    fn finish_handshake(
        &mut self,
        handshake: Result<Result<Accepted, RejectedPeer>, JoinError>,
    ) -> Option<Accepted> {
        let counters = &self.handle.counters;
        match handshake {
            Ok(Ok(accepted)) => {
                counters.accepted.add();
                Some(accepted)
            }
            Ok(Err(rejected)) => {
                if let Some(counter) = counters.of(&rejected.error) {
                    counter.add();
                    self.log_rejected(&rejected);
                }
                None
            }
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_aborted) => {
                    counters.over_limit.add();
                    None
                }
            },
        }
    }

    fn log_rejected(&mut self, RejectedPeer { remote, error }: &RejectedPeer) {
        // Not worth a warning, since nodes drop their connections whenever they stop or change role.
        if error.is_closed_by_peer() {
            tracing::debug!(%remote, %error, "a peer closed its connection during the handshake");
            return;
        }

        let now = clock::instant();
        let is_too_soon = self
            .last_warning
            .is_some_and(|last| now.duration_since(last) < MIN_WARNING_INTERVAL);
        if is_too_soon || !is_new_failure(remote.ip(), error) {
            self.unreported += 1;
            return;
        }

        self.last_warning = Some(now);
        let unreported = std::mem::take(&mut self.unreported);
        tracing::warn!(%remote, %error, unreported, "rejected a connection");
    }
}

/// Changes and observes a [`Listener`] while another task accepts.
#[derive(Clone, Debug)]
pub struct ListenerHandle {
    config: Arc<Publisher<Arc<ServerConfig>>>,
    counters: Arc<Counters>,
}

impl ListenerHandle {
    /// Replaces the configuration for later handshakes, after the certificate or the root has
    /// changed. Open connections are not affected.
    pub fn set_config(&self, config: Arc<ServerConfig>) {
        self.config.set(config);
    }

    /// The counters since the start.
    #[cfg(feature = "unstable")]
    pub fn stats(&self) -> ListenerStats {
        let counters = &self.counters;
        ListenerStats {
            accepted: counters.accepted.read(),
            bad_handshake: counters.bad_handshake.read(),
            timed_out: counters.timed_out.read(),
            bad_hello: counters.bad_hello.read(),
            unauthorised: counters.unauthorised.read(),
            over_limit: counters.over_limit.read(),
            accept_failed: counters.accept_failed.read(),
        }
    }
}

/// Number of connections by outcome.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
#[cfg(feature = "unstable")]
pub struct ListenerStats {
    /// Authorised connections.
    pub accepted: u64,
    /// Not TLS, another application protocol, or a certificate that is expired or belongs to
    /// another cluster.
    pub bad_handshake: u64,
    /// No complete handshake and first frame within 5 s.
    pub timed_out: u64,
    /// The first frame is missing, too long or not a [`Hello`].
    pub bad_hello: u64,
    /// The role in the peer's certificate is not sufficient for the [`Hello`].
    pub unauthorised: u64,
    /// Too many handshakes at a time, or open connections of peers without a certificate.
    pub over_limit: u64,
    /// The operating system returned an error instead of a connection.
    pub accept_failed: u64,
}

#[derive(Debug)]
struct PendingHandshake {
    ip: IpAddr,
    task: AbortHandle,
}

#[derive(Debug)]
struct RejectedPeer {
    remote: SocketAddr,
    error: AcceptError,
}

#[derive(Debug, thiserror::Error)]
enum AcceptError {
    #[error("closed before the first byte")]
    Unused,
    #[error("TLS handshake: {0}")]
    Handshake(#[source] io::Error),
    #[error("unsupported ALPN protocol")]
    Protocol,
    #[error("by this host's clock, the client's certificate has expired or is not yet valid")]
    NotValid,
    #[error("no complete handshake within {:?}", Listener::HANDSHAKE_TIMEOUT)]
    Timeout,
    #[error("the first frame is not a hello message")]
    Hello(#[source] FrameError),
    #[error(transparent)]
    Role(#[from] RoleError),
    #[error(
        "{} connections without a certificate are open",
        Listener::MAX_UNAUTHENTICATED_PEERS
    )]
    OverLimit,
}

impl AcceptError {
    fn is_closed_by_peer(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};

        if let Self::Handshake(error) | Self::Hello(FrameError::Io(error)) = self {
            return matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof);
        }
        matches!(self, Self::Hello(FrameError::Closed))
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    stream: TcpStream,
    remote: SocketAddr,
    unauthenticated: Arc<Semaphore>,
) -> Result<Accepted, AcceptError> {
    set_tcp_options(&stream).map_err(AcceptError::Handshake)?;

    // Port probes close without sending anything, and should not count as failed handshakes.
    if !matches!(stream.peek(&mut [0]).await, Ok(1)) {
        return Err(AcceptError::Unused);
    }

    let config = Arc::clone(acceptor.config());
    let stream = acceptor
        .accept(stream)
        .await
        .map_err(AcceptError::Handshake)?;
    let mut connection =
        Connection::from_stream(stream.into(), remote).ok_or(AcceptError::Protocol)?;
    connection.set_accepted_with(config);

    // This needs no timeout of its own, because `HANDSHAKE_TIMEOUT` covers the whole function.
    let Opening { hello, greeting } = connection.recv(None).await.map_err(AcceptError::Hello)?;
    hello.authorise(connection.peer())?;
    connection.greeting = greeting;

    // The TLS verifier ignores the validity period so that expired certificates can be renewed, and their nodes
    // can find and join a recovered manager first. Enforce it here for everything else.
    let is_invalid = connection
        .peer()
        .is_some_and(|peer| !peer.is_valid_at(clock::system_now()));
    if is_invalid
        && !matches!(
            hello,
            Hello::RenewCertificate(_) | Hello::IssueCertificate(_) | Hello::Greet
        )
    {
        if connection.greeting.is_some() {
            let welcome = Welcome {
                refusal: Some(Refusal::OutOfDate),
                ..Welcome::default()
            };
            let _ = connection.send(&welcome).await;
        }
        return Err(AcceptError::NotValid);
    }

    if connection.peer().is_none() {
        let permit = unauthenticated
            .try_acquire_owned()
            .map_err(|_| AcceptError::OverLimit)?;
        connection.hold(permit);
    }
    Ok(Accepted { connection, hello })
}

#[derive(Debug, Default)]
struct Counters {
    accepted: Counter,
    bad_handshake: Counter,
    timed_out: Counter,
    bad_hello: Counter,
    unauthorised: Counter,
    over_limit: Counter,
    accept_failed: Counter,
}

impl Counters {
    /// Returns the counter for `error`. Port probes from nodes and load balancers are not counted.
    fn of(&self, error: &AcceptError) -> Option<&Counter> {
        Some(match error {
            AcceptError::Unused => return None,
            AcceptError::Handshake(_) | AcceptError::Protocol | AcceptError::NotValid => {
                &self.bad_handshake
            }
            AcceptError::Timeout => &self.timed_out,
            AcceptError::Hello(_) => &self.bad_hello,
            AcceptError::Role(_) => &self.unauthorised,
            AcceptError::OverLimit => &self.over_limit,
        })
    }
}

#[derive(Debug, Default)]
struct Counter(AtomicU64);

impl Counter {
    fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    #[cfg(feature = "unstable")]
    fn read(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
