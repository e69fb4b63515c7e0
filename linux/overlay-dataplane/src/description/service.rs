use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;

use super::{AccessPolicy, NamedPort, PolicyClient, Protocol, PublishedPort, ServicePolicy};
use crate::NetworkId;

/// A named group of workloads, made up of the [`Endpoint`](super::Endpoint)s that refer to it.
///
/// A service has its VIPs, and the names that resolve to them, even without members. Its ports are open
/// as long as it has a member that is not [`Gone`](super::Phase::Gone).
///
/// ```
/// use overlay_dataplane::{Protocol, Service};
///
/// let web = Service::new("web")
///     .with_vip("app", "10.0.1.100".parse()?)
///     .with_port(Protocol::Tcp, 8080, 80);
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Service {
    /// The DNS name. `tasks.NAME` resolves to the addresses of the ready members.
    pub name: String,
    /// The virtual IPs in each network. Connections to a VIP go to a ready member, or are refused
    /// if there is none. In a network without a VIP, the name resolves directly to the members.
    #[cfg_attr(feature = "serde", serde(default))]
    pub vips: BTreeMap<NetworkId, Vec<IpAddr>>,
    /// Additional DNS names in each network.
    #[cfg_attr(feature = "serde", serde(default))]
    pub aliases: BTreeMap<NetworkId, Vec<String>>,
    /// The application that the service belongs to. If services in several stacks share an alias, a
    /// workload resolves it to the service in its own stack.
    pub stack: Option<String>,
    /// Ports that are open on every host. They are served by the members in the
    /// [ingress network](super::NetworkKind::Ingress), which see the client's own address.
    #[cfg_attr(feature = "serde", serde(default))]
    pub ports: Vec<PublishedPort>,
    /// Where `ports` are open on each host. `None` means at all addresses.
    pub publish_on: Option<PublishOn>,
    /// How `vips` and `ports` select a member. A change affects only new connections.
    ///
    /// With [`ServicePolicy::ClientAddress`], each VIP and each port takes at least 1,024 map
    /// elements in the kernel for each IP version, so it does not suit large ranges of ports.
    #[cfg_attr(feature = "serde", serde(default))]
    pub policy: ServicePolicy,
    /// Ports for DNS SRV records.
    #[cfg_attr(feature = "serde", serde(default))]
    pub named_ports: Vec<NamedPort>,

    /// Who may connect to its members and its `ports`, and where its members may connect. A change
    /// also ends the connections that it no longer allows, at their next packet.
    ///
    /// Clients are recognised by their [`Endpoint`](super::Endpoint)s, and local members by
    /// [`Workload::service`](super::Workload::service).
    #[cfg_attr(feature = "serde", serde(default))]
    pub access: AccessPolicy,

    /// Set while the last members of a removed service stop. Although they are draining, they stay behind
    /// its VIPs, and keep every DNS name that no other endpoint has.
    #[cfg_attr(feature = "serde", serde(default))]
    pub is_removed: bool,
}

/// Limits published ports to some interfaces or addresses of a host. The default allows none.
///
/// The host's own processes can always use such a port. So can its workloads, unless the port is
/// open only on the loopback interface or its addresses.
///
/// ```
/// use overlay_dataplane::PublishOn;
///
/// let mut private = PublishOn::default();
/// private.interfaces.insert("eth1".to_owned());
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PublishOn {
    /// Connections may arrive on these interfaces.
    #[cfg_attr(feature = "serde", serde(default))]
    pub interfaces: BTreeSet<String>,
    /// Connections may be made to the host's addresses in these networks, but only through the
    /// interface that has the address.
    #[cfg_attr(feature = "serde", serde(default))]
    pub networks: BTreeSet<IpNet>,
}

impl Service {
    /// How access policies see the service's members.
    pub(crate) fn as_client(&self) -> PolicyClient<'_> {
        PolicyClient::Service {
            name: &self.name,
            stack: self.stack.as_deref(),
        }
    }

    /// The networks in which it has VIPs or names.
    pub(crate) fn networks(&self) -> BTreeSet<&NetworkId> {
        self.vips.keys().chain(self.aliases.keys()).collect()
    }

    /// Creates a service with the given name, and no VIPs or ports.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            vips: BTreeMap::new(),
            aliases: BTreeMap::new(),
            stack: None,
            ports: Vec::new(),
            publish_on: None,
            policy: ServicePolicy::default(),
            named_ports: Vec::new(),
            access: AccessPolicy::default(),
            is_removed: false,
        }
    }

    /// Adds a virtual IP in a network.
    #[must_use]
    pub fn with_vip(mut self, network: impl Into<NetworkId>, vip: IpAddr) -> Self {
        self.vips.entry(network.into()).or_default().push(vip);
        self
    }

    /// Publishes a port on every host, forwarding its connections to the `target` port of a member.
    #[must_use]
    pub fn with_port(mut self, protocol: Protocol, published: u16, target: u16) -> Self {
        self.ports
            .push(PublishedPort::new(protocol, published, target));
        self
    }
}
