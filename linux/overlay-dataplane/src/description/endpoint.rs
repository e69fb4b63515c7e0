use std::net::{IpAddr, Ipv4Addr};

use super::{MacAddr, Phase};
use crate::{HostId, NetworkId, ServiceId};

/// A workload's presence in one network. Both local and remote workloads need endpoints.
///
/// An endpoint makes the workload reachable from other hosts, and defines its DNS names and service
/// membership.
///
/// ```
/// use overlay_dataplane::{Endpoint, Interface, Phase};
///
/// let interface = Interface::new("app", "10.0.1.5".parse()?);
/// let mut endpoint = Endpoint::new("host-2", interface).member_of("web");
/// endpoint.phase = Phase::Draining;
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Endpoint {
    /// The host that runs the workload.
    pub host: HostId,
    /// The network, and the workload's addresses in it.
    pub interface: Interface,
    /// The service that the workload belongs to.
    pub service: Option<ServiceId>,
    /// Leaves the endpoint out of its service's DNS names and load balancers. It keeps its own names,
    /// and access policies still treat it as a member.
    #[cfg_attr(feature = "serde", serde(default))]
    pub is_unlisted: bool,
    /// Whether its host may have failed. The endpoint keeps its own names and its connections, but only
    /// gets new ones if its service has no other member to take them.
    #[cfg_attr(
        feature = "serde",
        serde(default, skip_serializing_if = "std::ops::Not::not")
    )]
    pub is_suspected: bool,
    /// Whether the endpoint stands for its host, which access policies call `swarm.host`.
    #[cfg_attr(
        feature = "serde",
        serde(default, skip_serializing_if = "std::ops::Not::not")
    )]
    pub is_for_host: bool,
    /// The endpoint's DNS name, which defaults to the workload's id. A name of the form
    /// `SERVICE.N.TEXT` also resolves as `N.SERVICE`.
    pub name: Option<String>,
    /// Additional DNS names, which may be shared with other endpoints.
    #[cfg_attr(feature = "serde", serde(default))]
    pub aliases: Vec<String>,
    /// Fallback DNS names, such as the workload's hostname. They are used only if no service, alias
    /// or endpoint has the same name.
    #[cfg_attr(feature = "serde", serde(default))]
    pub hostnames: Vec<String>,
    /// Controls whether the endpoint appears in DNS and receives new connections to its service.
    /// Any transition is allowed, and the endpoint's own addresses are reachable in every phase.
    pub phase: Phase,
}

/// The addresses of a workload in one network.
///
/// ```
/// use overlay_dataplane::Interface;
///
/// let mut interface = Interface::new("app", "10.0.1.5".parse()?);
/// interface.addresses.push("fd00:1::5".parse()?);
/// assert_eq!(interface.mac.to_string(), "02:42:0a:00:01:05");
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Interface {
    /// The network.
    pub network: NetworkId,
    /// Addresses in the network's subnets.
    pub addresses: Vec<IpAddr>,
    /// The MAC address. It must be unique in the network.
    pub mac: MacAddr,
}

impl Endpoint {
    /// A ready endpoint that belongs to no service.
    #[must_use]
    pub fn new(host: impl Into<HostId>, interface: Interface) -> Self {
        Self {
            host: host.into(),
            interface,
            service: None,
            is_unlisted: false,
            is_suspected: false,
            is_for_host: false,
            name: None,
            aliases: Vec::new(),
            hostnames: Vec::new(),
            phase: Phase::Ready,
        }
    }

    /// Makes the endpoint a member of a service.
    #[must_use]
    pub fn member_of(mut self, service: impl Into<ServiceId>) -> Self {
        self.service = Some(service.into());
        self
    }
}

impl Interface {
    /// Creates an interface with one address. The MAC address is `02:42` followed by the last four
    /// bytes of `addr`.
    #[must_use]
    pub fn new(network: impl Into<NetworkId>, addr: IpAddr) -> Self {
        let last_bytes = match addr {
            IpAddr::V4(addr) => addr,
            IpAddr::V6(addr) => {
                let [.., a, b, c, d] = addr.octets();
                Ipv4Addr::new(a, b, c, d)
            }
        };

        Self::with_mac(network, [addr], MacAddr::from_ipv4(last_bytes))
    }

    /// Creates an interface with any number of addresses and a MAC address of your choice.
    #[must_use]
    pub fn with_mac(
        network: impl Into<NetworkId>,
        addresses: impl IntoIterator<Item = IpAddr>,
        mac: MacAddr,
    ) -> Self {
        Self {
            network: network.into(),
            addresses: addresses.into_iter().collect(),
            mac,
        }
    }
}
