use alloc::collections::BTreeMap;
use core::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
};

use crate::Protocol;

/// Where clients reach a service: a protocol, an address, and a port or a range of ports.
///
/// The unspecified address (`0.0.0.0` or `::`) is a wildcard for its IP version. A frontend with a
/// specific address takes precedence over it.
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
    /// The last port. [`set_service`](crate::Balancer::set_service) refuses one below the first.
    pub last_port: u16,
}

impl Frontend {
    /// Creates a frontend for a single port.
    #[must_use]
    pub const fn new(protocol: Protocol, socket: SocketAddr) -> Self {
        Self {
            protocol,
            address: socket.ip(),
            first_port: socket.port(),
            last_port: socket.port(),
        }
    }

    /// Creates a frontend for a port range.
    #[must_use]
    pub fn with_ports(protocol: Protocol, address: IpAddr, ports: RangeInclusive<u16>) -> Self {
        let (first_port, last_port) = ports.into_inner();
        Self {
            protocol,
            address,
            first_port,
            last_port,
        }
    }

    /// Its key in a [`FrontendMap`].
    const fn key(&self) -> (Protocol, IpAddr, u16) {
        (self.protocol, self.address, self.first_port)
    }

    /// Whether both have the same protocol and address, and a port in common.
    fn overlaps(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.address == other.address
            && self.first_port <= other.last_port
            && other.first_port <= self.last_port
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", SocketAddr::new(self.address, self.first_port))?;
        if self.last_port != self.first_port {
            write!(f, "-{}", self.last_port)?;
        }
        write!(f, "/{}", self.protocol)
    }
}

/// Maps socket addresses to services.
#[derive(Clone, Debug)]
pub(crate) struct FrontendMap<S> {
    by_first_port: BTreeMap<(Protocol, IpAddr, u16), PortRange<S>>,
}

#[derive(Clone, Copy, Debug)]
struct PortRange<S> {
    last_port: u16,
    service: S,
}

impl<S: Clone + Eq> FrontendMap<S> {
    pub(crate) const fn new() -> Self {
        Self {
            by_first_port: BTreeMap::new(),
        }
    }

    /// Finds the first of `frontends` that overlaps another service's, or an earlier one in the
    /// list.
    pub(crate) fn conflict(&self, service: &S, frontends: &[Frontend]) -> Option<Frontend> {
        for (position, frontend) in frontends.iter().enumerate() {
            // Stored ranges are disjoint, so checking the nearest one is enough. Skip this
            // service's own ranges, which are about to be replaced.
            let nearest = self
                .ranges_down_from(frontend.protocol, frontend.address, frontend.last_port)
                .find(|range| range.service != *service);
            let overlaps_other =
                nearest.is_some_and(|range| range.last_port >= frontend.first_port);

            if overlaps_other
                || frontends
                    .iter()
                    .take(position)
                    .any(|other| other.overlaps(frontend))
            {
                return Some(*frontend);
            }
        }
        None
    }

    pub(crate) fn insert(&mut self, service: &S, frontends: &[Frontend]) {
        for frontend in frontends {
            let range = PortRange {
                last_port: frontend.last_port,
                service: service.clone(),
            };
            self.by_first_port.insert(frontend.key(), range);
        }
    }

    pub(crate) fn remove(&mut self, frontends: &[Frontend]) {
        for frontend in frontends {
            self.by_first_port.remove(&frontend.key());
        }
    }

    pub(crate) fn service_at(&self, protocol: Protocol, socket: SocketAddr) -> Option<&S> {
        let any = match socket.ip() {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };

        // A frontend with a specific address takes precedence over the wildcard.
        for address in [socket.ip(), any] {
            if let Some(range) = self
                .ranges_down_from(protocol, address, socket.port())
                .next()
                && socket.port() <= range.last_port
            {
                return Some(&range.service);
            }
        }
        None
    }

    /// The ranges that begin at `port` or below, the highest first.
    fn ranges_down_from(
        &self,
        protocol: Protocol,
        address: IpAddr,
        port: u16,
    ) -> impl Iterator<Item = &PortRange<S>> {
        self.by_first_port
            .range((protocol, address, 0)..=(protocol, address, port))
            .rev()
            .map(|(_, range)| range)
    }
}
