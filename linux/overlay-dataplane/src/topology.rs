//! The desired state of this host, as plain data.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use ipnet::IpNet;
use overlay_core::seal::{Seal, Session};
use overlay_linux::link::IpVersion;

use crate::{
    Host, HostId, Keyring, Layout, MacAddr, NetNs, NetworkId, PortKey, PublishOn, PublishedPort,
    Vni, WorkloadId, gateway::GatewayBridge, mesh_addresses, tables::Tables, underlay::Underlay,
};

/// What the kernel should contain. A clone copies nothing large.
#[derive(Clone, Debug)]
pub(crate) struct DesiredState {
    pub(crate) topology: Arc<Topology>,
    pub(crate) tables: Tables,
}

/// The part of the desired state that decides which devices, routes and chains exist. It is small
/// and changes rarely.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Topology {
    pub(crate) host: HostId,
    pub(crate) underlay: Underlay,
    pub(crate) vxlan_port: u16,
    /// The ports that workloads must not reach on any host.
    pub(crate) control_ports: BTreeSet<PortKey>,
    /// The other hosts.
    pub(crate) peers: BTreeMap<HostId, Host>,
    pub(crate) ingress: Option<IngressNetwork>,
    /// All other networks.
    pub(crate) overlays: BTreeMap<NetworkId, OverlayNetwork>,
    pub(crate) workloads: BTreeMap<WorkloadId, LocalWorkload>,
    /// Published ports that are open at some of the host's addresses only.
    pub(crate) publish_on: BTreeMap<PortKey, PublishOn>,
    pub(crate) gateway: GatewayBridge,
    /// `None`: nothing can be encrypted yet.
    pub(crate) seal_session: Option<Session>,
}

/// The ingress network, as this host sees it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct IngressNetwork {
    pub(crate) vni: Vni,
    /// This host's address in the network.
    pub(crate) address: IpNet,
    /// As [`OverlayNetwork::max_mtu`].
    pub(crate) max_mtu: Option<u16>,
    /// The other hosts with an address in the network.
    pub(crate) peers: BTreeMap<HostId, IngressPeer>,
}

/// Another host in the ingress network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct IngressPeer {
    /// Its address in the ingress network.
    pub(crate) address: IpAddr,
    pub(crate) vtep: IpAddr,
    /// Whether it accepts IPv6 over the ingress network.
    pub(crate) ipv6: bool,
    /// Its IPv6 addresses for clients.
    pub(crate) addresses: BTreeSet<Ipv6Addr>,
    /// Whether it forwards connections that are addressed to one of its workloads.
    pub(crate) direct_workloads: bool,
    /// Its [`Underlay::mtu`], if it is known.
    pub(crate) mtu: Option<u16>,
    pub(crate) is_down: bool,
}

/// An overlay network on this host.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct OverlayNetwork {
    pub(crate) vni: Vni,
    pub(crate) data_plane: DataPlaneKind,
    /// The MTU of the path between the hosts, if the user has set it.
    pub(crate) max_mtu: Option<u16>,
    /// Whether it has an IPv6 subnet, and the kernel supports IPv6.
    pub(crate) has_ipv6: bool,
}

/// Who forwards the frames of a network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum DataPlaneKind {
    /// The kernel's VXLAN device.
    Kernel(Layout),
    /// This process; with keys if the network is encrypted.
    User(Option<Keyring>),
}

/// A workload of this host.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LocalWorkload {
    pub(crate) netns: Arc<NetNs>,
    /// Its address on the gateway bridge.
    pub(crate) bridge_addr: Ipv4Addr,
    /// Its address in the ingress network, if it has published ports.
    pub(crate) ingress_addr: Option<IpAddr>,
    /// Whether it may serve a port of the routing mesh with another protocol than TCP.
    pub(crate) has_non_tcp_ports: bool,
    /// Its interfaces in overlay networks, in the order of `eth0`, `eth1`, …
    pub(crate) interfaces: Vec<LocalInterface>,
    pub(crate) host_ports: Vec<PublishedPort>,
    /// False if all its networks are internal.
    pub(crate) has_default_route: bool,
    /// True if it has a default route or published ports.
    pub(crate) is_on_gateway_bridge: bool,
}

/// A workload's interface in an overlay network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LocalInterface {
    pub(crate) network: NetworkId,
    pub(crate) addresses: Vec<IpNet>,
    pub(crate) mac: MacAddr,
}

/// A workload's interface with its network.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverlayInterface<'s> {
    /// Its number in the workload: 0 is `eth0`.
    pub(crate) index: usize,
    pub(crate) network: &'s OverlayNetwork,
    pub(crate) interface: &'s LocalInterface,
}

impl Topology {
    /// Whether the nf_tables rules of this topology name only links that an earlier one has, too.
    pub(crate) fn needs_no_new_links(&self, earlier: &Self) -> bool {
        let has_same_devices = self.underlay == earlier.underlay
            && self.vxlan_port == earlier.vxlan_port
            && self.ingress == earlier.ingress
            && self.gateway == earlier.gateway;

        let mut networks = self.overlays.iter();
        let has_known_networks = networks.all(|(id, it)| earlier.overlays.get(id) == Some(it));

        let mut workloads = self.workloads.iter();
        let has_known_workloads = workloads.all(|(id, it)| earlier.workloads.get(id) == Some(it));

        has_same_devices && has_known_networks && has_known_workloads
    }

    /// The length of packets of an IP version that fit into the tunnels of the ingress network to
    /// all hosts.
    pub(crate) fn ingress_mtu(&self, version: IpVersion) -> Option<u32> {
        let ingress = self.ingress.as_ref()?;
        let smallest = ingress
            .peers
            .values()
            .filter(|peer| peer.ipv6 || version == IpVersion::V4)
            .filter_map(|peer| peer.mtu)
            .chain(ingress.max_mtu)
            .min();

        let minimum = match version {
            IpVersion::V4 => MIN_IPV4_MTU,
            IpVersion::V6 => overlay_core::mtu::MIN_IPV6,
        };
        Some(self.underlay.inner_mtu(smallest).max(minimum).into())
    }

    /// The MTU of the interfaces in a network.
    pub(crate) fn mtu_of(&self, network: &OverlayNetwork) -> u16 {
        let mtu = self.underlay.inner_mtu(network.max_mtu);
        if network.is_encrypted() {
            mtu.saturating_sub(Seal::OVERHEAD)
        } else {
            mtu
        }
    }

    /// The overlay interfaces of a workload.
    pub(crate) fn interfaces<'s>(
        &'s self,
        workload: &'s LocalWorkload,
    ) -> impl Iterator<Item = OverlayInterface<'s>> {
        let numbered = workload.interfaces.iter().enumerate();
        numbered.filter_map(|(index, interface)| {
            Some(OverlayInterface {
                index,
                network: self.overlays.get(&interface.network)?,
                interface,
            })
        })
    }

    /// The networks that this process forwards.
    pub(crate) fn user_space_networks(
        &self,
    ) -> impl Iterator<Item = (&NetworkId, &OverlayNetwork)> {
        self.overlays.iter().filter(|(_, it)| it.is_in_user_space())
    }

    /// The mesh subnet of each workload, by its address on the gateway bridge. If more than 512
    /// workloads run on the host, some have none. Empty if the gateway bridge has no address of
    /// this IP version.
    pub(crate) fn mesh_subnets(&self, version: IpVersion) -> BTreeMap<Ipv4Addr, IpNet> {
        if self.gateway.own(version).is_none() {
            return BTreeMap::new();
        }

        let addresses: BTreeSet<Ipv4Addr> = self
            .workloads
            .values()
            .filter(|workload| workload.is_on_gateway_bridge)
            .map(|workload| workload.bridge_addr)
            .collect();

        // If two addresses have the same subnet, the lower one gets it.
        let mut owners = BTreeMap::new();
        for address in addresses {
            let subnet = mesh_addresses::workload_subnet(address, version);
            owners.entry(subnet).or_insert(address);
        }
        owners.into_iter().map(|(net, addr)| (addr, net)).collect()
    }
}

impl DesiredState {
    /// The same state without these published ports.
    pub(crate) fn without_ports(&self, ports: &BTreeSet<PortKey>) -> Self {
        let mut state = self.clone();
        if ports.is_empty() {
            return state;
        }

        for port in ports {
            state.tables.ports.set(*port, None);
        }
        for workload in Arc::make_mut(&mut state.topology).workloads.values_mut() {
            let host_ports = &mut workload.host_ports;
            host_ports.retain(|it| !ports.contains(&PortKey::new(it.protocol, it.published)));
        }
        state
    }
}

impl OverlayNetwork {
    pub(crate) const fn is_in_user_space(&self) -> bool {
        matches!(self.data_plane, DataPlaneKind::User(_))
    }

    pub(crate) const fn is_encrypted(&self) -> bool {
        matches!(self.data_plane, DataPlaneKind::User(Some(_)))
    }
}

/// The mesh subnets of the local workloads.
#[derive(Debug)]
pub(crate) struct MeshSubnets {
    ipv4: BTreeMap<Ipv4Addr, IpNet>,
    ipv6: BTreeMap<Ipv4Addr, IpNet>,
}

impl MeshSubnets {
    pub(crate) fn new(topology: &Topology) -> Self {
        Self {
            ipv4: topology.mesh_subnets(IpVersion::V4),
            ipv6: topology.mesh_subnets(IpVersion::V6),
        }
    }

    pub(crate) fn get(&self, workload: &LocalWorkload, version: IpVersion) -> Option<IpNet> {
        let subnets = match version {
            IpVersion::V4 => &self.ipv4,
            IpVersion::V6 => &self.ipv6,
        };
        subnets.get(&workload.bridge_addr).copied()
    }
}

/// The length of packets that every IPv4 host accepts (RFC 791).
const MIN_IPV4_MTU: u16 = 576;
