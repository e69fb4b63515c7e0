//! Interfaces, routes and rules of the tasks.

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::{
    link::{
        Desired, IpVersion, Link, LinkError, NeighbourKey, Netlink, NetnsLink, Ownership, Route,
        Rule,
    },
    userspace::GSO_MAX_SIZE,
};
use swarm_state::TaskId;

use super::{
    GATEWAY_BRIDGE, MESH_ROUTING_TABLE, RULE_PREFERENCE, bridge_name, gateway_link_name, name,
    overlay_link_name, vxlan_name,
};
use crate::dataplane::{
    desired_state::{
        DataPlaneKind, DesiredState, DesiredTask, Layout, MeshSubnets, OverlayInterface, Underlay,
    },
    direct_tasks, mesh_addresses,
};

/// The task's interfaces: one on each overlay network, and the last one on the gateway bridge.
pub(super) fn add_links(
    desired: &mut Desired,
    state: &DesiredState,
    underlay: &Underlay,
    id: TaskId,
    task: &DesiredTask,
    answers_by_default_route: bool,
) {
    for OverlayInterface {
        index,
        network,
        interface,
    } in state.interfaces(task)
    {
        let mtu = underlay.mtu_of(network);
        let mut peer = NetnsLink::new(task.netns.clone(), name(&format!("eth{index}")))
            .with_mac(interface.mac)
            .with_mtu(mtu);
        for address in &interface.addresses {
            peer = peer.with_address(*address);
        }
        let link = match network.data_plane {
            DataPlaneKind::Kernel(Layout::Macvlan) => Link::macvlan(vxlan_name(network.vni), peer),
            DataPlaneKind::Kernel(Layout::Bridge) => Link::veth(peer)
                .with_mtu(mtu)
                .with_master(bridge_name(network.vni)),
            // The user-space data plane reads the task's packets here, and each must fit into one
            // datagram.
            DataPlaneKind::User(_) => {
                Link::veth(peer.with_gso_max_size(GSO_MAX_SIZE)).with_mtu(mtu)
            }
        };
        desired.links.insert(overlay_link_name(index, id), link);
    }
    if !task.is_on_gateway_bridge {
        return;
    }
    let index = state.interfaces(task).count();
    let mut peer = NetnsLink::new(task.netns.clone(), name(&format!("eth{index}")))
        .with_mac(MacAddr::from_ipv4(task.bridge_addr))
        .with_mtu(underlay.mtu);
    for version in [IpVersion::V4, IpVersion::V6] {
        let gateway = state
            .gateway
            .own(version)
            .filter(|_| task.has_default_route);
        peer.addresses
            .extend(state.gateway.interface(task.bridge_addr, version));
        let mtu = state
            .ingress_mtu(version)
            .filter(|_| answers_by_default_route);
        peer.routes.extend(gateway.map(|gateway| Route {
            mtu,
            ..Route::default_via(gateway.addr())
        }));
    }
    let link = Link::veth(peer)
        .with_mtu(underlay.mtu)
        .with_master(name(GATEWAY_BRIDGE))
        .isolated();
    let device = gateway_link_name(index, id);
    if direct_tasks::subnet(state, task).is_some() {
        let neighbour = NeighbourKey {
            dev: device.clone(),
            ip: task.bridge_addr.into(),
        };
        desired
            .neighbours
            .insert(neighbour, MacAddr::from_ipv4(task.bridge_addr));
    }
    desired.links.insert(device, link);
}

/// Makes the task's mesh subnets local in its namespace. Answers from there leave through the
/// gateway, also to clients whose address is in one of the task's overlay networks. The route has
/// the MTU of the ingress network, so that the TCP segments of both sides fit into its tunnels.
/// Returns the number of changes.
pub(in crate::dataplane) fn prepare_task(
    state: &DesiredState,
    task: &DesiredTask,
    subnets: &MeshSubnets,
) -> Result<usize, LinkError> {
    let uplink = name(&format!("eth{}", state.interfaces(task).count()));
    let (mut desired, mut loopback) = (Desired::default(), Link::existing());
    for version in [IpVersion::V4, IpVersion::V6] {
        let Some(gateway) = state.gateway.own(version) else {
            continue;
        };
        let by_node = subnets.get(task, version);
        let direct = direct_tasks::subnet(state, task).filter(|_| version == IpVersion::V4);
        for subnet in by_node.into_iter().chain(direct.map(IpNet::V4)) {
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
    let netlink = Netlink::open_in(&task.netns).map_err(|source| LinkError::Io {
        operation: "open netlink".into(),
        source,
    })?;
    let report = netlink.reconcile(&owned, &desired)?;
    report
        .failed
        .into_iter()
        .next()
        .map_or(Ok(report.done.len()), |(_, error)| Err(error))
}
