//! Derives from the topology which programs go on which links, and what they may forward there.
//!
//! An entry must only match packets that the rules would pass in the same way. Leaving one out is always
//! safe.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use overlay_linux::{
    fast_path::{Destination, Key, Program, Receiver, Settings, Source},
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
            vxlan_name,
        },
        topology::{LocalNamespace, LocalWorkload, Topology},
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
    pub(super) networks: BTreeSet<Vni>,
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
            let vni = overlay.network.vni;
            let mtu = topology.mtu_of(overlay.network);
            let source = Source {
                vni,
                mtu,
                mesh: None,
            };
            if overlay.network.is_in_user_space()
                || self.add_tunnel(&vxlan_name(vni), source).is_none()
            {
                continue;
            }

            let device = overlay_link_name(&workload.netns, overlay.interface);
            let Some(link) = self.attach(&device, None) else {
                continue;
            };

            let mac = overlay.interface.mac;
            let destination = Destination::Workload(receiver(workload, link, mtu));
            for ip in overlay.interface.ips() {
                self.layout
                    .sources
                    .insert(Key::on_link(link, mac, ip), source);
                self.layout
                    .destinations
                    .insert(Key::in_network(vni, mac, ip), destination);
            }
        }
    }

    fn add_mesh(&mut self) -> Option<()> {
        let topology = self.topology;
        let ingress = kernel_ingress(topology)?;
        let vni = ingress.network.vni;
        let mtu = topology.mtu_of(&ingress.network);
        let link = self.add_tunnel(
            &name(INGRESS_DEVICE),
            Source {
                vni,
                mtu,
                mesh: None,
            },
        )?;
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
                vni,
                MacAddr::from_ipv4(ingress.address),
                any_address(ip.version),
            );
            self.layout.destinations.insert(key, host);
        }

        for namespace in topology.namespaces.values() {
            for workload in &namespace.workloads {
                self.add_mesh_workload(namespace, workload, vni, mtu);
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
                    let key = Key::in_network(vni, MacAddr::from_ipv4(address), address.into());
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
        vni: Vni,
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
                .insert(replies, Source { vni, mtu, mesh });

            let requests = Key::in_network(vni, endpoint.request_mac, any);
            self.layout.destinations.insert(requests, destination);
        }
        Some(())
    }

    fn add_tunnel(&mut self, device: &LinkName, network: Source) -> Option<u32> {
        let link = self.attach(device, Some(Program::FromTunnel))?;
        self.layout.sources.insert(Key::of_tunnel(link), network);
        self.layout.networks.insert(network.vni);
        Some(link)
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
