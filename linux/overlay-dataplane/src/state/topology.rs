//! Builds the [`Topology`] from the description and from what is known about this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ipnet::IpNet;
use overlay_core::{mtu, seal::Session};

use super::{State, Versions, workloads::AttachedWorkload};
use crate::{
    Forwarding, HostAccess, Network, NetworkKind, Peer, PortKey, Protocol, PublishOn,
    PublishedPort, WorkloadId,
    kernel::routing_mesh,
    model::{
        gateway::{GatewayBridge, GatewayIpv6},
        shared_map::SharedMap,
        topology::{
            Census, DataPlaneKind, IngressEndpoint, IngressNetwork, LocalInterface, LocalNamespace,
            LocalWorkload, Mode, OverlayNetwork, Topology,
        },
        underlay::{HostIpv6, Underlay},
    },
};

/// Keeps a topology up to date, by rebuilding the networks and namespaces whose description has changed.
#[derive(Debug, Default)]
pub(crate) struct TopologyBuilder {
    last: Option<Arc<Topology>>,
    /// The description that `last` reflects.
    versions: Versions,
}

impl TopologyBuilder {
    pub(crate) const fn last(&self) -> Option<&Arc<Topology>> {
        self.last.as_ref()
    }

    /// Makes the next [`build`](Self::build) rebuild everything.
    pub(crate) const fn forget(&mut self) {
        self.versions.forget();
    }

    /// Whether the last topology reflects this description.
    pub(crate) const fn is_current(&self, state: &State) -> bool {
        self.last.is_some() && self.versions.latest() == state.versions.latest()
    }

    /// Returns the same `Arc` for as long as the topology is the same.
    pub(crate) fn build(
        &mut self,
        state: &State,
        underlay: Underlay,
        session: Option<Session>,
    ) -> Arc<Topology> {
        let mut topology = state.host_topology(underlay, session);
        if let Some(last) = &self.last {
            topology.overlays = last.overlays.clone();
            topology.workloads = last.workloads.clone();
            topology.namespaces = last.namespaces.clone();
            topology.memberships = last.memberships.clone();
            topology.census = last.census;
            if topology.underlay != last.underlay || topology.gateway != last.gateway {
                self.versions.forget();
            }
        }

        for id in state.versions.networks_since(&self.versions) {
            let network = state
                .networks
                .get(id)
                .filter(|state| !state.network.is_ingress());
            let overlay = network.map(|network| OverlayNetwork {
                has_tunnel: network.needs_tunnel,
                ..state.overlay_network(&network.network, &topology.underlay)
            });
            topology.overlays.set(id.clone(), overlay);
        }

        let changed = state.versions.namespaces_since(&self.versions);
        state.update_namespaces(&mut topology, &changed);
        if self.may_limit_ports(state, &changed) {
            topology.publish_on = state.limited_ports();
            topology.port_access = state.port_access(Mode::Enforce);
            topology.audited_port_access = state.port_access(Mode::Audit);
        }

        self.versions = state.versions.clone();
        let unchanged = self.last.take().filter(|last| **last == topology);
        Arc::clone(
            self.last
                .insert(unchanged.unwrap_or_else(|| Arc::new(topology))),
        )
    }

    /// Finding the limits of published ports takes a look at every workload, which we avoid if there were none
    /// and the change cannot add any.
    fn may_limit_ports(&self, state: &State, changed: &BTreeSet<&u64>) -> bool {
        let had_none = self.last.as_ref().is_some_and(|last| {
            last.publish_on.is_empty()
                && Mode::BOTH
                    .iter()
                    .all(|mode| last.restricted_ports(*mode).is_empty())
        });
        let mut members = changed.iter().flat_map(|inode| state.members(**inode));

        !had_none
            || !state.versions.has_same_host(&self.versions)
            || members.any(|(_, AttachedWorkload { workload, .. })| {
                !workload.host_ports.is_empty() || !workload.publish_on.is_empty()
            })
    }
}

impl State {
    /// Builds the whole desired state apart from the tables.
    pub(crate) fn topology(&self, underlay: Underlay, session: Option<Session>) -> Topology {
        let topology = TopologyBuilder::default().build(self, underlay, session);
        Arc::unwrap_or_clone(topology)
    }

    /// The topology without overlay networks, workloads and the limits of ports.
    fn host_topology(&self, mut underlay: Underlay, session: Option<Session>) -> Topology {
        underlay.path = self.path.clone();
        let ingress = self.ingress_network(&underlay);

        // The kernel removes IPv6 from a device whose MTU is too small for it.
        let ingress_mtu = match &ingress {
            Some(ingress) => ingress.network.tunnel_mtu(&underlay),
            None => underlay.inner_mtu(None),
        };
        if underlay.ipv6.is_enabled() && ingress_mtu < mtu::MIN_IPV6 {
            underlay.ipv6 = HostIpv6::MtuTooSmall;
        }

        let mut peers = self.hosts.clone();
        let this_host = peers.remove(&self.this_host);

        Topology {
            host: self.this_host.clone(),
            host_netns: Arc::clone(&self.host_netns),
            vtep: this_host.map_or(underlay.addr, |host| host.vtep),
            gateway: GatewayBridge {
                address: self.gateway.address(),
                ipv6: self.serves_ipv6(&underlay),
            },
            underlay,
            vxlan_port: self.vxlan_port,
            control_ports: self.control_ports.clone(),
            peers,
            ingress,
            overlays: SharedMap::default(),
            workloads: SharedMap::default(),
            namespaces: SharedMap::default(),
            memberships: SharedMap::default(),
            census: Census::default(),
            publish_on: BTreeMap::new(),
            port_access: BTreeMap::new(),
            audited_port_access: BTreeMap::new(),
            kept_ports: BTreeSet::new(),
            service_ports: self
                .services()
                .flat_map(|(_, service)| &service.ports)
                .map(|port| port.key())
                .collect(),
            contested_ports: BTreeSet::new(),
            probes: self.probes_at_host(),
            seal_session: session,
        }
    }

    /// Rebuilds these namespaces with their workloads. Those that come out the same stay shared.
    fn update_namespaces(&self, topology: &mut Topology, inodes: &BTreeSet<&u64>) {
        let mut rebuilt = Vec::new();
        for &&inode in inodes {
            let new = self.local_namespace(inode, topology);
            if topology.namespaces.get(&inode).map(Arc::as_ref) != new.as_ref() {
                rebuilt.push((inode, new.map(Arc::new)));
            }
        }

        // Remove before adding, because a workload may have moved between two of them.
        for (inode, _) in &rebuilt {
            if let Some(old) = topology.namespaces.get(inode).cloned() {
                index_namespace(topology, &old, false);
            }
        }
        for (inode, namespace) in rebuilt {
            if let Some(new) = &namespace {
                index_namespace(topology, new, true);
            }
            topology.namespaces.set(inode, namespace);
        }
    }

    /// `None` if there is no ingress network, or this host has no address in it.
    fn ingress_network(&self, underlay: &Underlay) -> Option<IngressNetwork> {
        let (id, network) = self.networks().find(|(_, network)| network.is_ingress())?;

        Some(IngressNetwork {
            id: id.clone(),
            network: self.overlay_network(network, underlay),
            address: self.hosts.get(&self.this_host)?.ingress_addr?,
        })
    }

    /// Published ports are served over IPv6 if this host has IPv6, and clients can reach any host
    /// over it or the host has to reach a workload's IPv6 address. Otherwise IPv6 forwarding is not turned on.
    fn serves_ipv6(&self, underlay: &Underlay) -> bool {
        let has_other_address = self
            .hosts
            .values()
            .map(|host| &host.profile)
            .any(|profile| profile.ipv6 && profile.has_ipv6_address);

        underlay.ipv6.is_enabled()
            && (underlay.profile().has_ipv6_address
                || has_other_address
                || self.has_ipv6_host_access())
    }

    fn has_ipv6_host_access(&self) -> bool {
        self.workloads
            .values()
            .map(|attached| &attached.workload)
            .filter(|workload| match workload.host_access {
                HostAccess::GatewayOnly => false,
                HostAccess::Addresses => !self.is_internal(workload),
                HostAccess::Networks => true,
            })
            .flat_map(|workload| &workload.interfaces)
            .any(|interface| interface.addresses.iter().any(|addr| addr.is_ipv6()))
    }

    fn overlay_network(&self, network: &Network, underlay: &Underlay) -> OverlayNetwork {
        let uses_kernel = match network.forwarding {
            Forwarding::Kernel => true,
            Forwarding::UserSpace => false,
            Forwarding::Auto => underlay.kernel_vxlan,
        };

        // Only the user-space data plane can encrypt.
        let data_plane = if uses_kernel && network.keys.is_none() {
            DataPlaneKind::Kernel
        } else {
            DataPlaneKind::User(network.keys.clone())
        };

        let has_ipv6_subnet = network.subnets.iter().any(|net| net.addr().is_ipv6());
        OverlayNetwork {
            vni: network.vni,
            data_plane,
            max_mtu: network.path_mtu,
            has_ipv6: has_ipv6_subnet && self.has_ipv6 && !network.is_ingress(),
            has_tunnel: true,
        }
    }

    fn local_namespace(&self, inode: u64, topology: &Topology) -> Option<LocalNamespace> {
        let shared = self.namespaces.get(&inode)?;
        let workloads: Vec<_> = self
            .members(inode)
            .map(|(id, attached)| Arc::new(self.local_workload(id, attached)))
            .collect();

        let ipv6 = workloads
            .iter()
            .map(|workload| self.needed_ipv6(workload, topology));
        Some(LocalNamespace {
            netns: Arc::clone(&workloads.first()?.netns),
            gateway_interface: shared.gateway_interface.clone(),
            bridge_addr: shared.bridge_addr,
            ipv6: ipv6.max()?,
            keeps_address_order: shared.keeps_address_order,
            workloads,
            probes: self.probes_in(inode),
        })
    }

    fn needed_ipv6(&self, workload: &LocalWorkload, topology: &Topology) -> GatewayIpv6 {
        if !topology.gateway.ipv6 {
            return GatewayIpv6::Off;
        }

        let is_router = workload.host_access == HostAccess::Networks;
        let is_in_ipv6_network = workload
            .interfaces
            .iter()
            .filter(|interface| !interface.is_internal || is_router)
            .any(|interface| interface.ips().any(|addr| addr.is_ipv6()));

        if is_in_ipv6_network || topology.underlay.is_ipv6_only {
            GatewayIpv6::Outbound
        } else if self.publishes_more_than_tcp(workload) {
            GatewayIpv6::Replies
        } else if workload.has_published_ports() {
            GatewayIpv6::Inbound
        } else {
            GatewayIpv6::Off
        }
    }

    /// Only TCP remembers the route of a request. Other sockets look for a route to the client in the main
    /// table, before our rules can direct the reply.
    fn publishes_more_than_tcp(&self, workload: &LocalWorkload) -> bool {
        let is_not_tcp = |port: &PublishedPort| port.protocol != Protocol::Tcp;

        // A workload that does not name its service may serve any port of the mesh.
        let service = self
            .workload(&workload.id)
            .and_then(|described| self.service_of(described));
        let in_mesh = workload.ingress.is_some()
            && service.is_none_or(|service| service.ports.iter().any(is_not_tcp));

        in_mesh || workload.host_ports.iter().any(is_not_tcp)
    }

    fn local_workload(&self, id: &WorkloadId, attached: &AttachedWorkload) -> LocalWorkload {
        let workload = &attached.workload;

        let mut interfaces = Vec::new();
        let mut ingress = None;
        for interface in &workload.interfaces {
            let Some(state) = self.networks.get(&interface.network) else {
                continue;
            };
            let addresses = interface.addresses.iter().copied();

            // A workload needs no device in the ingress network: its host receives those packets.
            if state.network.is_ingress() {
                ingress =
                    routing_mesh::ipv4_of(&interface.addresses).map(|address| IngressEndpoint {
                        address,
                        mac: interface.mac,
                        request_mac: routing_mesh::request_mac(id, interface.mac),
                    });
                continue;
            }

            let Some(device) = attached
                .devices
                .iter()
                .find(|device| device.network == interface.network)
            else {
                continue;
            };
            let addresses: Vec<IpNet> = addresses
                .filter(|addr| addr.is_ipv4() || self.has_ipv6)
                .filter_map(|addr| state.network.with_prefix_len(addr))
                .collect();
            interfaces.push(LocalInterface {
                name: device.name.clone(),
                network: interface.network.clone(),
                other_subnets: other_subnets(&state.network, &addresses),
                addresses,
                mac: interface.mac,
                is_internal: state.network.kind == NetworkKind::Internal,
            });
        }

        LocalWorkload {
            id: id.clone(),
            netns: Arc::clone(&attached.netns),
            tap: attached.tap.clone(),
            bridge_addr: attached.bridge_addr,
            dns_addr: workload.dns_addr,
            namespace_dns_servers: self.namespace_dns_servers(attached),
            ingress,
            mesh_access: ingress.and_then(|_| self.mesh_access(workload)),
            interfaces,
            host_ports: self.served_host_ports(id, attached),
            runtime_holds_ports: workload.runtime_holds_ports,
            uses_gateway_addr: workload.uses_gateway_addr,
            is_internal: self.is_internal(workload),
            is_guarded: workload.is_guarded,
            peer: Peer::of(id, workload.service.as_ref()),
            host_access: workload.host_access,
            access: self.access_of(workload, Mode::Enforce),
            audited_access: self.access_of(workload, Mode::Audit),
        }
    }

    /// A port that several workloads of a namespace share is served by the first one.
    fn served_host_ports(
        &self,
        id: &WorkloadId,
        attached: &AttachedWorkload,
    ) -> Vec<PublishedPort> {
        let members = self.members(attached.netns.inode());
        let earlier = members.take_while(|(other, _)| *other != id);
        let ports = earlier.flat_map(|(_, attached)| &attached.workload.host_ports);
        let taken: BTreeSet<PortKey> = ports.map(PublishedPort::key).collect();

        let mut served = attached.workload.host_ports.clone();
        served.retain(|port| !taken.contains(&port.key()));
        served
    }

    /// The published ports that are open at some addresses only.
    fn limited_ports(&self) -> BTreeMap<PortKey, PublishOn> {
        let mut limits = BTreeMap::new();
        for (_, service) in self.services() {
            add_limit(&mut limits, &service.ports, service.publish_on.as_ref());
        }
        for (_, workload) in self.workloads() {
            limits.extend(workload.publish_on.clone());
        }
        limits
    }
}

/// Adds or removes the entries through which a namespace's workloads and networks are found.
fn index_namespace(topology: &mut Topology, namespace: &LocalNamespace, is_present: bool) {
    for workload in &namespace.workloads {
        let entry = is_present.then(|| Arc::clone(workload));
        topology.workloads.set(workload.id.clone(), entry);
        topology.census.update(workload, is_present);
    }
    for interface in namespace.interfaces() {
        let key = (interface.network.clone(), namespace.netns.inode());
        topology.memberships.set(key, is_present.then_some(()));
    }
}

/// The network's subnets that contain none of `addresses` but share an IP version with one of them.
fn other_subnets(network: &Network, addresses: &[IpNet]) -> Vec<IpNet> {
    let mut others = Vec::new();
    for subnet in network.subnets.iter().map(IpNet::trunc) {
        let is_ipv4 = subnet.addr().is_ipv4();
        let has_version = addresses
            .iter()
            .any(|address| address.addr().is_ipv4() == is_ipv4);
        if has_version && addresses.iter().all(|address| address.trunc() != subnet) {
            others.push(subnet);
        }
    }
    others
}

fn add_limit(
    limits: &mut BTreeMap<PortKey, PublishOn>,
    ports: &[PublishedPort],
    limit: Option<&PublishOn>,
) {
    let Some(limit) = limit else {
        return;
    };
    for port in ports {
        limits.insert(PortKey::new(port.protocol, port.published), limit.clone());
    }
}
