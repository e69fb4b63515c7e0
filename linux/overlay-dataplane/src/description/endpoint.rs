use std::net::{IpAddr, Ipv4Addr};

use super::{MacAddr, Phase};
use crate::{HostId, NetworkId, ServiceId};

/// A workload of any host in one network. Describe those of this host, too.
///
/// An endpoint makes the workload reachable from other hosts, and gives it its names and its place
/// in a service.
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
    /// The service that it is a member of.
    pub service: Option<ServiceId>,
    /// Leaves the endpoint out of its service's DNS names and load balancers. It keeps its own names,
    /// and access policies still treat it as a member.
    #[cfg_attr(feature = "serde", serde(default))]
    pub is_unlisted: bool,
    /// Its own DNS name; `None` means the workload's id. A name of the form `SERVICE.N.TEXT` is
    /// also found as `N.SERVICE`.
    pub name: Option<String>,
    /// Further DNS names, which it can share with other endpoints.
    #[cfg_attr(feature = "serde", serde(default))]
    pub aliases: Vec<String>,
    /// DNS names that count only if no service, alias or endpoint has them, such as its host name.
    #[cfg_attr(feature = "serde", serde(default))]
    pub hostnames: Vec<String>,
    /// Whether it is found by name and gets new connections of its service. It may change in any
    /// direction. Its own addresses are reachable in all phases.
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
            name: None,
            aliases: Vec::new(),
            hostnames: Vec::new(),
            phase: Phase::Ready,
        }
    }

    /// Makes it a member of a service.
    #[must_use]
    pub fn member_of(mut self, service: impl Into<ServiceId>) -> Self {
        self.service = Some(service.into());
        self
    }
}

impl Interface {
    /// An interface with one address. Its MAC address is 02:42 and the last four bytes of that.
    #[must_use]
    pub fn new(network: impl Into<NetworkId>, addr: IpAddr) -> Self {
        let last_bytes = match addr {
            IpAddr::V4(addr) => addr,
            IpAddr::V6(addr) => {
                let [.., a, b, c, d] = addr.octets();
                Ipv4Addr::new(a, b, c, d)
            }
        };

        Self {
            network: network.into(),
            addresses: vec![addr],
            mac: MacAddr::from_ipv4(last_bytes),
        }
    }
}
