//! The desired networking state of a node, as plain data.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_core::{
    MacAddr, Vni,
    seal::{Seal, Session},
};
use overlay_lb::{Protocol, swarm::PortKey};
pub(crate) use overlay_linux::link::RemoteEndpoint;
use overlay_linux::{link::IpVersion, netns::NetNs};
use swarm_state::{NetworkId, TaskId, object::Keyring, spec::PublishOn};

use super::{mesh_addresses, published_ports::Ports, shared_map::SharedMap};

/// The length of packets that every IPv4 host accepts (RFC 791).
const MIN_IPV4_MTU: u16 = 576;

/// The addresses of the ready tasks behind each virtual IP of a network.
pub(crate) type VirtualIps = SharedMap<IpAddr, Arc<[IpAddr]>>;
/// The endpoints of a network on other nodes.
pub(crate) type RemoteEndpoints = SharedMap<RemoteEndpoint, ()>;

/// The part of the desired state that follows from the endpoints of overlay networks.
#[derive(Clone, Debug, Default)]
pub(crate) struct OverlayEndpoints {
    /// Not those of the ingress network.
    pub(crate) vips: BTreeMap<NetworkId, VirtualIps>,
    /// Including stale ones.
    pub(crate) remote: BTreeMap<NetworkId, RemoteEndpoints>,
}

/// The desired networking state of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct DesiredState {
    /// The node's id.
    pub(crate) node: String,
    /// `None` if the node is in no swarm: then nothing of the swarm stays in the kernel.
    pub(crate) underlay: Option<Underlay>,
    /// The network between the nodes that carries the traffic of published ports.
    pub(crate) ingress: Option<IngressNetwork>,
    /// Overlay networks with local tasks.
    pub(crate) overlays: BTreeMap<NetworkId, OverlayNetwork>,
    /// The backends of the virtual IPs of each overlay network.
    pub(crate) vips: BTreeMap<NetworkId, VirtualIps>,
    /// Local tasks.
    pub(crate) tasks: BTreeMap<TaskId, DesiredTask>,
    pub(crate) published_ports: Ports,
    /// Published ports that are open at some of the node's addresses only.
    pub(crate) publish_on: BTreeMap<PortKey, PublishOn>,
    pub(crate) gateway: GatewayBridge,
    /// The node's session in encrypted networks, newer than all earlier ones. `None`: nothing can
    /// be encrypted yet.
    pub(crate) seal_session: Option<Session>,
}

impl DesiredState {
    /// Whether both are equal except for published ports and virtual IPs.
    pub(crate) fn eq_ignore_backends(&self, other: &Self) -> bool {
        let Self {
            node,
            underlay,
            ingress,
            overlays,
            tasks,
            published_ports: _,
            vips: _,
            publish_on,
            gateway,
            seal_session,
        } = self;
        (node, underlay, ingress, overlays)
            == (
                &other.node,
                &other.underlay,
                &other.ingress,
                &other.overlays,
            )
            && (tasks, publish_on, gateway, seal_session)
                == (
                    &other.tasks,
                    &other.publish_on,
                    &other.gateway,
                    &other.seal_session,
                )
    }

    /// Whether the nf_tables rules of this state name only links that an earlier state has, too.
    pub(crate) fn needs_no_new_links(&self, earlier: &Self) -> bool {
        (&self.underlay, &self.ingress, &self.gateway)
            == (&earlier.underlay, &earlier.ingress, &earlier.gateway)
            && self
                .overlays
                .keys()
                .all(|network| earlier.overlays.contains_key(network))
            && self.tasks.iter().all(|(id, task)| {
                earlier.tasks.get(id).is_some_and(|known| {
                    (
                        known.is_on_gateway_bridge,
                        known.bridge_addr,
                        &known.interfaces,
                    ) == (
                        task.is_on_gateway_bridge,
                        task.bridge_addr,
                        &task.interfaces,
                    )
                })
            })
    }

    /// The length of packets of an IP version that fit into the tunnels of the ingress network to
    /// all nodes.
    pub(crate) fn ingress_mtu(&self, version: IpVersion) -> Option<u32> {
        let ingress = self.ingress.as_ref()?;
        let peers = ingress
            .peers
            .values()
            .filter(|peer| peer.ipv6 || version == IpVersion::V4);
        let limit = peers
            .filter_map(|peer| peer.mtu)
            .chain(ingress.max_mtu)
            .min();
        let least = if version == IpVersion::V4 {
            MIN_IPV4_MTU
        } else {
            overlay_core::mtu::MIN_IPV6
        };
        Some(self.underlay.as_ref()?.inner_mtu(limit).max(least).into())
    }

    /// The overlay interfaces of a task.
    pub(crate) fn interfaces<'s>(
        &'s self,
        task: &'s DesiredTask,
    ) -> impl Iterator<Item = OverlayInterface<'s>> {
        let known = task
            .interfaces
            .iter()
            .filter_map(|it| Some((self.overlays.get(&it.network)?, it)));
        known
            .enumerate()
            .map(|(index, (network, interface))| OverlayInterface {
                index,
                network,
                interface,
            })
    }

    /// The virtual IPs of a task's networks.
    pub(crate) fn vips_of(&self, task: &DesiredTask) -> impl Iterator<Item = &VirtualIps> {
        task.interfaces
            .iter()
            .filter_map(|interface| self.vips.get(&interface.network))
    }

    /// The mesh subnet of each task, by the task's address on the gateway bridge. If more than 512
    /// tasks run on the node, some have none. Empty if the gateway bridge has no address of this IP
    /// version.
    pub(crate) fn mesh_subnets(&self, version: IpVersion) -> BTreeMap<Ipv4Addr, IpNet> {
        let mut networks = BTreeMap::new();
        let is_served = self.gateway.own(version).is_some();
        let tasks = self
            .tasks
            .values()
            .filter(|task| task.is_on_gateway_bridge && is_served);
        for address in tasks.map(|task| task.bridge_addr).collect::<BTreeSet<_>>() {
            networks
                .entry(mesh_addresses::task_subnet(address, version))
                .or_insert(address);
        }
        networks
            .into_iter()
            .map(|(network, address)| (address, network))
            .collect()
    }

    /// Removes published ports that this node cannot serve.
    pub(crate) fn without_ports(&self, ports: &BTreeSet<PortKey>) -> Self {
        let mut state = self.clone();
        state.published_ports.retain(|port| !ports.contains(port));
        for task in state.tasks.values_mut() {
            task.host_ports
                .retain(|port| !ports.contains(&PortKey::new(port.protocol, port.published)));
        }
        state
    }

    /// Replaces the remote endpoints and the virtual IPs.
    pub(crate) fn with_endpoints(
        mut self,
        OverlayEndpoints { vips, mut remote }: OverlayEndpoints,
    ) -> Self {
        for (id, network) in &mut self.overlays {
            network.remote = remote.remove(id).unwrap_or_default();
        }
        self.vips = vips;
        let lacks_ipv6 = self
            .underlay
            .as_ref()
            .is_some_and(|underlay| underlay.ipv6 == HostIpv6::Missing);
        if lacks_ipv6 {
            self.without_ipv6()
        } else {
            self
        }
    }

    /// Removes all IPv6 addresses, for kernels without IPv6.
    pub(crate) fn without_ipv6(mut self) -> Self {
        for network in self.overlays.values_mut() {
            network.remote.retain(|remote| remote.ip.is_ipv4());
        }
        for table in self.vips.values_mut() {
            table.retain(IpAddr::is_ipv4);
        }
        for task in self.tasks.values_mut() {
            for interface in &mut task.interfaces {
                interface
                    .addresses
                    .retain(|address| address.addr().is_ipv4());
            }
        }
        self
    }
}

/// The mesh subnets of the local tasks.
#[derive(Debug)]
pub(crate) struct MeshSubnets {
    ipv4: BTreeMap<Ipv4Addr, IpNet>,
    ipv6: BTreeMap<Ipv4Addr, IpNet>,
}

impl MeshSubnets {
    pub(crate) fn new(state: &DesiredState) -> Self {
        Self {
            ipv4: state.mesh_subnets(IpVersion::V4),
            ipv6: state.mesh_subnets(IpVersion::V6),
        }
    }

    pub(crate) fn get(&self, task: &DesiredTask, version: IpVersion) -> Option<IpNet> {
        let subnets = if version == IpVersion::V4 {
            &self.ipv4
        } else {
            &self.ipv6
        };
        subnets.get(&task.bridge_addr).copied()
    }
}

/// A task's interface with its network.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverlayInterface<'s> {
    /// Its number in the task: 0 is `eth0`.
    pub(crate) index: usize,
    pub(crate) network: &'s OverlayNetwork,
    pub(crate) interface: &'s TaskInterface,
}

/// How the kernel connects tasks with the VXLAN device of their network.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Layout {
    /// A macvlan on the VXLAN device: a packet passes through two devices fewer than with a bridge.
    #[default]
    Macvlan,
    /// A veth pair into a bridge with the VXLAN device, as in Docker.
    Bridge,
}

impl Layout {
    /// The layout in a network's driver options: `layout=macvlan` or `layout=bridge`.
    pub(crate) fn from_options(options: &BTreeMap<String, String>) -> Self {
        match options.get("layout").map(String::as_str) {
            Some("bridge") => Self::Bridge,
            _ => Self::Macvlan,
        }
    }
}

/// The host's own interfaces, over which nodes and clients reach it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Underlay {
    /// Address of this node's VTEP.
    pub(crate) addr: IpAddr,
    /// MTU of the interface with that address.
    pub(crate) mtu: u16,
    /// Interfaces on which clients of published ports arrive.
    pub(crate) devices: BTreeSet<String>,
    /// Addresses on those interfaces.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// UDP port of VXLAN.
    pub(crate) port: u16,
    /// The TCP ports of managers and of the gossip.
    pub(crate) tcp_control_ports: BTreeSet<u16>,
    /// The UDP port of the gossip.
    pub(crate) gossip_port: u16,
    /// Whether the kernel supports VXLAN devices. If it does, they occupy the port.
    pub(crate) kernel_vxlan: bool,
    pub(crate) ipv6: HostIpv6,
}

/// IPv6 in the host's network namespace.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum HostIpv6 {
    /// The kernel does not support IPv6: tasks have none either.
    #[default]
    Missing,
    /// Disabled by the administrator, or the MTU of the ingress network is too small for it. Tasks
    /// still use it to reach each other.
    Disabled,
    Enabled {
        /// The host's interfaces that accept router advertisements, and `default` if new ones do.
        accept_ra: BTreeSet<String>,
    },
}

impl HostIpv6 {
    pub(crate) const fn is_enabled(&self) -> bool {
        matches!(self, Self::Enabled { .. })
    }
}

impl Underlay {
    /// This host's addresses that other hosts can use.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().copied().filter(is_reachable)
    }

    /// MTU inside the tunnels of a network whose datagrams have at most `max_mtu` bytes.
    pub(crate) fn inner_mtu(&self, max_mtu: Option<u16>) -> u16 {
        overlay_core::mtu::inner(
            self.mtu.min(max_mtu.unwrap_or(u16::MAX)),
            IpVersion::of(self.addr),
        )
    }

    /// MTU of a network.
    pub(crate) fn mtu_of(&self, network: &OverlayNetwork) -> u16 {
        let mtu = self.inner_mtu(network.max_mtu);
        match network.data_plane {
            DataPlaneKind::User(Some(_)) => mtu.saturating_sub(Seal::OVERHEAD),
            DataPlaneKind::User(None) | DataPlaneKind::Kernel(_) => mtu,
        }
    }
}

/// Whether other hosts can use an address. Link-local ones require the name of an interface.
pub(crate) fn is_reachable(ip: &IpAddr) -> bool {
    let link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

/// The ingress network, as this node sees it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct IngressNetwork {
    /// 4096 for the first ingress network, as in Docker.
    pub(crate) vni: Vni,
    /// This node's address in the network.
    pub(crate) address: IpNet,
    /// As [`OverlayNetwork::max_mtu`].
    pub(crate) max_mtu: Option<u16>,
    /// The other nodes, by id.
    pub(crate) peers: BTreeMap<String, IngressPeer>,
}

/// Another node in the ingress network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct IngressPeer {
    /// Its address in the ingress network.
    pub(crate) address: IpAddr,
    pub(crate) vtep: IpAddr,
    /// Its address for managers and gossip, which may be another one.
    pub(crate) control_addr: IpAddr,
    /// Whether it accepts IPv6 over the ingress network.
    pub(crate) ipv6: bool,
    /// Its IPv6 addresses for clients.
    pub(crate) addresses: BTreeSet<Ipv6Addr>,
    /// Whether it forwards connections that are addressed to one of its tasks.
    pub(crate) direct_tasks: bool,
    /// Its [`Underlay::mtu`], if it is known.
    pub(crate) mtu: Option<u16>,
    /// Whether the managers have declared it down, and replace its tasks.
    pub(crate) is_down: bool,
}

/// An overlay network on this node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct OverlayNetwork {
    pub(crate) vni: Vni,
    /// Endpoints on other nodes.
    pub(crate) remote: RemoteEndpoints,
    pub(crate) data_plane: DataPlaneKind,
    /// MTU of the path between the nodes, if the user has set it
    /// (`--opt com.docker.network.driver.mtu`).
    pub(crate) max_mtu: Option<u16>,
}

impl OverlayNetwork {
    pub(crate) const fn is_in_user_space(&self) -> bool {
        matches!(self.data_plane, DataPlaneKind::User(_))
    }
}

/// The data plane that forwards the frames of a network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum DataPlaneKind {
    /// The kernel's VXLAN device.
    Kernel(Layout),
    /// This process; with keys if the network is encrypted.
    User(Option<Keyring>),
}

/// A local task.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct DesiredTask {
    pub(crate) netns: Arc<NetNs>,
    /// Its address on the gateway bridge.
    pub(crate) bridge_addr: Ipv4Addr,
    /// Its address on the ingress network, if it has published ports.
    pub(crate) ingress_addr: Option<IpAddr>,
    /// Whether its service publishes a port on all nodes with another protocol than TCP.
    pub(crate) has_non_tcp_ports: bool,
    /// Its interfaces on overlay networks, in the order of `eth0`, `eth1`, …
    pub(crate) interfaces: Vec<TaskInterface>,
    pub(crate) host_ports: Vec<HostPort>,
    /// Whether the task has a default route: not if all its networks are internal.
    pub(crate) has_default_route: bool,
    /// Whether the task is connected to the gateway bridge: if it has a default route or published
    /// ports.
    pub(crate) is_on_gateway_bridge: bool,
}

/// A port that is published on the task's own node only.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct HostPort {
    pub(crate) protocol: Protocol,
    /// The node's port.
    pub(crate) published: u16,
    /// The task's port.
    pub(crate) target: u16,
}

/// A task's interface on an overlay network.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct TaskInterface {
    pub(crate) network: NetworkId,
    /// At most one address of each IP version.
    pub(crate) addresses: Vec<IpNet>,
    /// 02:42 and the IPv4 address.
    pub(crate) mac: MacAddr,
}

/// The bridge `docker_gwbridge`, which connects tasks with networks outside of the swarm.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct GatewayBridge {
    /// The bridge's own address with the prefix length of its network. 172.18.0.1/16, as in Docker.
    pub(crate) address: Ipv4Net,
    /// Whether the bridge has an IPv6 network too: the node serves published ports over IPv6.
    pub(crate) ipv6: bool,
}

impl Default for GatewayBridge {
    fn default() -> Self {
        Self {
            address: Ipv4Net::new_assert(Ipv4Addr::new(172, 18, 0, 1), 16),
            ipv6: false,
        }
    }
}

impl GatewayBridge {
    /// Its IPv6 network: a unique local one ([RFC 4193]), randomly generated once and the same on
    /// all nodes.
    ///
    /// [RFC 4193]: https://www.rfc-editor.org/rfc/rfc4193
    const NETWORK6: Ipv6Net =
        Ipv6Net::new_assert(Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 0, 0, 0, 0, 0), 64);

    /// The bridge's own address of an IP version.
    pub(crate) fn own(&self, version: IpVersion) -> Option<IpNet> {
        self.interface(self.address.addr(), version)
    }

    /// The address of an IP version on the interface with the IPv4 address `ip`. The IPv6 address
    /// ends with the IPv4 one.
    pub(crate) fn interface(&self, ip: Ipv4Addr, version: IpVersion) -> Option<IpNet> {
        match version {
            IpVersion::V4 => Some(IpNet::V4(Ipv4Net::new_assert(
                ip,
                self.address.prefix_len(),
            ))),
            IpVersion::V6 if !self.ipv6 => None,
            IpVersion::V6 => {
                let net = Self::NETWORK6;
                let ip = Ipv6Addr::from_bits(net.addr().to_bits() | u128::from(ip.to_bits()));
                Some(IpNet::V6(Ipv6Net::new_assert(ip, net.prefix_len())))
            }
        }
    }

    /// The lowest unused address after `last`, continuing at the start of the network; `None` if
    /// all are in use. Prefers addresses whose mesh subnet is unused too.
    pub(crate) fn next_free(
        &self,
        used: &BTreeSet<Ipv4Addr>,
        last: Option<Ipv4Addr>,
    ) -> Option<Ipv4Addr> {
        let own = self.address.addr();
        let last = last.unwrap_or(own);
        let networks: BTreeSet<IpNet> = used.iter().map(mesh_subnet).collect();
        let mut free = self
            .address
            .hosts()
            .filter(|addr| *addr != own && !used.contains(addr));
        let mut preferred = free
            .clone()
            .filter(|addr| !networks.contains(&mesh_subnet(addr)));
        let next = preferred.clone().find(|addr| *addr > last);
        next.or_else(|| preferred.next()).or_else(|| free.next())
    }
}

/// The IPv4 mesh subnet of the task with this address on the gateway bridge.
fn mesh_subnet(bridge_addr: &Ipv4Addr) -> IpNet {
    mesh_addresses::task_subnet(*bridge_addr, IpVersion::V4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_addresses_continue_after_the_last_one_and_wrap_around() {
        let bridge = GatewayBridge {
            address: "192.0.2.1/29".parse().unwrap(),
            ..GatewayBridge::default()
        };
        assert_eq!(bridge.next_free(&BTreeSet::new(), None), Some(addr(2)));
        assert_eq!(
            bridge.next_free(&BTreeSet::new(), Some(addr(4))),
            Some(addr(5))
        );
        assert_eq!(
            bridge.next_free(&BTreeSet::from([addr(2)]), Some(addr(6))),
            Some(addr(3))
        );
        assert_eq!(bridge.next_free(&(2..=6).map(addr).collect(), None), None);
    }

    #[test]
    fn ipv6_addresses_follow_from_ipv4_addresses_if_enabled() {
        let ipv4 = GatewayBridge::default();
        let both = GatewayBridge { ipv6: true, ..ipv4 };
        let task = Ipv4Addr::new(172, 18, 3, 2);
        assert_eq!(
            (ipv4.own(IpVersion::V6), ipv4.interface(task, IpVersion::V6)),
            (None, None)
        );
        assert_eq!(
            both.own(IpVersion::V6),
            Some("fd73:aeaa:b819::ac12:1/64".parse().unwrap())
        );
        assert_eq!(
            both.interface(task, IpVersion::V6),
            Some("fd73:aeaa:b819::ac12:302/64".parse().unwrap())
        );
        assert_eq!(
            both.interface(task, IpVersion::V4),
            Some("172.18.3.2/16".parse().unwrap())
        );
    }

    #[test]
    fn addresses_that_mean_nothing_to_other_hosts_are_not_reachable() {
        for ip in ["192.0.2.1", "fd99::100", "2001:db8::1"] {
            assert!(is_reachable(&ip.parse().unwrap()), "{ip}");
        }
        for ip in [
            "169.254.1.1",
            "fe80::1",
            "127.0.0.1",
            "::1",
            "::",
            "0.0.0.0",
            "ff02::1",
            "224.0.0.1",
        ] {
            assert!(!is_reachable(&ip.parse().unwrap()), "{ip}");
        }
    }

    fn addr(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, last)
    }
}
