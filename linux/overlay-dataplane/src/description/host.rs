use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

/// A host of the cluster. VXLAN packets are accepted only from described hosts.
///
/// ```
/// use overlay_dataplane::Host;
///
/// let host = Host::new("192.0.2.2".parse()?).with_ingress_addr("10.0.0.2".parse()?);
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Host {
    /// The host's tunnel address as other hosts see it: its [`Config::addr`](crate::Config::addr),
    /// or its public address if it is behind 1:1 NAT.
    pub vtep: IpAddr,
    /// The host's control plane address, if it differs from `vtep`. Workloads are blocked from the
    /// [control ports](crate::State::set_control_ports) on both.
    pub control_addr: Option<IpAddr>,
    /// The host's address in the [ingress network](crate::NetworkKind::Ingress). A host without one
    /// does not take part in the routing mesh.
    pub ingress_addr: Option<Ipv4Addr>,
    /// Whether the host has definitely failed. Established connections to its workloads are then
    /// reset rather than left to time out.
    #[cfg_attr(feature = "serde", serde(default))]
    pub is_down: bool,
    /// The profile reported by the host's own data plane.
    #[cfg_attr(feature = "serde", serde(default))]
    pub profile: HostProfile,
}

/// What a data plane has detected about its host; see [`Report::profile`](crate::Report::profile).
///
/// Distribute it to the other hosts as [`Host::profile`]. With the default profile, published ports
/// work over IPv4 only, and workloads are blocked from the control ports only at [`Host::vtep`] and
/// [`Host::control_addr`]. A host with an outdated description may then also send clients to the
/// workload that has inherited an ingress address. An incorrect profile affects only those things, the
/// use of the [`GroPort`] and [echoes](crate::DataPlane::echo).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HostProfile {
    /// Whether the host accepts IPv6 over the ingress network.
    pub(crate) ipv6: bool,
    /// Whether clients can reach the host over IPv6.
    pub(crate) has_ipv6_address: bool,
    /// Whether the host may be forwarding the ingress network in user space, where echoes go
    /// unanswered.
    pub(crate) lacks_kernel_vxlan: bool,
    /// The number of the host's [`GroPort`].
    pub(crate) gro_port: Option<u16>,
    /// The addresses at which other machines may reach it, up to [`Self::MAX_ADDRESSES`].
    #[cfg_attr(feature = "serde", serde(deserialize_with = "limited_addresses"))]
    pub(crate) addresses: BTreeSet<IpAddr>,
}

/// A second UDP port for the bulk traffic of encrypted networks, at which the kernel can merge
/// datagrams (GRO). At the VXLAN port it cannot, because its own devices receive there.
///
/// Two hosts use it if their [profiles](Host::profile) name the same port, and only while probes get
/// through. Otherwise they use the VXLAN port, so a firewall that blocks this one costs only speed.
///
/// ```
/// use overlay_dataplane::{Config, GroPort};
///
/// let mut config = Config::new("host-1", "192.0.2.1".parse()?, "/var/lib/mine");
/// config.gro_port = Some(GroPort::Dedicated(4791));
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum GroPort {
    /// The data plane binds this port at [`Config::addr`](crate::Config::addr).
    Dedicated(u16),
    /// Your program has a socket with `UDP_GRO` there, as the agent of `overlay-gossip` does. It keeps
    /// receiving all datagrams except those whose first byte is `0x48`.
    Shared(u16),
}

impl GroPort {
    pub(crate) const fn number(self) -> u16 {
        let (Self::Dedicated(port) | Self::Shared(port)) = self;
        port
    }
}

impl HostProfile {
    /// Keeps a serialised profile below 48 KiB.
    pub(crate) const MAX_ADDRESSES: usize = 1024;

    /// Whether clients can reach the host over IPv6.
    #[must_use]
    pub const fn has_ipv6_address(&self) -> bool {
        self.has_ipv6_address
    }
}

impl Host {
    /// A running host with this VTEP.
    #[must_use]
    pub fn new(vtep: IpAddr) -> Self {
        Self {
            vtep,
            control_addr: None,
            ingress_addr: None,
            is_down: false,
            profile: HostProfile::default(),
        }
    }

    /// Sets the host's address in the ingress network.
    #[must_use]
    pub const fn with_ingress_addr(mut self, addr: Ipv4Addr) -> Self {
        self.ingress_addr = Some(addr);
        self
    }
}

/// A profile comes from another host, which may not have kept to the limit.
#[cfg(feature = "serde")]
fn limited_addresses<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeSet<IpAddr>, D::Error> {
    let addresses: Vec<IpAddr> = serde::Deserialize::deserialize(deserializer)?;
    Ok(addresses
        .into_iter()
        .take(HostProfile::MAX_ADDRESSES)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_received_profile_has_a_limited_number_of_addresses() {
        let sent = HostProfile {
            addresses: (0..5000).map(|n| Ipv4Addr::from_bits(n).into()).collect(),
            ..HostProfile::default()
        };

        let json = serde_json::to_vec(&sent).unwrap();
        let received: HostProfile = serde_json::from_slice(&json).unwrap();
        assert_eq!(received.addresses.len(), HostProfile::MAX_ADDRESSES);
    }
}
