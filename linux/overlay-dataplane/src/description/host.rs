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
/// workload that has inherited an ingress address. An incorrect profile affects only those things and
/// [echoes](crate::DataPlane::echo).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HostProfile {
    /// Whether the host accepts IPv6 over the ingress network.
    pub(crate) ipv6: bool,
    /// Whether clients can reach the host over IPv6.
    pub(crate) has_ipv6_address: bool,
    /// Whether the host may be forwarding the ingress network in user space, where echoes go
    /// unanswered.
    #[cfg_attr(feature = "serde", serde(default))]
    pub(crate) lacks_kernel_vxlan: bool,
    /// Whether the host accepts mesh requests at MAC addresses that identify their workload.
    #[cfg_attr(feature = "serde", serde(default))]
    pub(crate) has_request_macs: bool,
    /// The addresses at which other machines may reach it, up to [`Self::MAX_ADDRESSES`].
    #[cfg_attr(feature = "serde", serde(default))]
    pub(crate) addresses: BTreeSet<IpAddr>,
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
