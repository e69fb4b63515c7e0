//! A connection after its TLS handshake.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

#[cfg(feature = "manager")]
use bytes::Bytes;
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, ServerName},
};
use serde::{Serialize, de::DeserializeOwned};
use swarm_io::addresses::DialTarget;
use tokio::{net::TcpStream, sync::OwnedSemaphorePermit, time::timeout_at};
use tokio_rustls::{TlsConnector, TlsStream};

use super::{
    frames::{FrameError, FrameReader, FrameWriter, Frames},
    greeting::Greeting,
    messages::Denial,
};
use crate::{
    clock,
    security::{
        CertRole, PeerIdentity,
        tls::{ALPN, SERVER_NAME, client_config_without_verification, clock_problem, identity_of},
    },
};

/// A connection to a peer after the TLS handshake.
#[derive(Debug)]
#[cfg_attr(
    not(feature = "manager"),
    expect(dead_code, reason = "only managers accept connections")
)]
pub struct Connection {
    frames: Frames,
    /// A second handle to the socket of a verified outbound connection, for changing its options.
    socket: Option<socket2::Socket>,
    peer: Option<PeerIdentity>,
    /// The peer's certificate chain, leaf first.
    certificates: Vec<CertificateDer<'static>>,
    remote: SocketAddr,
    /// Limits the number of peers without a certificate; see [`Listener`](super::Listener).
    permit: Option<OwnedSemaphorePermit>,
    /// The TLS configuration that verified the peer. `None` on an outbound connection.
    accepted_with: Option<Arc<ServerConfig>>,
    /// The peer's greeting, on an inbound connection.
    pub(crate) greeting: Option<Greeting>,
}

impl Connection {
    /// Connects to a manager and verifies its certificate; `timeout` covers both, and grows on a slow link. `server_name` is
    /// [`tls::SERVER_NAME`](crate::security::tls::SERVER_NAME) for a manager.
    ///
    /// In TLS 1.3 the client's handshake ends before the server has verified the client's
    /// certificate. If the server rejects it, the first [`Connection::recv`] fails.
    ///
    /// # Errors
    /// No connection within `timeout`, or `config` does not trust the server.
    pub async fn dial(
        target: impl Into<DialTarget>,
        config: Arc<ClientConfig>,
        server_name: &str,
        timeout: Duration,
    ) -> Result<Self, DialError> {
        let target = target.into();
        let addr = target.addr;
        let stream = handshake(target, config, server_name, timeout).await?;
        let socket = socket2::SockRef::from(stream.get_ref().0)
            .try_clone()
            .map_err(|source| DialError::Connect { addr, source })?;
        let mut connection = Self::from_stream(stream, addr).ok_or(DialError::Protocol { addr })?;
        connection.socket = Some(socket);

        if connection
            .peer()
            .is_some_and(|peer| peer.role == CertRole::Manager)
        {
            connection.accept_any_length();
        }
        Ok(connection)
    }

    /// Connects to `addr` **without verifying the server**, to download a root certificate whose
    /// digest is known.
    ///
    /// [`peer`](Self::peer) is `None`, and received messages are limited to
    /// [`Frames::MAX_UNAUTHENTICATED_LEN`].
    ///
    /// # Errors
    /// No connection within `timeout`, or the server speaks a different protocol.
    pub async fn dial_unverified(addr: SocketAddr, timeout: Duration) -> Result<Self, DialError> {
        let config = client_config_without_verification().map_err(|error| DialError::Tls {
            addr,
            source: io::Error::other(error),
        })?;
        let stream = handshake(addr.into(), config, SERVER_NAME, timeout).await?;
        let (_, state) = stream.get_ref();
        if state.alpn_protocol() != Some(ALPN) {
            return Err(DialError::Protocol { addr });
        }

        Ok(Self {
            frames: Frames::new(stream),
            socket: None,
            peer: None,
            certificates: Vec::new(),
            remote: addr,
            permit: None,
            accepted_with: None,
            greeting: None,
        })
    }

    /// The peer's verified identity. `None` for a client without a certificate and for an
    /// unverified server.
    pub fn peer(&self) -> Option<&PeerIdentity> {
        self.peer.as_ref()
    }

    /// Returns the peer's certificate chain, leaf first.
    #[cfg(feature = "manager")]
    pub(crate) fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        self.certificates.clone()
    }

    /// Address of the peer's end.
    pub fn remote_addr(&self) -> SocketAddr {
        self.remote
    }

    /// Sends a message as JSON.
    ///
    /// # Errors
    /// As [`FrameWriter::send`].
    pub async fn send<T: Serialize + ?Sized>(&mut self, message: &T) -> Result<(), FrameError> {
        self.frames.writer.send(message).await
    }

    /// Receives a message as JSON. Cancel-safe.
    ///
    /// # Errors
    /// As [`FrameReader::recv`].
    pub async fn recv<T: DeserializeOwned + Send + 'static>(
        &mut self,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<T, FrameError> {
        self.frames.reader.recv(timeout).await
    }

    /// Sets the length of the longest message that the peer may send.
    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.frames.reader.set_limit(limit);
    }

    /// Lifts the limit for a peer that is known to be a manager. Its messages grow with the cluster,
    /// and it controls this node anyway.
    pub(crate) fn accept_any_length(&mut self) {
        self.set_limit(usize::MAX);
    }

    /// Returns a function that replaces [`TCP_USER_TIMEOUT`] on an outbound connection, even during a
    /// write. `None` restores it. There is only one such function, and it keeps the socket open.
    #[cfg(feature = "manager")]
    pub(crate) fn take_ack_timeout_setter(&mut self) -> impl Fn(Option<Duration>) + use<> {
        let socket = self.socket.take();
        move |timeout| {
            if let Some(socket) = &socket {
                // This cannot fail, because it has succeeded before the handshake.
                let _ = socket.set_tcp_user_timeout(timeout.or(Some(TCP_USER_TIMEOUT)));
            }
        }
    }

    /// Sends raw bytes as one message.
    ///
    /// # Errors
    /// As [`FrameWriter::send`].
    #[cfg(feature = "manager")]
    pub async fn send_bytes(&mut self, frame: Bytes) -> Result<(), FrameError> {
        tracing::trace!(remote = %self.remote, len = frame.len(), "sending a Raft message");
        self.frames.writer.send_bytes(frame).await
    }

    /// Receives a message as raw bytes. Cancel-safe.
    ///
    /// # Errors
    /// As [`FrameReader::recv_bytes`].
    #[cfg(feature = "manager")]
    pub async fn recv_bytes(
        &mut self,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<Bytes, FrameError> {
        self.frames.reader.recv_bytes(timeout).await
    }

    /// Splits the connection, so that one task reads while another writes.
    pub fn split(self) -> (FrameReader, FrameWriter) {
        (self.frames.reader, self.frames.writer)
    }

    /// Returns `None` if ALPN did not select our protocol.
    pub(super) fn from_stream(stream: TlsStream<TcpStream>, remote: SocketAddr) -> Option<Self> {
        let (_, state) = stream.get_ref();
        if state.alpn_protocol() != Some(ALPN) {
            return None;
        }

        let peer = identity_of(state);
        let certificates = state.peer_certificates().unwrap_or_default().to_vec();
        Some(Self {
            frames: Frames::new(stream),
            socket: None,
            peer,
            certificates,
            remote,
            permit: None,
            accepted_with: None,
            greeting: None,
        })
    }

    /// Returns the TLS configuration that verified the peer, or `None` on an outbound connection.
    #[cfg(feature = "manager")]
    pub(crate) fn accepted_with(&self) -> Option<&Arc<ServerConfig>> {
        self.accepted_with.as_ref()
    }

    #[cfg(feature = "manager")]
    pub(super) fn set_accepted_with(&mut self, config: Arc<ServerConfig>) {
        self.accepted_with = Some(config);
    }

    /// Releases the permit when the connection is dropped.
    #[cfg(feature = "manager")]
    pub(super) fn hold(&mut self, permit: OwnedSemaphorePermit) {
        self.permit = Some(permit);
    }
}

/// Sends small frames without delay, and reports an unreachable peer after [`TCP_USER_TIMEOUT`]
/// instead of TCP's default of several minutes.
pub(super) fn set_tcp_options(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    socket2::SockRef::from(tcp).set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))
}

/// The connection fails when sent bytes stay unacknowledged for this long. Linux counts from the start of
/// a loss recovery, so a short timeout would end transfers that are moving on a congested link. Silent peers
/// are noticed sooner, by the timeouts of reads.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a connection could not be established. The messages follow Go's `net` package, so that they look
/// familiar to Docker users.
#[derive(Debug, thiserror::Error)]
#[cfg_attr(
    feature = "unstable",
    expect(missing_docs, reason = "the messages name the fields")
)]
#[non_exhaustive]
pub enum DialError {
    /// TCP did not connect.
    #[error("dial tcp {addr}: connect: {}", go_text(source))]
    Connect { addr: SocketAddr, source: io::Error },
    /// The server's host has accepted the connection, but the handshake took too long.
    #[error("authentication handshake with {addr} failed: i/o timeout")]
    Stalled { addr: SocketAddr },
    /// The connection took too long.
    #[error("dial tcp {addr}: i/o timeout")]
    Timeout { addr: SocketAddr, after: Duration },
    /// The handshake failed; `source` contains a [`rustls::Error`] if TLS is the reason.
    #[error("authentication handshake with {addr} failed: {}", tls_text(source))]
    Tls { addr: SocketAddr, source: io::Error },
    /// The server speaks TLS, but a different application protocol.
    #[error("{addr} is not a manager: it does not support the application protocol overlay-mgr/1")]
    Protocol { addr: SocketAddr },
    /// The handshake has succeeded, but the manager has not answered the first frame.
    #[error("{addr} does not accept the connection: {source}")]
    Unanswered {
        addr: SocketAddr,
        source: FrameError,
    },
    /// The server is a manager of another epoch.
    #[error("{addr} is on the other side of a recovery")]
    OtherEpoch { addr: SocketAddr },
    /// This node looks like a clone: the server can reach a manager with our identity at another address.
    #[error("{addr} knows another manager with the identity of this one")]
    Duplicate { addr: SocketAddr },
    /// The server accepts this node's certificate only for a renewal.
    #[error("by the clock of {addr}, this node's certificate has expired or is not valid yet")]
    OutOfDate { addr: SocketAddr },
    /// The server's cluster state does not entitle this node to the connection.
    #[error("{addr} refuses the connection: {denial}")]
    Denied { addr: SocketAddr, denial: Denial },
    /// The server does not accept this node's version.
    #[error(transparent)]
    Version(swarm_state::VersionError),
    /// The server name is not a valid DNS name.
    #[error("{name:?} is not a valid server name")]
    Name { name: String },
}

async fn handshake(
    target: DialTarget,
    config: Arc<ClientConfig>,
    server_name: &str,
    timeout: Duration,
) -> Result<TlsStream<TcpStream>, DialError> {
    let name = ServerName::try_from(server_name.to_owned()).map_err(|_| DialError::Name {
        name: server_name.to_owned(),
    })?;

    // The two steps fail differently. A stalled handshake means that the host is there
    // but busy, whereas a connect timeout means that it is unreachable.
    let addr = target.addr;
    let started = clock::instant();
    let tcp = timeout_at((started + timeout).into(), target.connect())
        .await
        .map_err(|_| DialError::Timeout {
            addr,
            after: timeout,
        })?
        .map_err(|source| DialError::Connect { addr, source })?;
    set_tcp_options(&tcp).map_err(|source| DialError::Tls { addr, source })?;

    // Connecting has taken one round trip. TLS needs another, or two more if a segment is lost. A round trip above
    // the timeout only shows that this process has stalled.
    let round_trip = (clock::instant() - started).min(timeout);
    let deadline = (clock::instant() + timeout + round_trip * 2).into();
    let stream = timeout_at(deadline, TlsConnector::from(config).connect(name, tcp))
        .await
        .map_err(|_| DialError::Stalled { addr })?
        .map_err(|source| DialError::Tls { addr, source })?;
    Ok(stream.into())
}

fn tls_text(error: &io::Error) -> String {
    error
        .get_ref()
        .and_then(|error| clock_problem(error.downcast_ref()?))
        .unwrap_or_else(|| error.to_string())
}

/// Formats common errors as Go's `net` package does.
fn go_text(error: &io::Error) -> String {
    let known = [
        (io::ErrorKind::ConnectionRefused, "connection refused"),
        (io::ErrorKind::ConnectionReset, "connection reset by peer"),
        (io::ErrorKind::HostUnreachable, "no route to host"),
        (io::ErrorKind::NetworkUnreachable, "network is unreachable"),
        (io::ErrorKind::TimedOut, "connection timed out"),
    ];
    match known.into_iter().find(|(kind, _)| *kind == error.kind()) {
        Some((_, text)) => text.to_owned(),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_packets_of_both_ends_fit_into_the_smallest_mtu_of_ipv6() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = DialTarget::from(listener.local_addr().unwrap());
        let worker = target.connect().await.unwrap();
        let (manager, _) = listener.accept().await.unwrap();

        // The headers of IPv6 and TCP have 60 bytes.
        for end in [worker, manager] {
            let mss = SockRef::from(&end).tcp_mss().unwrap();
            assert!(mss + 60 <= 1280, "{mss}");
        }
    }
}
