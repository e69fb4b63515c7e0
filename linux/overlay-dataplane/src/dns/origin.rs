//! Chooses the network namespace from which to contact an upstream server.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use overlay_linux::{netns::NetNs, resolv_conf::DnsServer};
use socket2::{Domain, Socket, Type};
use tokio::task::spawn_blocking;

use super::{DNS_PORT, FORWARDER_ADDR, SERVER_PORT, port_rules::is_redirected};

/// A server to which queries are forwarded.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Upstream {
    pub(super) addr: SocketAddr,
    origin: Origin,
}

/// Where queries to an upstream server are sent from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Origin {
    /// From the host's namespace.
    Host,
    /// From the workload's namespace, with this source address if it is given.
    Namespace(Option<IpAddr>),
}

impl Upstream {
    pub(crate) const fn new(addr: IpAddr, origin: Origin) -> Self {
        let addr = SocketAddr::new(addr, DNS_PORT);
        Self { addr, origin }
    }

    /// One of the host's servers, or `None` while the interface that leads to it is missing.
    pub(super) fn of_host(server: &DnsServer) -> Option<Self> {
        Some(Self {
            addr: server.socket_addr()?,
            origin: Origin::Host,
        })
    }

    /// Describes the DNS server of another network that the namespace is in. Our queries use a
    /// special source address or port to bypass the rules that redirect the workload's queries to
    /// us.
    pub(super) fn of_other_network(addr: IpAddr) -> Self {
        let source = (addr.is_ipv4() && addr.is_loopback()).then_some(FORWARDER_ADDR.into());
        let mut server = Self::new(addr, Origin::Namespace(source));
        if is_redirected(addr) {
            server.addr.set_port(SERVER_PORT);
        }
        server
    }

    /// Whether queries to this server pass the rules that count the workload's connections.
    pub(super) const fn is_counted(&self) -> bool {
        matches!(self.origin, Origin::Namespace(_)) && !self.addr.ip().is_loopback()
    }

    /// Opens a socket that is not connected yet.
    pub(super) async fn open(&self, netns: &Arc<NetNs>, udp: bool) -> io::Result<Socket> {
        let Origin::Namespace(source) = self.origin else {
            return self.socket(udp);
        };

        // A socket stays in the namespace in which it was created, so only the creation has to happen
        // inside. Entering a namespace blocks.
        let server = self.clone();
        let netns = Arc::clone(netns);
        let socket = spawn_blocking(move || netns.run(|| server.socket(udp))).await???;

        if let Some(source) = source {
            socket.bind(&SocketAddr::new(source, 0).into())?;
        }
        Ok(socket)
    }

    fn socket(&self, udp: bool) -> io::Result<Socket> {
        let kind = if udp { Type::DGRAM } else { Type::STREAM };
        let socket = Socket::new(Domain::for_address(self.addr), kind, None)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }
}
