//! The workloads of this host, with their namespaces and interfaces.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use ipnet::IpNet;
use overlay_linux::link::IpVersion;

use super::{IngressEndpoint, MeshAccess, Mode, OverlayNetwork, Topology};
use crate::{
    AccessPolicy, AllowList, HostAccess, LinkName, MacAddr, NetNs, NetworkId, Peer, ProbeFlows,
    PublishedPort, WorkloadId,
    model::{gateway::GatewayIpv6, ip_fields::IpFields},
};

/// A network namespace with workloads.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LocalNamespace {
    pub(crate) netns: Arc<NetNs>,
    /// The name of its device on the gateway bridge.
    pub(crate) gateway_interface: LinkName,
    /// The source address of outbound connections on the gateway bridge. It may also be a
    /// workload's address.
    pub(crate) bridge_addr: Ipv4Addr,
    pub(crate) ipv6: GatewayIpv6,
    /// Whether it has looked up a name with several IPv4 addresses, which glibc must not sort.
    pub(crate) keeps_address_order: bool,
    /// Never empty. Ordered by precedence for DNS lookups and source addresses.
    pub(crate) workloads: Vec<Arc<LocalWorkload>>,
    pub(crate) probes: Vec<LocalProbes>,
}

/// Announced probes, with the addresses that they have in one namespace.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LocalProbes {
    pub(crate) flows: Arc<ProbeFlows>,
    pub(crate) clients: BTreeSet<IpAddr>,
    pub(crate) servers: BTreeSet<IpAddr>,
    /// Whether they open no more connections, although those that they have opened may still have packets.
    pub(crate) have_ended: bool,
}

/// A workload of this host.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LocalWorkload {
    pub(crate) id: WorkloadId,
    /// Who its connections are counted for.
    pub(crate) peer: Peer,
    pub(crate) netns: Arc<NetNs>,
    /// The device, if this is a virtual machine, in which case `netns` is its router.
    pub(crate) tap: Option<LocalTap>,
    /// The workload's address on the gateway bridge, where this host delivers its published ports.
    pub(crate) bridge_addr: Ipv4Addr,
    pub(crate) dns_addr: Ipv4Addr,
    /// The servers of its namespace's other networks, to which our DNS server forwards.
    pub(crate) namespace_dns_servers: Vec<IpAddr>,
    /// `None` if it serves no port of the routing mesh.
    pub(crate) ingress: Option<IngressEndpoint>,
    /// What other hosts may send to it through the routing mesh. `None` if it names no service.
    pub(crate) mesh_access: Option<Vec<MeshAccess>>,
    /// Its interfaces in overlay networks.
    pub(crate) interfaces: Vec<LocalInterface>,
    pub(crate) host_ports: Vec<PublishedPort>,
    pub(crate) runtime_holds_ports: bool,
    pub(crate) uses_gateway_addr: bool,
    /// Whether the workload has at least one network and all of them are internal.
    pub(crate) is_internal: bool,
    /// Whether the workload may send only from its own addresses.
    pub(crate) is_guarded: bool,
    pub(crate) host_access: HostAccess,
    /// The enforced part of its policy.
    pub(crate) access: AccessPolicy,
    pub(crate) audited_access: AccessPolicy,
}

/// A workload's interface in an overlay network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LocalInterface {
    /// The name of its device in the namespace.
    pub(crate) name: LinkName,
    pub(crate) network: NetworkId,
    pub(crate) addresses: Vec<IpNet>,
    /// The network's other subnets, limited to the IP versions that this interface has. They are
    /// reachable on-link.
    pub(crate) other_subnets: Vec<IpNet>,
    pub(crate) mac: MacAddr,
    /// Whether its network is internal.
    pub(crate) is_internal: bool,
}

/// A workload's interface with its network.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverlayInterface<'s> {
    pub(crate) network: &'s OverlayNetwork,
    pub(crate) interface: &'s LocalInterface,
}

/// An interface of a workload that only some services may connect to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProtectedInterface<'s> {
    pub(crate) interface: &'s LocalInterface,
    pub(crate) clients: &'s AllowList<String>,
    pub(crate) mode: Mode,
}

/// The TAP device of a virtual machine.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LocalTap {
    pub(crate) device: LinkName,
    /// `None` if the device is in the host's namespace.
    pub(crate) jail: Option<Jail>,
    /// Its MTU in bytes when it was attached. The data plane does not change it.
    pub(crate) mtu: u16,
}

/// The namespace of a TAP device that is outside the host's, as with Firecracker's jailer.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Jail {
    pub(crate) netns: Arc<NetNs>,
    /// Identifies the namespace in file names. Its inode could be reused while no data plane runs.
    pub(crate) cookie: u64,
}

impl LocalTap {
    pub(crate) fn jail_netns(&self) -> Option<&Arc<NetNs>> {
        self.jail.as_ref().map(|jail| &jail.netns)
    }
}

impl Jail {
    pub(crate) fn new(netns: &Arc<NetNs>) -> std::io::Result<Self> {
        Ok(Self {
            netns: Arc::clone(netns),
            cookie: netns.cookie()?,
        })
    }
}

impl LocalNamespace {
    /// The interfaces of all its workloads in overlay networks.
    pub(crate) fn interfaces(&self) -> impl Iterator<Item = &LocalInterface> {
        self.workloads
            .iter()
            .flat_map(|workload| &workload.interfaces)
    }

    pub(crate) fn first_workload(&self) -> &LocalWorkload {
        self.workloads.first().expect("a namespace has a workload")
    }

    /// The IP versions in which its gateway interface has an address.
    pub(crate) const fn ip_versions(&self) -> &'static [IpFields] {
        match self.ipv6 {
            GatewayIpv6::Off => &[IpFields::V4],
            GatewayIpv6::Inbound | GatewayIpv6::Replies | GatewayIpv6::Outbound => {
                &[IpFields::V4, IpFields::V6]
            }
        }
    }

    /// Whether it gets a default route through the gateway.
    pub(crate) fn has_default_route(&self, version: IpVersion) -> bool {
        version == IpVersion::V4 || self.ipv6 >= GatewayIpv6::Replies
    }

    /// The interfaces of the workloads that have an `allow_from` policy, once for each mode.
    pub(crate) fn protected_interfaces(&self) -> impl Iterator<Item = ProtectedInterface<'_>> {
        Mode::BOTH
            .into_iter()
            .flat_map(|mode| self.protected_in(mode))
    }

    pub(crate) fn protected_in(&self, mode: Mode) -> impl Iterator<Item = ProtectedInterface<'_>> {
        self.workloads.iter().flat_map(move |workload| {
            workload.interfaces.iter().filter_map(move |interface| {
                Some(ProtectedInterface {
                    interface,
                    clients: workload.policy(mode).allow_from.as_ref()?,
                    mode,
                })
            })
        })
    }

    /// The interfaces of the workloads that have an enforced or audited `allow_to`.
    pub(crate) fn confined_interfaces(&self) -> impl Iterator<Item = &LocalInterface> {
        self.workloads
            .iter()
            .filter(|workload| workload.confinement().is_some())
            .flat_map(|workload| &workload.interfaces)
    }

    /// Where the namespace may connect through the gateway; `None` if it is unrestricted. The host
    /// cannot tell the workloads apart, so their lists are intersected.
    pub(crate) fn allowed_destinations(&self, mode: Mode) -> Option<AllowList<IpNet>> {
        self.workloads
            .iter()
            .filter_map(|workload| workload.policy(mode).allow_to.clone())
            .reduce(|one, other| {
                if one == other {
                    one
                } else {
                    one.intersection(&other)
                }
            })
    }

    /// The workload that a packet between these addresses belongs to: the one that has either address,
    /// or else one in the same subnet, or else one with a policy.
    pub(crate) fn workload_for(&self, ends: [IpAddr; 2]) -> Option<&Arc<LocalWorkload>> {
        self.workloads.iter().max_by_key(|workload| {
            let interfaces = workload.interfaces.iter();
            let is_end = interfaces
                .clone()
                .flat_map(LocalInterface::ips)
                .any(|own| ends.contains(&own));
            let is_on_link = interfaces
                .flat_map(LocalInterface::subnets)
                .any(|subnet| ends.iter().any(|end| subnet.contains(end)));
            let has_policy = !workload.access.is_open() || !workload.audited_access.is_open();
            (is_end, is_on_link, has_policy)
        })
    }

    /// The ingress endpoints of the workloads that serve routing mesh ports.
    pub(crate) fn mesh_endpoints(&self) -> impl Iterator<Item = IngressEndpoint> {
        self.workloads
            .iter()
            .filter_map(|workload| workload.ingress)
    }

    pub(crate) fn has_published_ports(&self) -> bool {
        self.workloads
            .iter()
            .any(|workload| workload.has_published_ports())
    }

    pub(crate) fn is_internal(&self) -> bool {
        self.workloads.iter().all(|workload| workload.is_internal)
    }

    pub(crate) fn uses_gateway_addr(&self) -> bool {
        self.workloads
            .iter()
            .all(|workload| workload.uses_gateway_addr)
    }

    /// The namespace's IPv4 addresses on the gateway bridge. The IPv6 addresses are derived from them.
    pub(crate) fn bridge_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let of_workloads = self.workloads.iter().map(|workload| workload.bridge_addr);
        of_workloads.chain([self.bridge_addr]).collect()
    }

    /// The workloads through which the host reaches whole networks.
    pub(crate) fn routers(&self) -> impl Iterator<Item = &Arc<LocalWorkload>> {
        self.workloads
            .iter()
            .filter(|workload| workload.host_access == HostAccess::Networks)
    }

    /// Whether the namespace has a gateway interface. An internal one needs it only to reply to
    /// clients.
    pub(crate) fn is_on_gateway_bridge(&self) -> bool {
        !self.is_internal() || self.has_published_ports() || self.routers().next().is_some()
    }

    /// Whether `earlier` already has this namespace with all these workloads, and therefore their
    /// links.
    pub(crate) fn is_part_of(&self, earlier: &Topology) -> bool {
        let Some(earlier) = earlier.namespaces.get(&self.netns.inode()) else {
            return false;
        };

        self.gateway_interface == earlier.gateway_interface
            && self.bridge_addr == earlier.bridge_addr
            && self.ipv6 <= earlier.ipv6
            && self
                .workloads
                .iter()
                .all(|workload| earlier.workloads.contains(workload))
    }
}

impl LocalInterface {
    /// Its addresses without their prefix lengths.
    pub(crate) fn ips(&self) -> impl Iterator<Item = IpAddr> + Clone {
        self.addresses.iter().map(IpNet::addr)
    }

    /// All on-link subnets, starting with those in which the interface has an address.
    pub(crate) fn subnets(&self) -> impl Iterator<Item = IpNet> {
        let own = self.addresses.iter().map(IpNet::trunc);
        own.chain(self.other_subnets.iter().copied())
    }
}

impl LocalWorkload {
    pub(crate) const fn policy(&self, mode: Mode) -> &AccessPolicy {
        match mode {
            Mode::Enforce => &self.access,
            Mode::Audit => &self.audited_access,
        }
    }

    /// Whether it [is confined](Self::is_confined), or would be after its audit.
    pub(crate) fn confinement(&self) -> Option<Mode> {
        Mode::BOTH
            .into_iter()
            .find(|mode| self.policy(*mode).allow_to.is_some())
    }

    /// Whether it may send only to the endpoints of its overlay networks. Otherwise a neighbour that
    /// routes, such as a VPN gateway, would be a way around its `allow_to`.
    pub(crate) fn is_confined(&self) -> bool {
        self.confinement() == Some(Mode::Enforce)
    }

    /// Whether the workload may send from addresses that belong to no endpoint. A confined one may
    /// not, or it could forge an outside source and have a neighbour's reply carry its data there.
    pub(crate) fn may_route(&self) -> bool {
        !self.is_guarded && !self.is_confined()
    }

    pub(crate) fn has_published_ports(&self) -> bool {
        self.ingress.is_some() || !self.host_ports.is_empty()
    }
}
