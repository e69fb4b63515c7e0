//! Derives from the topology which programs go on which links, and what they may forward there.
//!
//! An entry must only match packets that the rules would pass in the same way. Leaving one out is always
//! safe.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use overlay_linux::{
    fast_path::{Destination, Key, Program, Receiver, Settings, Source, Tunnel},
    link::IpVersion,
};

use crate::{
    HostAccess, LinkName, MacAddr, Vni,
    kernel::{
        link_indexes::LinkIndexes, probe_rules::echo::kernel_ingress, routing_mesh::MESH_PREFIX,
    },
    model::{
        link_names::{
            CHECKSUM_LANE, GSO_LANE, INGRESS_DEVICE, gateway_link_name, name, overlay_link_name,
            port_name, tunnel_name,
        },
        topology::{LocalNamespace, LocalWorkload, OverlayNetwork, Topology},
    },
};

/// Everything except for the endpoints of other hosts.
#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The links that the fast path would bypass, and the programs that go on them.
    pub(super) attachments: BTreeSet<(u32, Option<Program>)>,
    checksum_lane: Option<u32>,
    pub(super) sources: BTreeMap<Key, Source>,
    pub(super) destinations: BTreeMap<Key, Destination>,
    /// The networks whose remote endpoints are needed.
    pub(super) networks: BTreeMap<Vni, Tunnel>,
}

struct Builder<'a> {
    topology: &'a Topology,
    indexes: LinkIndexes,
    excluded_links: &'a BTreeSet<u32>,
    layout: Layout,
}

impl Layout {
    pub(super) fn new(topology: &Topology, excluded_links: &BTreeSet<u32>) -> Self {
        let mut builder = Builder {
            topology,
            indexes: LinkIndexes::read(topology),
            excluded_links,
            layout: Self::default(),
        };

        let lanes = [CHECKSUM_LANE, GSO_LANE]
            .map(|lane| builder.attach(&name(lane.exit), Some(Program::FromWorkload)));
        if lanes.contains(&None) {
            return builder.layout;
        }
        [builder.layout.checksum_lane, _] = lanes;

        for workload in topology.workloads.values() {
            builder.add_interfaces(workload);
        }
        builder.add_mesh();
        builder.layout
    }
}

impl Builder<'_> {
    /// Access policies need nothing here. Their rules are in the workloads' namespaces, and these entries
    /// treat every workload as guarded and confined.
    fn add_interfaces(&mut self, workload: &LocalWorkload) {
        let topology = self.topology;
        for overlay in topology.interfaces(workload) {
            let network = overlay.network;
            let Some((_, source)) = self.add_tunnel(&tunnel_name(network.vni), network) else {
                continue;
            };

            let device = overlay_link_name(&workload.netns, overlay.interface);
            let Some(link) = self.attach(&device, None) else {
                continue;
            };

            let mac = overlay.interface.mac;
            let destination = Destination::Workload(receiver(workload, link, source.mtu));
            for ip in overlay.interface.ips() {
                self.layout
                    .sources
                    .insert(Key::on_link(link, mac, ip), source);
                self.layout
                    .destinations
                    .insert(Key::in_network(source.tunnel, mac, ip), destination);
            }
        }
    }

    fn add_mesh(&mut self) -> Option<()> {
        let topology = self.topology;
        let ingress = kernel_ingress(topology)?;
        let (link, source) = self.add_tunnel(&name(INGRESS_DEVICE), &ingress.network)?;
        let Source { tunnel, mtu, .. } = source;
        self.layout
            .attachments
            .insert((link, Some(Program::MeshRequest)));

        let host = Destination::MeshHost(Receiver {
            link,
            mtu,
            is_router: true,
        });
        for ip in topology.gateway.ip_versions() {
            let key = Key::in_network(
                tunnel,
                MacAddr::from_ipv4(ingress.address),
                any_address(ip.version),
            );
            self.layout.destinations.insert(key, host);
        }

        for namespace in topology.namespaces.values() {
            for workload in &namespace.workloads {
                self.add_mesh_workload(namespace, workload, tunnel, mtu);
            }
        }

        // Only a host that serves a port sends replies to the others.
        if topology
            .workloads
            .values()
            .any(|workload| workload.ingress.is_some())
        {
            for peer in topology.peers.values() {
                if let Some(address) = peer.ingress_addr {
                    let key = Key::in_network(tunnel, MacAddr::from_ipv4(address), address.into());
                    self.layout
                        .destinations
                        .insert(key, Destination::Remote(peer.vtep));
                }
            }
        }
        Some(())
    }

    fn add_mesh_workload(
        &mut self,
        namespace: &LocalNamespace,
        workload: &LocalWorkload,
        tunnel: Tunnel,
        mtu: u16,
    ) -> Option<()> {
        let endpoint = workload.ingress?;
        let link = self.attach(&gateway_link_name(&namespace.netns), None)?;

        // The rules then drop some requests by their addresses.
        if workload.access.restricts_published_ports()
            && self.topology.peers.values().any(|peer| peer.is_down)
        {
            return None;
        }

        let mesh = Some((endpoint.address, MacAddr::from_ipv4(namespace.bridge_addr)));
        let destination = Destination::MeshWorkload(receiver(workload, link, mtu), endpoint.mac);
        for ip in self.topology.gateway.ip_versions() {
            let any = any_address(ip.version);
            let replies = Key::on_link(link, endpoint.mac, any);
            self.layout
                .sources
                .insert(replies, Source { tunnel, mtu, mesh });

            let requests = Key::in_network(tunnel, endpoint.request_mac, any);
            self.layout.destinations.insert(requests, destination);
        }
        Some(())
    }

    /// Returns the index of a network's tunnel device, and the entry that names the network. All other entries
    /// take their [`Tunnel`] from that one, so none can give a network in user space a way to the uplink.
    fn add_tunnel(&mut self, device: &LinkName, network: &OverlayNetwork) -> Option<(u32, Source)> {
        let (tunnel, program) = if network.is_in_user_space() {
            let port = self.attach(&port_name(device), None)?;
            (Tunnel::UserSpace(port), Program::FromProcess)
        } else {
            (Tunnel::Vxlan(network.vni), Program::FromTunnel)
        };
        let link = self.attach(device, Some(program))?;

        let source = Source {
            tunnel,
            mtu: self.topology.mtu_of(network),
            mesh: None,
        };
        self.layout.sources.insert(Key::of_tunnel(link), source);
        self.layout.networks.insert(network.vni, tunnel);
        Some((link, source))
    }

    /// Returns the link's index if it may have entries. An excluded link is still listed, so that it is
    /// inspected again.
    fn attach(&mut self, device: &LinkName, program: Option<Program>) -> Option<u32> {
        let link = self.indexes.of(device)?;
        self.layout.attachments.insert((link, program));
        (!self.excluded_links.contains(&link)).then_some(link)
    }
}

pub(super) fn settings(topology: &Topology, layout: &Layout) -> Settings {
    Settings {
        vtep: topology.underlay.addr,
        port: topology.vxlan_port,
        mesh: kernel_ingress(topology)
            .map(|ingress| (ingress.network.vni, MacAddr::from_ipv4(ingress.address))),
        mesh_prefix: MESH_PREFIX,
        finished_link: layout.checksum_lane,
    }
}

/// The address in the keys of the routing mesh.
pub(super) const fn any_address(version: IpVersion) -> IpAddr {
    match version {
        IpVersion::V4 => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpVersion::V6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    }
}

fn receiver(workload: &LocalWorkload, link: u32, mtu: u16) -> Receiver {
    let is_router = workload.tap.is_some() || workload.host_access == HostAccess::Networks;
    Receiver {
        link,
        mtu,
        is_router,
    }
}
