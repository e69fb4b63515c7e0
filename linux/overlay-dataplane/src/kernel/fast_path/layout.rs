//! Derives from the topology which programs go on which links, and what they may forward there.
//!
//! An entry must only match packets that the rules would pass in the same way. Leaving one out is always
//! safe.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use overlay_linux::{
    fast_path::{Destination, Key, Program, Receiver, Settings, Source, Tunnel},
    link::IpVersion,
};

use super::shared_entries::SharedEntries;
use crate::{
    HostAccess, LinkName, MacAddr, NetworkId,
    kernel::{
        link_indexes::LinkIndexes, probe_rules::echo::kernel_ingress, routing_mesh::MESH_PREFIX,
    },
    model::{
        link_names::{
            CHECKSUM_LANE, GSO_LANE, INGRESS_DEVICE, gateway_link_name, name, overlay_link_name,
            port_name, tunnel_of,
        },
        topology::{LocalNamespace, LocalWorkload, OverlayInterface, OverlayNetwork, Topology},
        touched::Touched,
    },
};

/// A link that the fast path would bypass, and the program that goes on it.
pub(super) type Attachment = (u32, Option<Program>);

/// Everything except for the endpoints of other hosts. It is the union of one fragment for the host and one
/// for each namespace.
#[derive(Debug, Default)]
pub(super) struct Layout {
    pub(super) attachments: SharedEntries<Attachment, ()>,
    pub(super) sources: SharedEntries<Key, Source>,
    pub(super) destinations: SharedEntries<Key, Destination>,
    /// The networks whose remote endpoints are needed.
    pub(super) networks: SharedEntries<NetworkId, Tunnel>,
    checksum_lane: Option<u32>,
    host: Fragment,
    namespaces: BTreeMap<u64, Fragment>,
    /// The namespaces that serve ports of the routing mesh.
    mesh_servers: BTreeSet<u64>,
}

/// The keys whose entries an update of the [`Layout`] has changed.
pub(super) struct LayoutChanges {
    pub(super) attachments: Vec<Attachment>,
    pub(super) sources: Vec<Key>,
    pub(super) destinations: Vec<Key>,
    pub(super) networks: Vec<NetworkId>,
}

#[derive(Clone, Debug, Default)]
struct Fragment {
    attachments: Vec<(Attachment, ())>,
    sources: Vec<(Key, Source)>,
    destinations: Vec<(Key, Destination)>,
    networks: Vec<(NetworkId, Tunnel)>,
}

struct Builder<'a> {
    topology: &'a Topology,
    indexes: &'a LinkIndexes,
    excluded_links: &'a BTreeSet<u32>,
    fragment: Fragment,
}

impl Layout {
    /// Rebuilds the touched fragments.
    pub(super) fn update(
        &mut self,
        topology: &Topology,
        indexes: &LinkIndexes,
        excluded_links: &BTreeSet<u32>,
        touched: &Touched,
    ) -> LayoutChanges {
        let builder = || Builder {
            topology,
            indexes,
            excluded_links,
            fragment: Fragment::default(),
        };
        let mut host = builder();
        self.checksum_lane = host.add_lanes();
        let served_mesh = !self.mesh_servers.is_empty();

        let mut removed = Fragment::default();
        let mut added = Fragment::default();
        for &inode in &touched.namespaces {
            removed.append(self.namespaces.remove(&inode).unwrap_or_default());
            self.mesh_servers.remove(&inode);

            if let Some(namespace) = topology.namespaces.get(&inode)
                && self.checksum_lane.is_some()
            {
                let fragment = builder().build(namespace);
                if namespace.mesh_endpoints().next().is_some() {
                    self.mesh_servers.insert(inode);
                }
                added.append(fragment.clone());
                self.namespaces.insert(inode, fragment);
            }
        }

        let serves_mesh = !self.mesh_servers.is_empty();
        if touched.is_everything || serves_mesh != served_mesh {
            if self.checksum_lane.is_some() {
                host.add_mesh(serves_mesh);
            }
            added.append(host.fragment.clone());
            removed.append(mem::replace(&mut self.host, host.fragment));
        }

        LayoutChanges {
            attachments: self
                .attachments
                .replace(&removed.attachments, &added.attachments),
            sources: self.sources.replace(&removed.sources, &added.sources),
            destinations: self
                .destinations
                .replace(&removed.destinations, &added.destinations),
            networks: self.networks.replace(&removed.networks, &added.networks),
        }
    }
}

impl Fragment {
    fn append(&mut self, other: Self) {
        self.attachments.extend(other.attachments);
        self.sources.extend(other.sources);
        self.destinations.extend(other.destinations);
        self.networks.extend(other.networks);
    }
}

impl Builder<'_> {
    /// Returns the index of the checksum lane, if both lanes may have entries.
    fn add_lanes(&mut self) -> Option<u32> {
        let [checksum_lane, gso_lane] = [CHECKSUM_LANE, GSO_LANE]
            .map(|lane| self.attach(&name(lane.exit), Some(Program::FromWorkload)));
        gso_lane.and(checksum_lane)
    }

    fn build(mut self, namespace: &LocalNamespace) -> Fragment {
        for workload in &namespace.workloads {
            self.add_interfaces(workload);
            self.add_mesh_workload(namespace, workload);
        }
        self.fragment
    }

    /// Access policies need nothing here. Their rules are in the workloads' namespaces, and these entries
    /// treat every workload as guarded and confined.
    fn add_interfaces(&mut self, workload: &LocalWorkload) {
        let topology = self.topology;
        for OverlayInterface { network, interface } in topology.interfaces(workload) {
            let Some(source) = self.add_tunnel(&interface.network, network) else {
                continue;
            };

            let device = overlay_link_name(&workload.netns, interface);
            let Some(link) = self.attach(&device, None) else {
                continue;
            };

            let mac = interface.mac;
            let destination = Destination::Workload(receiver(workload, link, source.mtu));
            for ip in interface.ips() {
                self.fragment
                    .sources
                    .push((Key::on_link(link, mac, ip), source));
                let key = Key::in_network(source.tunnel, mac, ip);
                self.fragment.destinations.push((key, destination));
            }
        }
    }

    fn add_mesh(&mut self, serves_ports: bool) -> Option<()> {
        let topology = self.topology;
        let ingress = kernel_ingress(topology)?;
        let Source { tunnel, mtu, .. } = self.add_tunnel(&ingress.id, &ingress.network)?;
        let link = self.attach(&name(INGRESS_DEVICE), Some(Program::MeshRequest))?;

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
            self.fragment.destinations.push((key, host));
        }

        // Only a host that serves a port sends replies to the others.
        if serves_ports {
            for peer in topology.peers.values() {
                if let Some(address) = peer.ingress_addr {
                    let key = Key::in_network(tunnel, MacAddr::from_ipv4(address), address.into());
                    self.fragment
                        .destinations
                        .push((key, Destination::Remote(peer.vtep)));
                }
            }
        }
        Some(())
    }

    fn add_mesh_workload(
        &mut self,
        namespace: &LocalNamespace,
        workload: &LocalWorkload,
    ) -> Option<()> {
        let endpoint = workload.ingress?;
        let ingress = kernel_ingress(self.topology)?;
        let Source { tunnel, mtu, .. } = self.add_tunnel(&ingress.id, &ingress.network)?;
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
            self.fragment
                .sources
                .push((replies, Source { tunnel, mtu, mesh }));

            let requests = Key::in_network(tunnel, endpoint.request_mac, any);
            self.fragment.destinations.push((requests, destination));
        }
        Some(())
    }

    /// Returns the entry that names a network. All other entries take their [`Tunnel`] from that one, so none can
    /// give a network in user space a way to the uplink.
    fn add_tunnel(&mut self, id: &NetworkId, network: &OverlayNetwork) -> Option<Source> {
        let mut source = Source {
            tunnel: Tunnel::Missing(network.vni),
            mtu: self.topology.mtu_of(network),
            mesh: None,
        };
        let Some(device) = tunnel_of(self.topology, id) else {
            return Some(source);
        };

        let (tunnel, program) = if network.is_in_user_space() {
            let port = self.attach(&port_name(&device), None)?;
            (Tunnel::UserSpace(port), Program::FromProcess)
        } else {
            (Tunnel::Vxlan(network.vni), Program::FromTunnel)
        };
        let link = self.attach(&device, Some(program))?;

        source.tunnel = tunnel;
        self.fragment.sources.push((Key::of_tunnel(link), source));
        self.fragment.networks.push((id.clone(), tunnel));
        Some(source)
    }

    /// Returns the link's index if it may have entries. An excluded link is still listed, so that it is
    /// inspected again.
    fn attach(&mut self, device: &LinkName, program: Option<Program>) -> Option<u32> {
        let link = self.indexes.of(device)?;
        self.fragment.attachments.push(((link, program), ()));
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
