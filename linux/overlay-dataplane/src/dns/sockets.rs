//! The sockets of a workload's DNS server. The keeper holds a copy of each, so queries queue up in
//! them while no data plane is running.

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use overlay_linux::{
    keeper::{Kept, SocketKeeper},
    netns::NetNs,
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    time::sleep,
};

use super::{
    SERVER_PORT, ServerId,
    limits::{TCP_BACKLOG, TCP_RECEIVE_BUFFER_LEN, TCP_SEND_BUFFER_LEN},
};

/// Opens the sockets of one DNS server, or inherits them, and registers them with the keeper.
#[derive(Debug)]
pub(super) struct ServerSockets {
    keeper: SocketKeeper,
    id: ServerId,
    inherited_udp: Option<(OwnedFd, Kept)>,
    inherited_listener: Option<(OwnedFd, Kept)>,
    inherited_connections: Vec<(OwnedFd, Kept)>,
}

/// A server's listening sockets.
#[derive(Debug)]
pub(super) struct Listeners {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
    pub(super) kept: [Kept; 2],
}

impl ServerSockets {
    /// Claims the sockets that this server had in the previous data plane.
    pub(super) fn claim(keeper: &SocketKeeper, id: ServerId) -> Self {
        let connection = id.socket_name(CONNECTION);
        Self {
            keeper: keeper.clone(),
            id,
            inherited_udp: keeper.claim(&id.socket_name(UDP)),
            inherited_listener: keeper.claim(&id.socket_name(LISTENER)),
            inherited_connections: std::iter::from_fn(|| keeper.claim(&connection)).collect(),
        }
    }

    /// Returns the inherited listeners or binds new ones, retrying for as long as the port is in use.
    pub(super) async fn listen(&mut self, netns: &NetNs) -> Listeners {
        let mut has_warned = false;
        loop {
            match self.try_listen(netns) {
                Ok(listeners) => return listeners,
                Err(error) if !has_warned => {
                    tracing::warn!(port = SERVER_PORT, %error, "cannot start the DNS server of a workload; trying again");
                    has_warned = true;
                }
                Err(_) => sleep(BIND_RETRY_INTERVAL).await,
            }
        }
    }

    /// Takes the TCP connections that the previous data plane had accepted.
    pub(super) fn take_connections(&mut self) -> Vec<(TcpStream, Kept)> {
        let mut connections = Vec::new();
        for (fd, kept) in self.inherited_connections.drain(..) {
            if let Ok(stream) = TcpStream::from_std(fd.into()) {
                connections.push((stream, kept));
            }
        }
        connections
    }

    pub(super) fn keep_connection(&self, stream: &TcpStream) -> Kept {
        self.keep(CONNECTION, stream)
    }

    pub(super) fn try_listen(&mut self, netns: &NetNs) -> io::Result<Listeners> {
        // The inherited sockets are reused only as a pair. If one is missing, both are bound again.
        let inherited = (self.inherited_udp.take(), self.inherited_listener.take());
        let (udp, tcp, kept) = if let (Some((udp, kept_udp)), Some((tcp, kept_tcp))) = inherited {
            (udp, tcp, [kept_udp, kept_tcp])
        } else {
            let addr = SocketAddr::from((self.id.addr, SERVER_PORT));
            let (udp, tcp) = overlay_linux::netns::visit(netns, || bind(addr))??;
            let kept = [self.keep(UDP, &udp), self.keep(LISTENER, &tcp)];
            (udp, tcp, kept)
        };

        Ok(Listeners {
            udp: UdpSocket::from_std(udp.into())?,
            tcp: TcpListener::from_std(tcp.into())?,
            kept,
        })
    }

    fn keep(&self, kind: &str, socket: &impl AsFd) -> Kept {
        self.keeper.keep(&self.id.socket_name(kind), socket.as_fd())
    }
}

fn bind(addr: SocketAddr) -> io::Result<(OwnedFd, OwnedFd)> {
    let udp = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    udp.set_nonblocking(true)?;
    udp.set_recv_buffer_size(UDP_BUFFER_LEN)?;
    udp.bind(&addr.into())?;

    let tcp = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))?;

    // A previous server's connections may still be in TIME_WAIT on this port.
    tcp.set_reuse_address(true)?;
    tcp.set_nonblocking(true)?;

    // Connections inherit these. With the last one, a socket is writable only when it has nothing left to send.
    tcp.set_recv_buffer_size(TCP_RECEIVE_BUFFER_LEN)?;
    tcp.set_send_buffer_size(TCP_SEND_BUFFER_LEN)?;
    tcp.set_tcp_notsent_lowat(1)?;

    tcp.bind(&addr.into())?;
    tcp.listen(TCP_BACKLOG)?;

    Ok((udp.into(), tcp.into()))
}

const UDP: &str = "udp";
const LISTENER: &str = "listener";
const CONNECTION: &str = "connection";
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Room for about 5,000 waiting queries, unless `net.core.rmem_max` is smaller.
const UDP_BUFFER_LEN: usize = 2 << 20;
