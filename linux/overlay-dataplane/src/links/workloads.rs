//! Interfaces, routes and rules of the workloads.

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::{
    link::{
        Desired, IpVersion, Link, LinkError, NeighbourKey, Netlink, NetnsLink, Ownership, Route,
        Rule,
    },
    userspace::GSO_MAX_SIZE,
};

use super::{MESH_ROUTING_TABLE, RULE_PREFERENCE};
use crate::{
    Layout, direct_workloads,
    link_names::{
        GATEWAY_BRIDGE, bridge_name, gateway_link_name, interface_name, name, overlay_link_name,
        vxlan_name,
    },
    mesh_addresses, multicast,
    topology::{DataPlaneKind, LocalWorkload, MeshSubnets, Topology},
};

/// Adds the workload's interface in each of its overlay networks.
pub(super) fn add_overlay_links(
    desired: &mut Desired,
    topology: &Topology,
    workload: &LocalWorkload,
) {
    for link in topology.interfaces(workload) {
        let mtu = topology.mtu_of(link.network);
        let mut inner = NetnsLink::new(workload.netns.clone(), interface_name(link.index))
            .with_mac(link.interface.mac)
            .with_mtu(mtu);
        inner.addresses.extend(&link.interface.addresses);
        inner
            .routes
            .extend(multicast::routes(topology, workload, link.index));

        let vni = link.network.vni;
        let outer = match link.network.data_plane {
            DataPlaneKind::Kernel(Layout::Macvlan) => Link::macvlan(vxlan_name(vni), inner),
            DataPlaneKind::Kernel(Layout::Bridge) => Link::veth(inner)
                .with_mtu(mtu)
                .with_master(bridge_name(vni)),
            // The user-space data plane reads the workload's packets here, and each must fit into
            // one datagram.
            DataPlaneKind::User(_) => {
                Link::veth(inner.with_gso_max_size(GSO_MAX_SIZE)).with_mtu(mtu)
            }
        };
        desired
            .links
            .insert(overlay_link_name(link.index, workload), outer);
    }
}

/// Adds the workload's last interface, which is on the gateway bridge.
pub(super) fn add_gateway_link(
    desired: &mut Desired,
    topology: &Topology,
    workload: &LocalWorkload,
    replies_by_default_route: bool,
) {
    let mac = MacAddr::from_ipv4(workload.bridge_addr);
    let mtu = topology.underlay.mtu;
    let inner_name = interface_name(workload.interfaces.len());
    let mut inner = NetnsLink::new(workload.netns.clone(), inner_name)
        .with_mac(mac)
        .with_mtu(mtu);

    for version in [IpVersion::V4, IpVersion::V6] {
        let Some(gateway) = topology.gateway.own(version) else {
            continue;
        };
        inner
            .addresses
            .extend(topology.gateway.interface(workload.bridge_addr, version));

        if workload.has_default_route {
            let mut route = Route::default_via(gateway.addr());
            if replies_by_default_route {
                route.mtu = topology.ingress_mtu(version);
            }
            inner.routes.insert(route);
        }
    }

    let device = gateway_link_name(workload);
    if direct_workloads::subnet(topology, workload).is_some() {
        let neighbour = NeighbourKey {
            dev: device.clone(),
            ip: workload.bridge_addr.into(),
        };
        desired.neighbours.insert(neighbour, mac);
    }

    // Workloads reach each other only through their overlay networks.
    let outer = Link::veth(inner)
        .with_mtu(mtu)
        .with_master(name(GATEWAY_BRIDGE))
        .isolated();
    desired.links.insert(device, outer);
}

/// Makes the workload's mesh subnets local in its namespace. Answers from there leave through the
/// gateway, also to clients whose address is in one of the workload's overlay networks. The route has
/// the MTU of the ingress network, so that the TCP segments of both sides fit into its tunnels.
/// Returns the number of changes.
pub(crate) fn prepare_workload(
    state: &Topology,
    workload: &LocalWorkload,
    subnets: &MeshSubnets,
) -> Result<usize, LinkError> {
    let uplink = name(&format!("eth{}", state.interfaces(workload).count()));
    let (mut desired, mut loopback) = (Desired::default(), Link::existing());
    for version in [IpVersion::V4, IpVersion::V6] {
        let Some(gateway) = state.gateway.own(version) else {
            continue;
        };
        let by_host = subnets.get(workload, version);
        let direct = direct_workloads::subnet(state, workload).filter(|_| version == IpVersion::V4);
        for subnet in by_host.into_iter().chain(direct.map(IpNet::V4)) {
            let via_gateway = Route::default_via(gateway.addr()).in_table(MESH_ROUTING_TABLE);
            desired.routes.insert(Route {
                dev: Some(uplink.clone()),
                mtu: state.ingress_mtu(version),
                ..via_gateway
            });
            let rule = Rule::new(version, RULE_PREFERENCE, MESH_ROUTING_TABLE);
            desired.rules.insert(Rule {
                from: Some(subnet),
                ..rule.clone()
            });
            if version == IpVersion::V4 {
                loopback = loopback.with_address(mesh_addresses::with_range(subnet)); // makes the whole range local
            } else {
                desired.rules.insert(Rule {
                    to: Some(subnet),
                    ..rule
                });
                desired
                    .routes
                    .insert(Route::on_link(subnet, name("lo")).in_table(MESH_ROUTING_TABLE));
            }
        }
    }
    if desired.routes.is_empty() {
        return Ok(0);
    }
    desired
        .links
        .extend([(name("lo"), loopback), (uplink, Link::existing())]);
    let owned = Ownership::new(super::OWNER)
        .with_tables(MESH_ROUTING_TABLE..=MESH_ROUTING_TABLE)
        .with_rules(RULE_PREFERENCE..=RULE_PREFERENCE);
    let netlink = Netlink::open_in(&workload.netns).map_err(super::open_error)?;
    let report = netlink.reconcile(&owned, &desired)?;
    report
        .failed
        .into_iter()
        .next()
        .map_or(Ok(report.done.len()), |(_, error)| Err(error))
}
