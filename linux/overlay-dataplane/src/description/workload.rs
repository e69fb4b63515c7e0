use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use super::{AccessPolicy, Interface, LinkName, NetNs, PortKey, PublishOn, PublishedPort};
use crate::{NetworkId, ServiceId};

/// A program in a network namespace of this host, such as a container, or a
/// [virtual machine](Self::tap).
///
/// It gets the devices `eth0`, `eth1`, … for its networks, one more on the gateway bridge with the
/// default route, the VIPs of its networks, and a DNS server at
/// [`dns::SERVER_ADDR`](crate::dns::SERVER_ADDR). Other workloads find it through its
/// [`Endpoint`](super::Endpoint)s.
///
/// Several workloads may share a namespace, and come and go while it runs. They need different
/// networks and [`interface_names`](Self::interface_names). They share the device on the gateway
/// bridge, and the names and VIPs of all their networks. Each has its own service and ports. The
/// one whose interface has the lowest name comes first in DNS lookups, and is the source of
/// connections to other networks. Internal workloads come after all others.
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
    /// What is connected to the networks.
    pub kind: WorkloadKind,
    /// Its networks, in the order of its devices. As in Docker, DNS lookups try them in the order of
    /// their [names](crate::Network::name), and internal networks last.
    pub interfaces: Vec<Interface>,
    /// The name of its device in each network. Without an entry it is `eth0`, `eth1`, … by the
    /// position in `interfaces`. The ingress network has no device, and does not count.
    pub interface_names: BTreeMap<NetworkId, LinkName>,
    /// The name of its device on the gateway bridge. `None` means the `ethN` after its last
    /// interface. If the namespace already has that device, it keeps its name.
    pub gateway_interface_name: Option<LinkName>,
    /// The address of its DNS server, in 127.0.0.0/8. 127.0.0.11 by default. Workloads
    /// of one namespace that have the same address share a server.
    pub dns_addr: Ipv4Addr,
    /// The service that it belongs to. Its DNS queries prefer the names of that service's stack.
    pub service: Option<ServiceId>,
    /// Ports that are open on this host only, and are served by this workload. Workloads of one
    /// namespace may [share](Self::can_share_port) a port. It is served by the one that comes first
    /// in DNS lookups, and stays open until the last one is removed.
    pub host_ports: Vec<PublishedPort>,
    /// Whether the workload's runtime holds sockets at `host_ports`, as Podman does. Then the data
    /// plane opens none to reserve them, and takes the ports although a program listens there.
    pub runtime_holds_ports: bool,
    /// Where each of `host_ports` is open. Without an entry it is open at all addresses.
    pub publish_on: BTreeMap<PortKey, PublishOn>,
    /// Its DNS servers for names outside of the cluster. If the list is empty, it uses those of
    /// the [`Config`](crate::Config::dns_servers).
    ///
    /// A server can be anywhere the workload has a route to, including its own networks. If the
    /// workload is itself one of them, it skips all those in its networks, so that the queries which
    /// it forwards do not come back.
    pub dns_servers: Vec<IpAddr>,
    /// The DNS servers of other networks that its namespace is in, such as a container engine's
    /// bridge. They are asked from inside the namespace for every name that the cluster does not
    /// have, before [`dns_servers`](Self::dns_servers). One of them may be at
    /// [`dns_addr`](Self::dns_addr), as Docker's is. The workload's own queries to them are redirected
    /// to our server, so their order in its `resolv.conf` does not matter.
    pub namespace_dns_servers: Vec<IpAddr>,
    /// Whether it may send only from its own addresses. True for a virtual machine, false for a
    /// namespace.
    ///
    /// No workload can use an address of another endpoint in its network. One that is not guarded
    /// may use any other address, as a router or the holder of a floating address must. Both checks
    /// run outside the workload's namespace, so `CAP_NET_ADMIN` does not get around them.
    pub is_guarded: bool,
    /// What the host's processes reach through it. It must be the default for a virtual machine.
    pub host_access: HostAccess,

    /// Its policy, if it is not [that of its service](super::Service::access). Set it also if the
    /// workload must stay protected after its service is removed.
    ///
    /// Workloads of one namespace share their way out, so the `allow_to` of each limits all. A virtual
    /// machine with `allow_from` receives no multicast, broadcast or link-local traffic.
    pub access: Option<AccessPolicy>,
}

/// What the processes of the host reach through a [`Workload`].
///
/// They connect from the address of the gateway bridge. Nothing is opened to other machines, to
/// containers of the host's engine or to other workloads. The host gets IPv6 routes only if it
/// serves published ports over IPv6.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum HostAccess {
    /// Only the workload, at its address on the gateway bridge.
    #[default]
    GatewayOnly,
    /// The workload, also at its addresses in networks that are not internal. An address is left out
    /// if the host already has a route to it other than its default route.
    Addresses,
    /// All workloads and VIPs of its networks, on any host. Give it an otherwise empty namespace,
    /// which becomes a router with SNAT to the workload's addresses.
    ///
    /// Port 53 of its IPv4 address answers the host's queries for the names of all such networks, and
    /// forwards nothing. A subnet that overlaps with a route of the host is left out, and reported
    /// as a failure of the workload.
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

/// What a workload has got from the data plane. See [`DataPlane::settings`](crate::DataPlane::settings).
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct WorkloadSettings {
    /// The MTU of its first overlay interface in bytes; without one, that of the gateway bridge.
    pub mtu: u16,
    /// The next hops of its default routes, IPv4 first. Empty if it has no way out. A virtual
    /// machine always has them, because it reaches its DNS server through them.
    pub gateways: Vec<IpAddr>,
    /// The address of its DNS server.
    pub dns_server: IpAddr,
}

impl Workload {
    pub(crate) const DEFAULT_DNS_ADDR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

    /// A workload with these interfaces.
    #[must_use]
    pub fn new(
        netns: impl Into<Arc<NetNs>>,
        interfaces: impl IntoIterator<Item = Interface>,
    ) -> Self {
        Self::of_kind(WorkloadKind::Namespace(netns.into()), interfaces)
    }

    /// A virtual machine behind a TAP device. It has one interface with an IPv4 address, and may
    /// have a second one in the ingress network.
    ///
    /// Configure the guest with the MAC address and the addresses of its interface, the prefix
    /// lengths of their subnets, and its [`settings`](crate::DataPlane::settings). The monitor may
    /// open the device before or after it is attached. The names of devices and
    /// [`dns_addr`](Self::dns_addr) are not visible to the guest.
    ///
    /// The data plane sets the device up, and sets it down again when the workload is removed,
    /// unless it was up before. While it is attached, the host's programs receive nothing through
    /// it. Traffic continues while no data plane runs, as long as the mount namespace of this
    /// process exists.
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

    /// Like [`tap`](Self::tap), for a device in another network namespace, such as the one that
    /// Firecracker's jailer gets with `--netns`.
    ///
    /// The device stays there, and that namespace needs no other connection. Its programs receive no
    /// IP packets from the guest. The data plane keeps it alive until the workload is removed.
    #[must_use]
    pub fn tap_in(
        netns: impl Into<Arc<NetNs>>,
        device: LinkName,
        interfaces: impl IntoIterator<Item = Interface>,
    ) -> Self {
        let netns = Some(netns.into());
        Self::of_kind(WorkloadKind::Tap { device, netns }, interfaces)
    }

    /// Its namespace; `None` for a virtual machine.
    #[must_use]
    pub const fn netns(&self) -> Option<&Arc<NetNs>> {
        match &self.kind {
            WorkloadKind::Namespace(netns) => Some(netns),
            WorkloadKind::Tap { .. } => None,
        }
    }

    /// Whether a workload in `netns` may have a host port that this one has, too. That requires the
    /// same namespace, target port and addresses.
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
            service: None,
            host_ports: Vec::new(),
            runtime_holds_ports: false,
            publish_on: BTreeMap::new(),
            dns_servers: Vec::new(),
            namespace_dns_servers: Vec::new(),
            host_access: HostAccess::default(),
            access: None,
        }
    }
}
