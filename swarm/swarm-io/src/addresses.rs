//! A node's control, data path and listen addresses.
//!
//! ```text
//!                 other nodes use            1:1 NAT, if any      this host has
//!   2377, 7946    control.advertised    ◀──────────────────────▶  control.local
//!   4789          data_path.advertised  ◀──────────────────────▶  data_path.local
//! ```
//!
//! Traffic is always sent from and received on the local addresses, regardless of which source the host's
//! routing table would pick, so peers only ever see the addresses that this node advertises.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use tokio::net::{TcpSocket, TcpStream};

/// The addresses of this node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeAddresses {
    /// Used for the manager port and for gossip.
    pub control: MappedAddr,
    /// Used for VXLAN tunnels.
    pub data_path: MappedAddr,
    /// The manager's bind address: either `control.local` or the wildcard address.
    pub listen: SocketAddr,
    /// The advertised port of the manager.
    pub port: u16,
}

/// An advertised address and the local address behind it. The two differ only behind 1:1 NAT.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MappedAddr {
    /// The address that other nodes use.
    pub advertised: IpAddr,
    /// The address that this host has.
    pub local: IpAddr,
    /// False if we merely inferred NAT because the advertised address is not on this host. It could equally
    /// be a typo.
    pub is_confirmed: bool,
}

/// The two ends of a new connection. A [`SocketAddr`] converts into one without a source.
#[derive(Clone, Copy, Debug)]
pub struct DialTarget {
    /// The address of the server.
    pub addr: SocketAddr,
    /// The local address to bind to, or `None` to let the routing table choose.
    pub source: Option<IpAddr>,
}

impl NodeAddresses {
    /// The advertised address of this node's manager.
    pub const fn manager_addr(&self) -> SocketAddr {
        SocketAddr::new(self.control.advertised, self.port)
    }

    /// Returns the source and destination for a connection to the manager that advertises `addr`.
    pub fn target(&self, mut addr: SocketAddr) -> DialTarget {
        // Many NAT gateways don't support hairpinning, so dial our own manager at its local address.
        if addr == self.manager_addr() {
            addr = SocketAddr::new(self.control.local, self.listen.port());
        }

        DialTarget {
            addr,
            source: Some(self.control.local),
        }
    }

    /// Returns all advertised and local addresses, without duplicates.
    pub fn all(&self) -> Vec<IpAddr> {
        let mut all = Vec::new();
        for addr in [self.control, self.data_path] {
            all.extend([addr.advertised, addr.local]);
        }

        all.sort_unstable();
        all.dedup();
        all
    }
}

impl MappedAddr {
    /// Creates a mapping for an address that is not behind NAT.
    pub const fn own(addr: IpAddr) -> Self {
        Self {
            advertised: addr,
            local: addr,
            is_confirmed: true,
        }
    }

    /// Whether the two addresses differ.
    pub fn is_behind_nat(&self) -> bool {
        self.advertised != self.local
    }
}

impl From<SocketAddr> for DialTarget {
    fn from(addr: SocketAddr) -> Self {
        Self { addr, source: None }
    }
}

impl DialTarget {
    /// Opens a TCP connection.
    pub async fn connect(self) -> io::Result<TcpStream> {
        let socket = match self.addr {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if let Some(source) = self.source {
            socket.bind(SocketAddr::new(source, 0))?;
        }

        // The MSS is announced in the SYN, so this also limits the segments that the peer sends.
        socket2::SockRef::from(&socket).set_tcp_mss(MAX_SEGMENT)?;
        socket.connect(self.addr).await
    }
}

/// A TCP MSS that fits the IPv6 minimum MTU of 1280 bytes. Without this clamp, a path MTU black hole would
/// stall the very session that the node needs in order to report it.
const MAX_SEGMENT: u32 = 1220;
