//! The desired state of this host, as plain data.

mod workloads;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use ipnet::IpNet;
use overlay_core::seal::{Seal, Session};
use overlay_linux::link::IpVersion;

pub(crate) use self::workloads::{
    Jail, LocalInterface, LocalNamespace, LocalProbes, LocalTap, LocalWorkload, OverlayInterface,
    ProtectedInterface,
};
use crate::{
    AccessPolicy, AllowList, Host, HostAccess, HostId, Keyring, MacAddr, NetNs, NetworkId, PortKey,
    PublishOn, Vni, WorkloadId,
    model::{
        gateway::GatewayBridge,
        shared_map::SharedMap,
        tables::{Members, Tables, VirtualIps},
        underlay::Underlay,
    },
};

/// What the kernel should contain. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct DesiredState {
    pub(crate) topology: Arc<Topology>,
    pub(crate) tables: Tables,
}

/// The part of the desired state that decides which devices, routes and chains exist. Versions share
/// their unchanged networks and workloads, so [comparing](Self::changes_since) them is cheap.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Topology {
    pub(crate) host: HostId,
    pub(crate) host_netns: Arc<NetNs>,
    pub(crate) underlay: Underlay,
    /// The address at which other hosts reach this one. Behind NAT it differs from `underlay.addr`.
    pub(crate) vtep: IpAddr,
    pub(crate) vxlan_port: u16,
    /// The ports that workloads must not reach on any host.
    pub(crate) control_ports: BTreeSet<PortKey>,
    /// The other hosts.
    pub(crate) peers: BTreeMap<HostId, Host>,
    pub(crate) ingress: Option<IngressNetwork>,
    /// All other networks.
    pub(crate) overlays: SharedMap<NetworkId, OverlayNetwork>,
    pub(crate) workloads: SharedMap<WorkloadId, Arc<LocalWorkload>>,
    /// The same workloads, by the inode of their namespace.
    pub(crate) namespaces: SharedMap<u64, Arc<LocalNamespace>>,
    /// Each overlay network with the inodes of the namespaces that have an interface in it.
    pub(crate) memberships: SharedMap<(NetworkId, u64), ()>,
    pub(crate) census: Census,
    /// Published ports that are open at some of the host's addresses only.
    pub(crate) publish_on: BTreeMap<PortKey, PublishOn>,
    /// Published ports that some clients may not use.
    pub(crate) port_access: BTreeMap<PortKey, PortAccess>,
    /// The same for the audited policies.
    pub(crate) audited_port_access: BTreeMap<PortKey, PortAccess>,
    /// Published ports that another process has bound on specific addresses, which we leave to it.
    pub(crate) kept_ports: BTreeSet<(PortKey, IpAddr)>,
    /// The ports of all services, including those that have no endpoint at the moment.
    pub(crate) service_ports: BTreeSet<PortKey>,
    /// Published ports that another process has bound after us, and whose clients it must not get.
    pub(crate) contested_ports: BTreeSet<PortKey>,
    /// The probes that may pass the host's namespace.
    pub(crate) probes: Vec<LocalProbes>,
    pub(crate) gateway: GatewayBridge,
    /// The nonce session, without which nothing can be encrypted.
    pub(crate) seal_session: Option<Session>,
}

/// How many workloads have each of the features that affect the whole host. It spares a pass from looking at all of them.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Census {
    /// Virtual machines whose TAP device is in the host's namespace.
    pub(crate) host_taps: usize,
    /// Workloads through which the host reaches whole networks.
    pub(crate) routers: usize,
    /// The file descriptors that we hold for jails and host ports.
    pub(crate) descriptors: usize,
    confined: usize,
    audited: usize,
}

impl Census {
    /// Counts a workload, or takes it out of the count.
    pub(crate) fn update(&mut self, workload: &LocalWorkload, is_present: bool) {
        let is_jailed = workload.tap.as_ref().map(|tap| tap.jail.is_some());
        let counts = [
            (&mut self.host_taps, usize::from(is_jailed == Some(false))),
            (
                &mut self.routers,
                usize::from(workload.host_access == HostAccess::Networks),
            ),
            (
                &mut self.descriptors,
                usize::from(is_jailed == Some(true)) + workload.host_ports.len(),
            ),
            (
                &mut self.confined,
                usize::from(workload.access.allow_to.is_some()),
            ),
            (
                &mut self.audited,
                usize::from(workload.audited_access.allow_to.is_some()),
            ),
        ];
        for (count, own) in counts {
            *count = if is_present {
                *count + own
            } else {
                *count - own
            };
        }
    }

    /// Whether any workload has an `allow_to` in this mode.
    pub(crate) const fn has_allow_to(&self, mode: Mode) -> bool {
        match mode {
            Mode::Enforce => self.confined > 0,
            Mode::Audit => self.audited > 0,
        }
    }
}

/// Which part of the access policies a set of rules is built from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Mode {
    Enforce,
    Audit,
}

impl Mode {
    pub(crate) const BOTH: [Self; 2] = [Self::Enforce, Self::Audit];

    pub(crate) fn part_of(self, policy: &AccessPolicy) -> AccessPolicy {
        match self {
            Self::Enforce => policy.enforced(),
            Self::Audit => policy.audited(),
        }
    }
}

/// Who may use a published port.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct PortAccess {
    /// The outside clients; `None` means all.
    pub(crate) outside: Option<AllowList<IpNet>>,
    /// The local workloads, by their addresses on the gateway bridge.
    pub(crate) workloads: BTreeSet<Ipv4Addr>,
    /// Whether a workload of this host serves the port, which opens it to the host's processes.
    pub(crate) has_local_server: bool,
    /// Whether to reject connections from other cluster hosts, even if `outside` would allow them.
    pub(crate) refuses_hosts: bool,
}

/// Target ports of a workload that are open to the same clients of the routing mesh.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct MeshAccess {
    pub(crate) ports: BTreeSet<PortKey>,
    /// `None` means all.
    pub(crate) clients: Option<AllowList<IpNet>>,
}

/// The ingress network, as this host sees it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct IngressNetwork {
    pub(crate) id: NetworkId,
    pub(crate) network: OverlayNetwork,
    /// This host's address in the network.
    pub(crate) address: Ipv4Addr,
}

/// A local workload's addresses in the ingress network. They are not assigned to any device.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct IngressEndpoint {
    pub(crate) address: Ipv4Addr,
    pub(crate) mac: MacAddr,
    /// Where other hosts send requests.
    pub(crate) request_mac: MacAddr,
}

/// An overlay network on this host.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct OverlayNetwork {
    pub(crate) vni: Vni,
    pub(crate) data_plane: DataPlaneKind,
    /// The MTU of the path between the hosts, if the user has set it.
    pub(crate) max_mtu: Option<u16>,
    /// Whether the network has an IPv6 subnet and the kernel supports IPv6.
    pub(crate) has_ipv6: bool,
    /// Whether it has a tunnel device. An overlay network gets one with its first endpoint on another host, and
    /// keeps it, so that workloads that come and go there do not create and delete it each time.
    pub(crate) has_tunnel: bool,
}

/// Where a network's frames are forwarded.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum DataPlaneKind {
    /// The kernel's VXLAN device.
    Kernel,
    /// This process; with keys if the network is encrypted.
    User(Option<Keyring>),
}

impl DesiredState {
    /// The members of an interface's network.
    pub(crate) fn members_of(&self, interface: &LocalInterface) -> Members {
        let members = self.tables.members.get(&interface.network);
        members.cloned().unwrap_or_default()
    }

    /// The VIPs of a namespace's networks.
    pub(crate) fn vips_of(&self, namespace: &LocalNamespace) -> impl Iterator<Item = &VirtualIps> {
        let interfaces = namespace.interfaces();
        interfaces.filter_map(|interface| self.tables.vips.get(&interface.network))
    }
}

impl Topology {
    /// The port of the sockets to which rules steer datagrams from the VXLAN port. It never appears on the wire.
    pub(crate) const fn socket_port(&self) -> u16 {
        self.vxlan_port.wrapping_add(1)
    }

    /// Whether there is one with a tunnel.
    pub(crate) fn has_encrypted_network(&self) -> bool {
        self.user_space_networks()
            .any(|(_, network)| network.is_encrypted())
    }

    /// The configured GRO port, unless it collides with our other ports.
    pub(crate) fn valid_gro_port(&self) -> Option<u16> {
        let port = self.underlay.gro_port?.number();
        let taken = [0, self.vxlan_port, self.socket_port()];
        (!taken.contains(&port)).then_some(port)
    }

    /// The GRO port, if a network can use it.
    pub(crate) fn gro_port(&self) -> Option<u16> {
        self.valid_gro_port()
            .filter(|_| self.has_encrypted_network())
    }

    /// The VTEPs of the peers that have the same GRO port.
    pub(crate) fn gro_peers(&self) -> BTreeSet<IpAddr> {
        let Some(port) = self.gro_port() else {
            return BTreeSet::new();
        };
        self.peers
            .values()
            .filter(|peer| peer.profile.gro_port == Some(port))
            .map(|peer| peer.vtep)
            .collect()
    }

    /// Whether every link that this topology's rules refer to already exists in `earlier`.
    pub(crate) fn needs_no_new_links(&self, earlier: &Self) -> bool {
        let has_same_devices = self.underlay == earlier.underlay
            && self.vxlan_port == earlier.vxlan_port
            && self.ingress == earlier.ingress
            && self.gateway == earlier.gateway;

        let changes = self.changes_since(earlier);
        let has_known_networks = !changes
            .overlays
            .iter()
            .any(|id| self.overlays.contains_key(id));
        let mut namespaces = changes
            .namespaces
            .iter()
            .filter_map(|inode| self.namespaces.get(inode));

        has_same_devices
            && has_known_networks
            && namespaces.all(|namespace| namespace.is_part_of(earlier))
    }

    /// The addresses of all peers, and this host's public one, which is not local behind NAT.
    pub(crate) fn host_addresses(&self) -> Vec<IpAddr> {
        let mut addresses = vec![self.vtep];
        for peer in self.peers.values() {
            addresses.push(peer.vtep);
            addresses.extend(peer.control_addr);
            addresses.extend(&peer.profile.addresses);
        }
        addresses
    }

    /// A namespace's addresses of one IP version on the gateway bridge.
    pub(crate) fn addresses_on_bridge(
        &self,
        namespace: &LocalNamespace,
        version: IpVersion,
    ) -> impl Iterator<Item = IpAddr> {
        let addresses = namespace.bridge_addresses().into_iter();
        addresses.map(move |addr| self.gateway.interface(addr, version).addr())
    }

    pub(crate) const fn restricted_ports(&self, mode: Mode) -> &BTreeMap<PortKey, PortAccess> {
        match mode {
            Mode::Enforce => &self.port_access,
            Mode::Audit => &self.audited_port_access,
        }
    }

    /// Whether published ports are open at this address, on any host.
    pub(crate) fn is_host_address(&self, addr: IpAddr) -> bool {
        self.gateway
            .ip_versions()
            .iter()
            .any(|ip| self.gateway.own(ip.version).addr() == addr)
            || self.underlay.has_address(addr)
            || self.host_addresses().contains(&addr)
    }

    /// The ingress network, if its echoes need a VXLAN device of their own because this process forwards its frames.
    pub(crate) fn ingress_with_echo_device(&self) -> Option<&IngressNetwork> {
        let ingress = self.ingress.as_ref()?;
        (ingress.network.is_in_user_space() && self.underlay.kernel_vxlan).then_some(ingress)
    }

    /// The MTU of the ingress network, if there is one.
    pub(crate) fn ingress_mtu(&self) -> Option<u32> {
        let network = &self.ingress.as_ref()?.network;
        Some(self.mtu_of(network).into())
    }

    /// The MTU of a network's interfaces. With IPv6 it may exceed the tunnel MTU, because the
    /// kernel disables IPv6 on interfaces with an MTU below 1280.
    pub(crate) fn mtu_of(&self, network: &OverlayNetwork) -> u16 {
        let fitting = network.tunnel_mtu(&self.underlay);
        if network.has_ipv6 {
            fitting.max(overlay_core::mtu::MIN_IPV6)
        } else {
            fitting
        }
    }

    /// The other hosts that take part in the routing mesh with an IP version.
    pub(crate) fn mesh_peers(&self, version: IpVersion) -> impl Iterator<Item = (&HostId, &Host)> {
        self.peers
            .iter()
            .filter(move |(_, peer)| takes_part_in_mesh(peer, version))
    }

    /// A workload's address on the gateway bridge.
    pub(crate) fn gateway_addr(&self, workload: &LocalWorkload, version: IpVersion) -> IpAddr {
        self.gateway.interface(workload.bridge_addr, version).addr()
    }

    /// A workload's addresses on the gateway bridge. `None` if it has no interface there.
    pub(crate) fn gateway_addresses(&self, workload: &LocalWorkload) -> Option<Vec<IpAddr>> {
        let namespace = self.namespaces.get(&workload.netns.inode())?;
        let versions = namespace.ip_versions().iter();
        let addresses = versions.map(|ip| self.gateway_addr(workload, ip.version));
        namespace
            .is_on_gateway_bridge()
            .then(|| addresses.collect())
    }

    /// A workload's first address of the given IP version, in interface order. Connections to its
    /// published ports are delivered there.
    pub(crate) fn first_addr(&self, workload: &LocalWorkload, version: IpVersion) -> IpAddr {
        first_of(&workload.interfaces, version)
            .unwrap_or_else(|| self.gateway_addr(workload, version))
    }

    /// The source of a namespace's outbound connections, which is normally its first address.
    pub(crate) fn source_addr(&self, namespace: &LocalNamespace, version: IpVersion) -> IpAddr {
        let on_bridge = self.gateway.interface(namespace.bridge_addr, version);
        if namespace.uses_gateway_addr() {
            return on_bridge.addr();
        }
        first_of(namespace.interfaces(), version).unwrap_or(on_bridge.addr())
    }

    /// The overlay interfaces of a workload.
    pub(crate) fn interfaces<'s>(
        &'s self,
        workload: &'s LocalWorkload,
    ) -> impl Iterator<Item = OverlayInterface<'s>> {
        workload.interfaces.iter().filter_map(|interface| {
            Some(OverlayInterface {
                network: self.overlays.get(&interface.network)?,
                interface,
            })
        })
    }

    /// The inodes of the namespaces that have an interface in a network.
    pub(crate) fn namespaces_in(&self, network: &NetworkId) -> impl Iterator<Item = u64> {
        let following = self.memberships.iter_from(&(network.clone(), 0));
        following.map_while(move |((other, inode), ())| (other == network).then_some(*inode))
    }

    /// The local interfaces in an overlay network, each with its workload.
    pub(crate) fn interfaces_in<'s>(
        &'s self,
        network: &'s NetworkId,
    ) -> impl Iterator<Item = (&'s LocalWorkload, &'s LocalInterface)> {
        self.namespaces_in(network)
            .filter_map(|inode| self.namespaces.get(&inode))
            .flat_map(|namespace| &namespace.workloads)
            .filter_map(move |workload| {
                let mut interfaces = workload.interfaces.iter();
                Some((
                    &**workload,
                    interfaces.find(|link| link.network == *network)?,
                ))
            })
    }

    /// An overlay network, or the ingress network.
    pub(crate) fn network(&self, id: &NetworkId) -> Option<&OverlayNetwork> {
        let ingress = self.ingress_named(id).map(|ingress| &ingress.network);
        self.overlays.get(id).or(ingress)
    }

    /// The ingress network, if it has this id.
    pub(crate) fn ingress_named(&self, id: &NetworkId) -> Option<&IngressNetwork> {
        self.ingress.as_ref().filter(|ingress| ingress.id == *id)
    }

    /// All networks, including the ingress network.
    pub(crate) fn networks(&self) -> impl Iterator<Item = (&NetworkId, &OverlayNetwork)> {
        let ingress = self
            .ingress
            .iter()
            .map(|ingress| (&ingress.id, &ingress.network));
        self.overlays.iter().chain(ingress)
    }

    /// The networks whose tunnel this process runs.
    pub(crate) fn user_space_networks(
        &self,
    ) -> impl Iterator<Item = (&NetworkId, &OverlayNetwork)> {
        self.networks()
            .filter(|(_, network)| network.has_user_space_tunnel())
    }
}

impl OverlayNetwork {
    /// The largest packet that fits through this network's tunnels to every host.
    pub(crate) fn tunnel_mtu(&self, underlay: &Underlay) -> u16 {
        let mtu = underlay.inner_mtu(self.max_mtu);
        if self.is_encrypted() {
            mtu.saturating_sub(Seal::OVERHEAD)
        } else {
            mtu
        }
    }

    pub(crate) const fn is_in_user_space(&self) -> bool {
        matches!(self.data_plane, DataPlaneKind::User(_))
    }

    pub(crate) const fn has_user_space_tunnel(&self) -> bool {
        self.has_tunnel && self.is_in_user_space()
    }

    pub(crate) const fn is_encrypted(&self) -> bool {
        matches!(self.data_plane, DataPlaneKind::User(Some(_)))
    }
}

pub(crate) fn takes_part_in_mesh(host: &Host, version: IpVersion) -> bool {
    host.ingress_addr.is_some() && (version == IpVersion::V4 || host.profile.ipv6)
}

fn first_of<'a>(
    interfaces: impl IntoIterator<Item = &'a LocalInterface>,
    version: IpVersion,
) -> Option<IpAddr> {
    let addresses = interfaces
        .into_iter()
        .flat_map(|interface| &interface.addresses);
    addresses
        .map(IpNet::addr)
        .find(|addr| IpVersion::of(*addr) == version)
}
