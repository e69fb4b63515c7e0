use std::net::{Ipv4Addr, SocketAddr};
use std::time::{SystemTime, UNIX_EPOCH};

use overlay_core::VXLAN_PORT;
use overlay_core::offload::VerifiedChecksum;
use overlay_core::seal::Session;

/// The configuration of a [`UserPlane`](super::UserPlane). The default is for an IPv4 underlay.
///
/// ```
/// use overlay_linux::userspace::UserPlaneConfig;
///
/// let config = UserPlaneConfig { local: "[::]:4789".parse()?, ..UserPlaneConfig::default() };
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Debug)]
pub struct UserPlaneConfig {
    /// The address to listen on, which is also the source address of outgoing datagrams. Defaults
    /// to `0.0.0.0:4789`.
    ///
    /// `[::]` covers both IP versions. Encrypted networks need a specific address, because it is an
    /// input to key derivation.
    pub local: SocketAddr,
    /// Whether to set `IP_TRANSPARENT` on the sockets, which requires `CAP_NET_ADMIN`. This lets
    /// nf_tables rules redirect datagrams from other ports to them (`tproxy`) and distinguish their
    /// traffic from an unprivileged process's. Defaults to `false`.
    pub transparent: bool,
    /// The UDP port that other nodes listen on. Defaults to 4789.
    pub remote_port: u16,
    /// A second UDP port for bursts of encrypted datagrams, for nodes where a kernel VXLAN device
    /// occupies the first one and so prevents GRO. Defaults to `None`.
    ///
    /// It is used towards [some peers](super::UserPlane::set_gro_peers), while they answer probes on
    /// both ports. To receive there, bind any socket with `UDP_GRO` to the port, and steer the
    /// datagrams to [`local`](Self::local) with a `tproxy` rule. Plaintext from it is dropped.
    pub gro_port: Option<u16>,
    /// Which checksums to verify. Defaults to [`VerifiedChecksum::Outer`].
    ///
    /// `Outer`: the kernel verifies the checksum of the outer datagram, and a socket filter drops
    /// datagrams without one. `Inner`: this thread verifies the checksums of the inner TCP and UDP
    /// packets, for peers that send datagrams without an outer checksum.
    pub verify: VerifiedChecksum,
    /// This node's nonce session for encrypted networks, which must be newer than any it has used
    /// before. The default is derived from the current time and a random number.
    pub session: Session,
}

impl Default for UserPlaneConfig {
    fn default() -> Self {
        Self {
            local: SocketAddr::from((Ipv4Addr::UNSPECIFIED, VXLAN_PORT)),
            transparent: false,
            remote_port: VXLAN_PORT,
            gro_port: None,
            verify: VerifiedChecksum::Outer,
            session: new_session(),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a driver reads the clock")]
fn new_session() -> Session {
    let since_1970 = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();

    // A generator in this process would repeat itself after a VM's memory snapshot.
    let mut random = [0; 4];
    getrandom::fill(&mut random).expect("the kernel has random bytes after boot");
    Session::at(since_1970, u32::from_ne_bytes(random))
}

/// The largest `gso_max_size` for a task's interface at which a super-frame still fits in one UDP
/// message.
///
/// This leaves room for outer headers and an authentication tag on every segment, of which there
/// are 44 with an underlay MTU of 1500.
pub const GSO_MAX_SIZE: u32 = 61_000;
