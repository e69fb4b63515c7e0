use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use super::{AccessPolicy, Interface, LinkName, NetNs, PortKey, PublishOn, PublishedPort};
use crate::{NetworkId, ServiceId};

/// Something on this host that is connected to overlay networks: a network namespace, such as a
/// container's, or a [virtual machine](Self::tap).
///
/// A workload is given one device per network (`eth0`, `eth1`, …) and one on the gateway bridge,
/// which carries the default route. It can use the VIPs of its networks and a DNS server at
/// [`dns::SERVER_ADDR`](crate::dns::SERVER_ADDR). Other workloads find it through its
/// [`Endpoint`](super::Endpoint)s.
///
/// Several workloads may share a namespace, and can be added and removed while it is in use,
/// provided their networks and [`interface_names`](Self::interface_names) differ. They share the
/// gateway device and the names and VIPs of all their networks, but each has its own service and
/// ports. The workload whose interface name sorts first supplies the source address of outbound
/// connections; internal workloads always sort last.
///
/// ```no_run
/// use overlay_dataplane::{Interface, NetNs, Workload};
///
/// let netns = NetNs::open("/run/netns/web-1")?;
/// let workload = Workload::new(netns, [Interface::new("app", "10.0.1.5".parse()?)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Workload {
    /// The namespace or TAP device to connect.
    pub kind: WorkloadKind,
    /// The workload's networks, in device order. As in Docker, DNS lookups search the networks in
    /// order of their [names](crate::Network::name), with internal networks last.
    pub interfaces: Vec<Interface>,
    /// The device name for each network. Defaults to `eth0`, `eth1`, … by position in `interfaces`,
    /// skipping the ingress network, which has no device.
    pub interface_names: BTreeMap<NetworkId, LinkName>,
    /// The name of the device on the gateway bridge. Defaults to the next `ethN` after the last
    /// interface. A gateway device that already exists in the namespace is not renamed.
    pub gateway_interface_name: Option<LinkName>,
    /// The address of the workload's DNS server, within 127.0.0.0/8. Defaults to 127.0.0.11.
    /// Workloads with the same namespace and address share one server.
    pub dns_addr: Ipv4Addr,
    /// A name that the workload itself can resolve even before it has an endpoint. It can always
    /// resolve the names of its endpoints, whatever their phase.
    pub name: Option<String>,
    /// The service that the workload belongs to, which should be that of its endpoints. The service's
    /// access policy applies to it, and its DNS queries prefer names from the service's stack.
    pub service: Option<ServiceId>,
    /// Ports that this workload publishes on this host only. Workloads in one namespace may
    /// [share](Self::can_share_port) a port, which is then served by the one that takes precedence
    /// in DNS lookups and stays open until the last one is removed.
    pub host_ports: Vec<PublishedPort>,
    /// Whether the workload's runtime binds `host_ports` itself, as Podman does. If so, the data
    /// plane neither reserves the ports nor treats the runtime's sockets as a conflict.
    ///
    /// Such a runtime also forwards the ports to its own networks, so their default routes take
    /// precedence over ours, unless the workload's policy lists addresses.
    pub runtime_holds_ports: bool,
    /// Whether outbound connections, and those to published ports with a wildcard socket, use the
    /// namespace's address on the gateway bridge instead of an overlay address. They then survive
    /// the removal of this workload, provided that all workloads of the namespace set this.
    ///
    /// This is meant for a namespace whose networks change, so its DNS server also takes precedence
    /// over one that Docker adds later.
    pub uses_gateway_addr: bool,
    /// Where each of the `host_ports` is exposed. Ports without an entry are open on all addresses.
    pub publish_on: BTreeMap<PortKey, PublishOn>,
    /// Upstream DNS servers for names outside the cluster. If empty, the servers from the
    /// [`Config`](crate::Config::dns_servers) are used.
    ///
    /// They are asked from inside the workload's namespace, so its routes, its firewall and its
    /// `allow_to` apply, and a loopback address is its own. If the workload is itself on the list, all
    /// servers in its networks are skipped to avoid a forwarding loop.
    pub dns_servers: Vec<IpAddr>,
    /// The DNS servers of the namespace's other networks, such as a container engine's bridge. Names that are not in
    /// the cluster are sent to them first, from inside the namespace, and then to [`dns_servers`](Self::dns_servers).
    /// Docker's server at 127.0.0.11 is found automatically, and need not be listed. The workload's own queries to them are
    /// redirected to our server, so their order in its `resolv.conf` does not matter.
    pub namespace_dns_servers: Vec<IpAddr>,
    /// Whether the workload may send only from its own addresses. Defaults to `true` for a virtual
    /// machine and `false` for a namespace.
    ///
    /// No workload can use an address of another endpoint in its network. One that is not guarded
    /// may use any other address, as a router must. Both checks
    /// run outside the workload's namespace, so `CAP_NET_ADMIN` does not get around them.
    pub is_guarded: bool,
    /// What host processes can reach through this workload. A virtual machine must keep the default.
    pub host_access: HostAccess,

    /// An access policy that overrides [the service's](super::Service::access). Also set this if
    /// the workload must stay protected after its service is removed.
    ///
    /// Workloads in one namespace share their outbound path, so each one's `allow_to` restricts
    /// them all. A virtual machine with `allow_from` receives no multicast, broadcast or link-local
    /// traffic. Interfaces that other programs give the namespace are
    /// [never covered](crate::check_policy).
    pub access: Option<AccessPolicy>,
}

/// What processes on the host can reach through a [`Workload`].
///
/// Their connections come from the gateway bridge's address. Nothing is exposed to other machines,
/// to the host's own containers or to other workloads. For IPv6 routes, the host needs no IPv6
/// address of its own, but must not have disabled IPv6.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum HostAccess {
    /// Only the workload, at its address on the gateway bridge.
    #[default]
    GatewayOnly,
    /// The workload, including its addresses in non-internal networks. An address is skipped if the
    /// host already has a route to it other than the default route.
    Addresses,
    /// Every workload and VIP in the workload's networks, on any host. Use an otherwise empty
    /// namespace, which becomes a router that SNATs to the workload's addresses.
    ///
    /// The host can resolve names in all such networks at port 53 of the router's IPv4 address;
    /// other queries are not forwarded. A subnet that overlaps one of the host's routes is skipped
    /// and reported as a failure of the workload.
    Networks,
}

/// What a [`Workload`] connects to its networks.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum WorkloadKind {
    /// A network namespace. The data plane keeps it open until the workload is removed.
    Namespace(Arc<NetNs>),
    /// The TAP device of a virtual machine.
    Tap {
        /// The name of the device.
        device: LinkName,
        /// The namespace that contains it; `None` means the host's.
        netns: Option<Arc<NetNs>>,
    },
}

/// The network settings assigned to a workload. See
/// [`DataPlane::settings`](crate::DataPlane::settings).
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct WorkloadSettings {
    /// The MTU of the first overlay interface in bytes, or the gateway bridge's if there is none.
    pub mtu: u16,
    /// The next hops of the default routes, IPv4 first. Empty for a workload without outside
    /// access, except for virtual machines, which need a gateway to reach their DNS server.
    pub gateways: Vec<IpAddr>,
    /// The address of its DNS server.
    pub dns_server: IpAddr,
    /// Its own addresses on the gateway bridge, IPv4 first, which the host sees as the source of its
    /// connections. Empty if it has no gateway interface.
    ///
    /// The workloads of one namespace share that interface, and the source of their outbound connections.
    /// That address comes first in each IP version.
    #[cfg_attr(feature = "serde", serde(default))]
    pub gateway_addresses: Vec<IpAddr>,
    /// The host's end of its first overlay interface, or of its router's for a virtual machine.
    ///
    /// The link receives what the workload sends, and the other way round. Its counters include all of that
    /// traffic, and the data plane leaves the qdiscs and filters that you add to it alone.
    pub host_link: Option<LinkName>,
    /// The same for its gateway interface, which carries the traffic that leaves the overlay networks.
    pub host_gateway_link: Option<LinkName>,
}

impl Workload {
    pub(crate) const DEFAULT_DNS_ADDR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

    /// Describes a workload in a network namespace.
    #[must_use]
    pub fn new(
        netns: impl Into<Arc<NetNs>>,
        interfaces: impl IntoIterator<Item = Interface>,
    ) -> Self {
        Self::of_kind(WorkloadKind::Namespace(netns.into()), interfaces)
    }

    /// Describes a virtual machine behind a TAP device. It must have one interface with an IPv4
    /// address, and may have a second in the ingress network.
    ///
    /// Configure the guest statically with the interface's MAC and IP addresses, the prefix lengths
    /// of their subnets, and its [`settings`](crate::DataPlane::settings). The VMM may open the
    /// device before or after it is attached. Device names and [`dns_addr`](Self::dns_addr) are not
    /// visible to the guest.
    ///
    /// The data plane brings the device up, and restores its previous state when the workload is
    /// removed. While it is attached, host processes receive nothing through it. Traffic keeps
    /// flowing when no data plane is running, as long as this process's mount namespace exists.
    ///
    /// ```
    /// use overlay_dataplane::{Interface, Workload};
    ///
    /// let workload = Workload::tap("tap0".parse()?, [Interface::new("app", "10.0.1.5".parse()?)]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn tap(device: LinkName, interfaces: impl IntoIterator<Item = Interface>) -> Self {
        Self::of_kind(
            WorkloadKind::Tap {
                device,
                netns: None,
            },
            interfaces,
        )
    }

    /// Like [`tap`](Self::tap), but for a device in another network namespace, such as the one
    /// passed to Firecracker's jailer with `--netns`.
    ///
    /// The device is not moved, and the namespace needs no other connectivity. Processes in it
    /// receive no IP packets from the guest. The data plane keeps the namespace alive until the
    /// workload is removed.
    #[must_use]
    pub fn tap_in(
        netns: impl Into<Arc<NetNs>>,
        device: LinkName,
        interfaces: impl IntoIterator<Item = Interface>,
    ) -> Self {
        let netns = Some(netns.into());
        Self::of_kind(WorkloadKind::Tap { device, netns }, interfaces)
    }

    /// Returns the workload's namespace, or `None` for a virtual machine.
    #[must_use]
    pub const fn netns(&self) -> Option<&Arc<NetNs>> {
        match &self.kind {
            WorkloadKind::Namespace(netns) => Some(netns),
            WorkloadKind::Tap { .. } => None,
        }
    }

    /// Whether a workload in `netns` may share one of this workload's host ports. Both must have
    /// the same namespace, target port and addresses.
    #[must_use]
    pub fn can_share_port(
        &self,
        netns: Option<&Arc<NetNs>>,
        port: &PublishedPort,
        publish_on: Option<&PublishOn>,
    ) -> bool {
        netns.is_some()
            && self.netns() == netns
            && self.host_ports.contains(port)
            && self.publish_on.get(&port.key()) == publish_on
    }

    fn of_kind(kind: WorkloadKind, interfaces: impl IntoIterator<Item = Interface>) -> Self {
        Self {
            is_guarded: matches!(kind, WorkloadKind::Tap { .. }),
            kind,
            interfaces: interfaces.into_iter().collect(),
            interface_names: BTreeMap::new(),
            gateway_interface_name: None,
            dns_addr: Self::DEFAULT_DNS_ADDR,
            name: None,
            service: None,
            host_ports: Vec::new(),
            runtime_holds_ports: false,
            uses_gateway_addr: false,
            publish_on: BTreeMap::new(),
            dns_servers: Vec::new(),
            namespace_dns_servers: Vec::new(),
            host_access: HostAccess::default(),
            access: None,
        }
    }
}
