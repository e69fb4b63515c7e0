//! Where the server accepts connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};

use super::tls::MutualTls;

/// A socket for [`serve_all`](crate::serve_all): a `UnixListener`, or a TCP port.
#[derive(Debug)]
pub struct Listener(pub(super) Transport);

#[derive(Debug)]
pub(super) enum Transport {
    Unix(UnixListener),
    Loopback(TcpListener),
    Tls(TcpListener, MutualTls),
    /// Serves only metrics, not the API.
    Metrics(TcpListener),
}

/// A socket of any kind.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

impl Listener {
    /// Listens on a TCP port. Any client that is let in can run arbitrary code as this process's user.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if `tls` is `None` and the address is not a loopback address, and the errors
    /// of `bind`.
    pub async fn tcp(address: SocketAddr, tls: Option<MutualTls>) -> io::Result<Self> {
        if tls.is_none() && !address.ip().is_loopback() {
            let text = "without TLS, everyone who reaches this port would be root on this host";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }

        let listener = TcpListener::bind(address).await?;
        Ok(Self(match tls {
            Some(tls) => Transport::Tls(listener, tls),
            None => Transport::Loopback(listener),
        }))
    }

    /// Listens on a TCP port that serves only `GET /metrics`, to every client and without TLS.
    ///
    /// # Errors
    ///
    /// The address cannot be bound.
    pub async fn metrics(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;

        // The kernel would otherwise buffer megabytes for each client that sends requests and never reads.
        // Accepted sockets inherit these sizes.
        let socket = SockRef::from(&listener);
        socket.set_send_buffer_size(METRICS_BUFFER_LEN)?;
        socket.set_recv_buffer_size(METRICS_BUFFER_LEN)?;

        Ok(Self(Transport::Metrics(listener)))
    }

    /// The path of a unix socket.
    pub(super) fn path(&self) -> Option<PathBuf> {
        let Transport::Unix(listener) = &self.0 else {
            return None;
        };
        Some(listener.local_addr().ok()?.as_pathname()?.to_owned())
    }

    /// Returns the next connection, and the address of a TCP client.
    pub(super) async fn accept(&self) -> io::Result<(Box<dyn Socket>, Option<IpAddr>)> {
        match &self.0 {
            Transport::Unix(listener) => Ok((Box::new(listener.accept().await?.0), None)),
            Transport::Loopback(listener)
            | Transport::Tls(listener, _)
            | Transport::Metrics(listener) => {
                let (socket, client) = listener.accept().await?;
                socket.set_nodelay(true)?;

                // Without keepalives, a quiet event stream would never notice that the client's host has gone away.
                let keepalive = TcpKeepalive::new()
                    .with_time(KEEPALIVE)
                    .with_interval(KEEPALIVE);
                SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
                Ok((Box::new(socket), Some(client.ip())))
            }
        }
    }
}

impl From<UnixListener> for Listener {
    fn from(listener: UnixListener) -> Self {
        Self(Transport::Unix(listener))
    }
}

/// The TCP keepalive idle time and interval, matching Go's default.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Linux doubles this. It is enough for a megabyte per second at a round trip of 100 ms.
const METRICS_BUFFER_LEN: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn little_is_buffered_for_a_scraper_that_does_not_read() {
        let listener = Listener::metrics(([127, 0, 0, 1], 0).into()).await.unwrap();
        let Transport::Metrics(port) = &listener.0 else {
            panic!("{listener:?}");
        };
        let _client = TcpStream::connect(port.local_addr().unwrap())
            .await
            .unwrap();
        let (mut socket, _) = listener.accept().await.unwrap();

        // This includes the client's receive buffer.
        let mut buffered = 0;
        while let Ok(len) = timeout(Duration::from_millis(200), socket.write(&[0; 4096])).await {
            buffered += len.unwrap();
        }
        assert!(buffered < 1 << 20, "{buffered} bytes");
    }
}
