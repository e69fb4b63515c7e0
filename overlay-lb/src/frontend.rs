use alloc::{collections::BTreeMap, vec::Vec};
use core::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
};

use crate::Protocol;

/// Where clients reach a service: a protocol, an address, and a port or a range of ports.
///
/// The unspecified address (`0.0.0.0`, `::`) stands for every address of its IP version that no
/// other frontend names.
///
/// ```
/// use overlay_lb::{Frontend, Protocol};
///
/// let https = Frontend::new(Protocol::Tcp, "192.0.2.1:443".parse()?);
/// let media = Frontend::with_ports(Protocol::Udp, "0.0.0.0".parse()?, 30_000..=30_999);
/// assert_eq!(media.to_string(), "0.0.0.0:30000-30999/udp");
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Frontend {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address that clients connect to.
    pub address: IpAddr,
    /// The first port.
    pub first_port: u16,
    /// The last port; never below the first.
    pub last_port: u16,
}

impl Frontend {
    /// A frontend with one port.
    #[must_use]
    pub const fn new(protocol: Protocol, socket: SocketAddr) -> Self {
        Self {
            protocol,
            address: socket.ip(),
            first_port: socket.port(),
            last_port: socket.port(),
        }
    }

    /// A frontend with a range of ports. Of an empty range only the start counts.
    #[must_use]
    pub fn with_ports(protocol: Protocol, address: IpAddr, ports: RangeInclusive<u16>) -> Self {
        let (first_port, last_port) = ports.into_inner();
        Self {
            protocol,
            address,
            first_port,
            last_port: last_port.max(first_port),
        }
    }

    /// Whether both have the same protocol and address, and a port in common.
    fn overlaps(&self, other: &Self) -> bool {
        (self.protocol, self.address) == (other.protocol, other.address)
            && self.first_port <= other.last_port
            && other.first_port <= self.last_port
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", SocketAddr::new(self.address, self.first_port))?;
        if self.last_port > self.first_port {
            write!(f, "-{}", self.last_port)?;
        }
        write!(f, "/{}", self.protocol)
    }
}

/// Finds the service of a socket.
#[derive(Clone, Debug)]
pub(crate) struct FrontendMap<S> {
    by_first_port: BTreeMap<(Protocol, IpAddr, u16), (u16, S)>,
}

impl<S: Copy + Eq> FrontendMap<S> {
    pub(crate) const fn new() -> Self {
        Self {
            by_first_port: BTreeMap::new(),
        }
    }

    /// The first of these frontends that overlaps with one of another service, or with one before
    /// it.
    pub(crate) fn conflict(&self, service: S, frontends: &[Frontend]) -> Option<Frontend> {
        let mut earlier: Vec<&Frontend> = Vec::new();
        for frontend in frontends {
            let (protocol, address) = (frontend.protocol, frontend.address);
            let below = self
                .by_first_port
                .range((protocol, address, 0)..=(protocol, address, frontend.last_port));
            // The ranges of other services do not overlap with each other, but those of this
            // service may be between them.
            let mut of_others = below.rev().filter(|(_, (_, owner))| *owner != service);
            if of_others
                .next()
                .is_some_and(|(_, (last, _))| *last >= frontend.first_port)
                || earlier.iter().any(|other| other.overlaps(frontend))
            {
                return Some(*frontend);
            }
            earlier.push(frontend);
        }
        None
    }

    pub(crate) fn insert(&mut self, service: S, frontends: &[Frontend]) {
        for Frontend {
            protocol,
            address,
            first_port,
            last_port,
        } in frontends
        {
            self.by_first_port
                .insert((*protocol, *address, *first_port), (*last_port, service));
        }
    }

    pub(crate) fn remove(&mut self, frontends: &[Frontend]) {
        for Frontend {
            protocol,
            address,
            first_port,
            ..
        } in frontends
        {
            self.by_first_port
                .remove(&(*protocol, *address, *first_port));
        }
    }

    pub(crate) fn service_at(&self, protocol: Protocol, socket: SocketAddr) -> Option<S> {
        let any = match socket.ip() {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        [socket.ip(), any].into_iter().find_map(|address| {
            let mut below = self
                .by_first_port
                .range((protocol, address, 0)..=(protocol, address, socket.port()));
            let (_, (last_port, service)) = below.next_back()?;
            (socket.port() <= *last_port).then_some(*service)
        })
    }
}
