use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    num::ParseIntError,
    str::FromStr,
    time::Duration,
};

use crate::{MacAddr, Vni};

/// Identifies a local interface attached to a network. The caller chooses the numbers.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct PortId(u32);

/// Where frames for a MAC address are sent.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Location {
    /// Behind a port of this node.
    Port(PortId),
    /// Behind the VTEP with this address.
    Vtep(IpAddr),
}

/// The complete configuration of one network on this node.
///
/// Datagrams are accepted from [`vteps`](Self::vteps) and from every VTEP in the forwarding table.
/// By default, frames are only forwarded to MAC addresses listed in that table.
///
/// ```
/// use overlay_core::{Learning, Network, Vni, Vtep};
///
/// // Flood and learn, like a Linux VXLAN device with a static list of peers.
/// let mut network = Network::default();
/// network.vteps = [[192, 0, 2, 2].into(), [192, 0, 2, 3].into()].into();
/// network.flood = true;
/// network.learning = Some(Learning::default());
/// network.mtu = Some(1450);
/// Vtep::new().set_network(Vni::new(4097)?, network)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(default)
)]
#[non_exhaustive]
pub struct Network {
    /// VTEPs of other nodes that take part in the network, including those without a forwarding
    /// entry.
    pub vteps: BTreeSet<IpAddr>,
    /// The forwarding database (FDB): the location of each MAC address. A port may have several MAC
    /// addresses.
    pub forwarding_table: BTreeMap<MacAddr, Location>,
    /// The MAC address of each IP address. ARP requests and neighbour solicitations are answered
    /// from it. Those from other VTEPs are delivered to the port that has the address, even without
    /// [`flood`](Self::flood), so list the local addresses too.
    pub neighbours: BTreeMap<IpAddr, MacAddr>,
    /// Copies broadcast and multicast frames to all ports and VTEPs. Otherwise they are dropped.
    pub flood: bool,
    /// Requires encryption: unencrypted datagrams are neither sent nor accepted.
    pub encrypted: bool,
    /// The MTU for IP packets inside the network, at least 68. With `None`, packet sizes are not
    /// checked.
    ///
    /// An oversized packet from a port is dropped and answered with an ICMP error, except that IPv4
    /// packets without Don't Fragment are dropped silently. The TCP MSS is clamped to fit in both
    /// directions.
    pub mtu: Option<u16>,
    /// Learns the location of MAC addresses from datagrams of other VTEPs. Addresses behind local
    /// ports are never learned, and must be in the [`forwarding_table`](Self::forwarding_table).
    ///
    /// With `flood`, frames for unknown MAC addresses and ARP requests for unknown IP addresses are
    /// flooded.
    pub learning: Option<Learning>,
    /// The source IP addresses that a port may use (IP source guard). A port that is not listed may
    /// use any.
    ///
    /// A listed port may also use the link-local address derived from its MAC address, and the
    /// unspecified address where a protocol requires it (ARP probes, DHCP, IGMP, MLD and duplicate
    /// address detection). It may not send router advertisements or redirects.
    pub allowed_sources: BTreeMap<PortId, BTreeSet<IpAddr>>,
    /// The ports that forward packets for others or hold floating addresses. In addition to their
    /// [`allowed_sources`](Self::allowed_sources), they may use any address that is not in
    /// [`neighbours`](Self::neighbours), and they may send router advertisements.
    pub routers: BTreeSet<PortId>,
    /// The ports that may not send through a router: their unicast frames must be addressed to IP addresses in
    /// [`neighbours`](Self::neighbours). Each of them must have [`allowed_sources`](Self::allowed_sources).
    pub confined: BTreeSet<PortId>,
}

impl Network {
    /// Adds an endpoint of this node. Its port may send only from these addresses.
    pub fn add_local(
        &mut self,
        port: PortId,
        mac: MacAddr,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) {
        self.forwarding_table.insert(mac, Location::Port(port));

        let allowed = self.allowed_sources.entry(port).or_default();
        for address in addresses {
            allowed.insert(address);
            self.neighbours.insert(address, mac);
        }
    }

    /// Adds an endpoint of the node whose VTEP has the address `vtep`.
    pub fn add_remote(
        &mut self,
        vtep: IpAddr,
        mac: MacAddr,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) {
        self.forwarding_table.insert(mac, Location::Vtep(vtep));
        self.neighbours
            .extend(addresses.into_iter().map(|address| (address, mac)));
    }
}

/// Limits for learned MAC addresses. An address in [`Network::forwarding_table`] is never learned.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(default)
)]
#[non_exhaustive]
pub struct Learning {
    /// Maximum number of learned addresses; any more are only counted. Defaults to 4096.
    pub max_entries: usize,
    /// How long an address is kept after its last datagram, capped at ten years. Defaults to 300 s,
    /// as on Linux.
    pub ageing_time: Duration,
}

/// Why a network configuration was rejected. The previous one stays in effect.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum NetworkError {
    /// The port already belongs to another network.
    #[error("port {port} already belongs to network {vni}")]
    PortTaken { port: PortId, vni: Vni },
    /// The forwarding table contains a multicast or all-zero address.
    #[error("{mac} in the forwarding table is not a unicast address")]
    NotUnicast { mac: MacAddr },
    /// The MTU is below the 68 bytes that IPv4 requires ([RFC 791 §3.2]).
    ///
    /// [RFC 791 §3.2]: https://www.rfc-editor.org/rfc/rfc791#section-3.2
    #[error("an MTU of {mtu} is below the minimum of 68")]
    MtuTooSmall { mtu: u16 },
    /// A port in [`Network::confined`] has no source guard, which is what enforces the confinement.
    #[error("port {port} is confined, but has no entry in `allowed_sources`")]
    ConfinedWithoutSources { port: PortId },
}

impl PortId {
    /// Wraps a number; every value is allowed.
    #[must_use]
    pub const fn new(id: u32) -> Self {
        Self(id)
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl From<PortId> for u32 {
    fn from(port: PortId) -> Self {
        port.0
    }
}

impl fmt::Display for PortId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for PortId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

crate::serde_text::serde_through_text!(PortId);

impl Default for Learning {
    fn default() -> Self {
        Self {
            max_entries: 4096,
            ageing_time: Duration::from_secs(300),
        }
    }
}
