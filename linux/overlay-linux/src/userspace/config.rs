use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use overlay_core::offload::{Coalescer, VerifiedChecksum};
use overlay_core::seal::{KeyId, SealKey};
use overlay_core::{Network, PortId};

/// One network of a [`UserPlane`](super::UserPlane).
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UserNetwork {
    /// Changing these restarts the network's thread.
    pub sockets: TunnelSockets,
    /// The endpoints, with the local ones behind [`PORT`]. Its field `encrypted` is ignored.
    pub table: Network,
    /// Encrypts the network.
    pub keys: Option<Keys>,
    /// The nodes that have the same [`TunnelSockets::gro_port`] as this one.
    pub gro_peers: BTreeSet<IpAddr>,
}

/// The keys of an encrypted network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Keys {
    /// The one that encrypts.
    pub active: KeyId,
    /// Those that decrypt, including the active one.
    pub accepted: BTreeMap<KeyId, SealKey>,
}

/// Where a network's frames and datagrams come from, and where they go.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TunnelSockets {
    /// The index of the link on which the packet socket is opened. [Limit the
    /// offloads](super::PacketSocket::limit_offloads_of_sender) of its other end.
    pub port: u32,
    /// The address of the receiving socket. It need not be an address of this host, if a `tproxy` rule
    /// steers the network's datagrams there.
    pub listen: SocketAddr,
    /// The source address of outgoing datagrams. Their sockets have `IP_TRANSPARENT`, by which rules can
    /// tell them from those of an unprivileged process.
    pub source: IpAddr,
    /// The UDP port to which all nodes send. Plaintext for any other port is dropped.
    pub vxlan_port: u16,
    /// A second UDP port for bursts of encrypted datagrams, for nodes where a kernel VXLAN device
    /// occupies the first one and so prevents GRO.
    ///
    /// It is used towards [some peers](UserNetwork::gro_peers), while they answer probes on both ports. To
    /// receive there, bind any socket with `UDP_GRO` to the port, and steer the datagrams to
    /// [`listen`](Self::listen) too.
    pub gro_port: Option<u16>,
    /// Which checksums to verify.
    ///
    /// `Outer`: the kernel verifies the checksum of the outer datagram, and a socket filter drops
    /// datagrams without one. `Inner`: the thread verifies the checksums of the inner TCP and UDP
    /// packets, for peers that send datagrams without an outer checksum.
    pub verify: VerifiedChecksum,
}

/// The only port of a [`UserNetwork::table`].
pub const PORT: PortId = PortId::new(0);

/// The largest `gso_max_size` for a task's interface at which a super-frame still fits in one UDP
/// message.
///
/// This leaves room for outer headers and an authentication tag on every segment, of which there
/// are 44 with an underlay MTU of 1500.
pub const GSO_MAX_SIZE: u32 = 61_000;

/// The `gso_max_size` for the port, and for the links that pass its frames on.
///
/// Since Linux 6.3, TCP over IPv4 leaves the tunnel in packets of up to 256 KiB (BIG TCP), which
/// increases the throughput by a quarter. A link with a lower limit has to segment them again.
#[expect(clippy::cast_possible_truncation, reason = "a small constant")]
pub const BIG_TCP_GSO_MAX_SIZE: u32 = Coalescer::BIG_TCP_MAX_LEN as u32 + 64;
