//! Forwards a port of the user's computer to the published port of the demo's nodes, which have a
//! network of their own.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use overlay_lab::Host;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::topology::SERVICE_PORT;

/// Listens on the user's computer.
#[derive(Debug)]
#[expect(
    clippy::disallowed_types,
    reason = "the socket is opened before the demo enters its own network"
)]
pub(crate) struct Forwarder {
    listener: std::net::TcpListener,
    port: u16,
}

/// The nodes, reached from the demo's client.
#[derive(Debug)]
struct Nodes {
    client: Host,
    addresses: Vec<Ipv4Addr>,
    /// Index of the node that accepted the last connection.
    last: AtomicUsize,
}

/// A node that does not accept a connection within this time is skipped.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Until the swarm has noticed a power cut, the other nodes forward some connections to the dead
/// tasks.
const CONNECT_ATTEMPTS: usize = 16;
const MAX_CONNECTIONS: usize = 256;
/// If the first port is in use, one of the next ones is taken.
const PORTS: std::ops::Range<u16> = SERVICE_PORT..SERVICE_PORT + 100;

impl Forwarder {
    /// Listens at the first free port of the loopback interface from 8080. Call it before the
    /// process enters another network namespace.
    ///
    /// # Errors
    ///
    /// None of a hundred ports is free.
    #[expect(
        clippy::disallowed_types,
        reason = "the socket is opened before the demo enters its own network"
    )]
    pub(crate) fn bind() -> io::Result<Self> {
        for port in PORTS {
            match std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                Ok(listener) => {
                    listener.set_nonblocking(true)?;
                    return Ok(Self { listener, port });
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    /// The address to open in a browser.
    pub(crate) fn url(&self) -> String {
        format!("http://localhost:{}", self.port)
    }

    /// Forwards connections as long as the runtime exists. `client` is the host from which the
    /// nodes are reached.
    ///
    /// # Errors
    ///
    /// The runtime cannot use the socket.
    pub(crate) fn start(self, client: Host, addresses: Vec<Ipv4Addr>) -> io::Result<()> {
        let listener = TcpListener::from_std(self.listener)?;
        let nodes = Arc::new(Nodes {
            client,
            addresses,
            last: AtomicUsize::new(0),
        });
        tokio::spawn(accept_connections(listener, nodes));
        Ok(())
    }
}

async fn accept_connections(listener: TcpListener, nodes: Arc<Nodes>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok((browser, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await; // too many open files
            continue;
        };

        let nodes = Arc::clone(&nodes);
        tokio::spawn(async move {
            // After an error, the browser sees a closed connection.
            let _ = forward(browser, nodes).await;
            drop(permit);
        });
    }
}

async fn forward(mut browser: TcpStream, nodes: Arc<Nodes>) -> io::Result<()> {
    let stream = spawn_blocking(move || nodes.connect()).await??;
    let mut server = TcpStream::from_std(stream)?;
    tokio::io::copy_bidirectional(&mut browser, &mut server).await?;
    Ok(())
}

impl Nodes {
    /// Connects to the published port of a node that runs, first of the one that accepted the last
    /// connection.
    #[expect(
        clippy::disallowed_types,
        reason = "the socket is opened in the client's network"
    )]
    fn connect(&self) -> io::Result<std::net::TcpStream> {
        let last = self.last.load(Ordering::Relaxed);
        let attempts = CONNECT_ATTEMPTS.max(self.addresses.len());
        let candidates = self.addresses.iter().enumerate().cycle().skip(last);

        let mut last_error = io::ErrorKind::NotFound.into();
        for (index, address) in candidates.take(attempts) {
            let target = SocketAddr::from((*address, SERVICE_PORT));
            let connected = self
                .client
                .run(|| std::net::TcpStream::connect_timeout(&target, CONNECT_TIMEOUT));
            match connected.flatten() {
                Ok(stream) => {
                    self.last.store(index, Ordering::Relaxed);
                    stream.set_nonblocking(true)?;
                    return Ok(stream);
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}
