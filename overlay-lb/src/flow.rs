use core::net::{IpAddr, SocketAddr};

use crate::Protocol;

/// The 5-tuple that identifies a connection or a UDP exchange.
///
/// ```
/// use overlay_lb::{Flow, Protocol};
///
/// let flow = Flow::tcp("198.51.100.7:40000".parse()?, "192.0.2.1:443".parse()?);
/// assert_eq!(flow.protocol, Protocol::Tcp);
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub struct Flow {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The client's socket.
    pub source: SocketAddr,
    /// The frontend that the client connected to.
    pub destination: SocketAddr,
}

/// The flows of one backend.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct FlowCounts {
    /// TCP and SCTP connections. They break if the backend is removed.
    pub connections: u32,
    /// UDP flows. They move to other backends if the backend is removed.
    pub udp_flows: u32,
}

impl FlowCounts {
    /// The flows of all protocols.
    #[must_use]
    pub const fn total(self) -> u32 {
        self.connections + self.udp_flows
    }
}

impl Flow {
    /// A flow of any protocol.
    #[must_use]
    pub const fn new(protocol: Protocol, source: SocketAddr, destination: SocketAddr) -> Self {
        Self {
            protocol,
            source,
            destination,
        }
    }

    /// A TCP connection.
    #[must_use]
    pub const fn tcp(source: SocketAddr, destination: SocketAddr) -> Self {
        Self::new(Protocol::Tcp, source, destination)
    }

    /// An exchange of UDP datagrams.
    #[must_use]
    pub const fn udp(source: SocketAddr, destination: SocketAddr) -> Self {
        Self::new(Protocol::Udp, source, destination)
    }
}

/// A keyed hash of flows and addresses. Nodes must agree on it, so it has to stay the same across
/// platforms and releases.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlowHasher {
    keys: [u64; 3],
}

impl FlowHasher {
    pub(crate) const fn new(seed: u64) -> Self {
        Self {
            keys: [mix(seed), mix(seed ^ 1), mix(seed ^ 2)],
        }
    }

    #[inline]
    pub(crate) fn flow(self, flow: &Flow) -> u64 {
        let [first, second, third] = self.keys;

        let ports = u64::from(flow.source.port()) << 16 | u64::from(flow.destination.port());
        let protocol_and_ports = u64::from(flow.protocol.number()) << 32 | ports;

        // Two IPv4 addresses fit into one word, which saves hashing them separately.
        let addresses = match (flow.source.ip(), flow.destination.ip()) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                u64::from(source.to_bits()) << 32 | u64::from(destination.to_bits())
            }
            (source, destination) => {
                multiply(self.address(source), self.address(destination) ^ third)
            }
        };

        let mixed = multiply(addresses ^ first, protocol_and_ports ^ second);
        multiply(mixed ^ first, third)
    }

    pub(crate) fn socket(self, socket: SocketAddr) -> u64 {
        mix(self.address(socket.ip()) ^ u64::from(socket.port()))
    }

    pub(crate) fn address(self, address: IpAddr) -> u64 {
        let [first, second, third] = self.keys;
        let [high, low] = match address {
            IpAddr::V4(address) => [u64::from(address.to_bits()), 4],
            IpAddr::V6(address) => {
                let [a, b, c, d, e, f, g, h, rest @ ..] = address.octets();
                [
                    u64::from_be_bytes([a, b, c, d, e, f, g, h]),
                    u64::from_be_bytes(rest),
                ]
            }
        };

        let mixed = multiply(high ^ first, low ^ second);
        multiply(mixed ^ first, third)
    }
}

/// The output function of SplitMix64.
pub(crate) const fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

/// A folded multiply: the XOR of the two halves of the 128-bit product.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the halves are taken apart"
)]
const fn multiply(a: u64, b: u64) -> u64 {
    let product = a as u128 * b as u128;
    product as u64 ^ (product >> 64) as u64
}
