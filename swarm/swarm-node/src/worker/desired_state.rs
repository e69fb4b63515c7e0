//! Builds the desired networking state from the assignment, the endpoints and the local tasks.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Weak,
};

use overlay_lb::swarm::PortKey;
use overlay_linux::link::Interface;
use swarm_state::{
    AssignedNetwork, AssignedTask, Assignment, NetworkId, TaskId,
    object::DataPlaneMode,
    spec::{PortConfig, Protocol, PublishMode, PublishOn, max_mtu},
};

use super::{endpoints, sandboxes::Sandbox, shared::Worker};
use crate::dataplane::{
    DataPlaneFailure, EndpointUpdate,
    desired_state::{
        DataPlaneKind, DesiredState, DesiredTask, GatewayBridge, HostIpv6, HostPort,
        IngressNetwork, IngressPeer, Layout, OverlayNetwork, RemoteEndpoints, TaskInterface,
        Underlay,
    },
    external_devices, host_ipv6,
    node_records::{self, NodeRecord},
};

/// The desired state of the node's networking.
///
/// # Errors
/// The worker has stopped. The present state must stay as it is then.
pub(super) fn build(
    worker: &Weak<Worker>,
    interfaces: &[Interface],
    kernel_vxlan: bool,
) -> Result<DesiredState, DataPlaneFailure> {
    let Some(worker) = worker.upgrade() else {
        return Err(DataPlaneFailure::of_node("the worker has stopped"));
    };
    // Before the assignment, which then contains all these tasks: the properties that depend on it
    // are set only once.
    let sandboxes = worker.sandboxes.all();
    let Some(assignment) = worker.cluster.assignment() else {
        return Ok(DesiredState::default());
    };
    let node = assignment.node.to_string();
    let underlay = underlay(&worker, &assignment, interfaces, kernel_vxlan);
    let agent = worker.cluster.gossip();
    let nodes = agent.map(|agent| {
        node_records::publish(&agent, &assignment, &underlay);
        node_records::read(&agent, &assignment)
    });
    let nodes = nodes.unwrap_or_default();
    let overlays = assignment
        .networks
        .iter()
        .filter(|network| !network.ingress)
        .map(|network| {
            let data_plane = data_plane_kind(network, kernel_vxlan);
            let max_mtu = max_mtu(&network.options).ok().flatten();
            (
                network.id,
                OverlayNetwork {
                    vni: network.vni,
                    remote: RemoteEndpoints::default(),
                    data_plane,
                    max_mtu,
                },
            )
        });
    // A task serves the present ports of its service, which may be newer than its own.
    let non_tcp = assignment
        .services
        .iter()
        .filter(|service| has_non_tcp_ports(&service.ports));
    let non_tcp: BTreeSet<TaskId> = non_tcp
        .flat_map(|service| &service.tasks)
        .map(|task| task.id)
        .collect();
    let tasks = sandboxes.into_iter().map(|(id, sandbox)| {
        let mut task = desired_task(&worker, &assignment, id, sandbox);
        task.has_non_tcp_ports |= non_tcp.contains(&id);
        (id, task)
    });
    let published_ports = worker.cluster.published_ports().take_all(); // unlocks them before the endpoints are read
    let state = DesiredState {
        published_ports,
        vips: BTreeMap::new(),
        publish_on: publish_limits(&assignment),
        // Published ports require a VXLAN device of the kernel.
        ingress: kernel_vxlan
            .then(|| ingress_network(&assignment, &nodes))
            .flatten(),
        overlays: overlays.collect(),
        tasks: tasks.collect(),
        gateway: GatewayBridge {
            address: worker.sandboxes.gateway,
            ipv6: serves_ipv6(&underlay, &nodes),
        },
        seal_session: worker.seal_session.current(),
        underlay: Some(underlay),
        node,
    };
    let endpoints = worker.cluster.endpoints.borrow().overlays.clone();
    Ok(state.with_endpoints(endpoints))
}

/// What the data plane needs after a change of endpoints.
pub(super) fn endpoint_update(worker: &Weak<Worker>) -> EndpointUpdate {
    let Some(worker) = worker.upgrade() else {
        return EndpointUpdate::default();
    };
    let ports = worker.cluster.published_ports().take_changes();
    let overlays = Some(worker.cluster.endpoints.borrow().overlays.clone());
    EndpointUpdate { ports, overlays }
}

/// The ports of services that are published at some addresses only. Host-mode ports of a removed
/// service are open at none.
fn publish_limits(assignment: &Assignment) -> BTreeMap<PortKey, PublishOn> {
    let services = assignment
        .services
        .iter()
        .filter(|service| !service.publish_on.is_everywhere());
    let limits = services.flat_map(|service| {
        let ports = service
            .ports
            .iter()
            .filter(|port| port.mode() == PublishMode::Ingress);
        ports.map(|port| {
            (
                PortKey::new(endpoints::protocol(port), port.published_port),
                service.publish_on.clone(),
            )
        })
    });
    let mut limits: BTreeMap<PortKey, PublishOn> = limits.collect();
    for assigned in assignment
        .tasks
        .iter()
        .filter(|assigned| !assigned.task.has_ended())
    {
        let label = assigned.service_labels.get(PublishOn::LABEL);
        let limit = label
            .and_then(|label| label.parse::<PublishOn>().ok())
            .unwrap_or_default();
        if limit.is_everywhere() && !assigned.is_service_removed {
            continue;
        }
        let ports = host_ports(assigned).into_iter();
        limits
            .extend(ports.map(|port| (PortKey::new(port.protocol, port.published), limit.clone())));
    }
    limits
}

/// Whether the node serves published ports over IPv6: if it has IPv6, and clients can reach any
/// node over it.
fn serves_ipv6(underlay: &Underlay, nodes: &BTreeMap<String, NodeRecord>) -> bool {
    underlay.ipv6.is_enabled()
        && (underlay.reachable().any(|ip| ip.is_ipv6())
            || nodes.values().any(NodeRecord::serves_ipv6))
}

/// The user-space data plane forwards encrypted networks, and others if the user or the kernel
/// requires it.
fn data_plane_kind(network: &AssignedNetwork, kernel_vxlan: bool) -> DataPlaneKind {
    let use_kernel = match network.data_plane {
        DataPlaneMode::Kernel => true,
        DataPlaneMode::User => false,
        DataPlaneMode::Auto => kernel_vxlan,
    };
    match &network.keyring {
        Some(keys) => DataPlaneKind::User(Some(keys.clone())),
        None if use_kernel => DataPlaneKind::Kernel(Layout::from_options(&network.options)),
        None => DataPlaneKind::User(None),
    }
}

fn underlay(
    worker: &Worker,
    assignment: &Assignment,
    interfaces: &[Interface],
    kernel_vxlan: bool,
) -> Underlay {
    let addr = worker.config.data_path_addr;
    let own = interfaces
        .iter()
        .find(|interface| interface.addresses.iter().any(|net| net.addr() == addr));
    let mut devices = external_devices(interfaces);
    if devices.is_empty() {
        devices.insert("none".to_owned()); // a rule needs at least one name
    }
    let external = interfaces
        .iter()
        .filter(|interface| devices.contains(interface.name.as_str()));
    let managers = assignment
        .managers
        .iter()
        .filter_map(|(_, addr)| addr.parse::<SocketAddr>().ok());
    let config = &worker.config.node;
    let mut underlay = Underlay {
        addr,
        mtu: own.map_or(1500, |interface| {
            u16::try_from(interface.mtu).unwrap_or(u16::MAX)
        }),
        addresses: external
            .flat_map(|it| it.addresses.iter().map(ipnet::IpNet::addr))
            .collect(),
        port: assignment.data_path_port,
        tcp_control_ports: managers
            .map(|addr| addr.port())
            .chain([config.manager_port, config.gossip_port])
            .collect(),
        gossip_port: config.gossip_port,
        kernel_vxlan,
        ipv6: HostIpv6::Missing,
        devices,
    };
    let ingress = assignment.networks.iter().find(|network| network.ingress);
    let max_mtu = ingress.and_then(|network| max_mtu(&network.options).ok().flatten());
    underlay.ipv6 = host_ipv6(interfaces, underlay.inner_mtu(max_mtu));
    underlay
}

fn ingress_network(
    assignment: &Assignment,
    nodes: &BTreeMap<String, NodeRecord>,
) -> Option<IngressNetwork> {
    let network = assignment.networks.iter().find(|network| network.ingress)?;
    let address = *assignment.attachments.get(&network.id)?.first()?;
    let peers = assignment
        .nodes
        .iter()
        .filter(|peer| peer.id != assignment.node)
        .filter_map(|peer| {
            let NodeRecord {
                ipv6,
                addresses,
                direct_tasks,
                mtu,
            } = nodes.get(peer.id.as_str()).cloned().unwrap_or_default();
            let (address, vtep) = (peer.ingress?.addr(), peer.data_path_addr.or(peer.addr)?);
            let control_addr = peer.addr.unwrap_or(vtep);
            Some((
                peer.id.to_string(),
                IngressPeer {
                    address,
                    vtep,
                    control_addr,
                    ipv6,
                    addresses,
                    direct_tasks,
                    mtu,
                    is_down: peer.down,
                },
            ))
        });
    let max_mtu = max_mtu(&network.options).ok().flatten();
    Some(IngressNetwork {
        vni: network.vni,
        address,
        max_mtu,
        peers: peers.collect(),
    })
}

fn desired_task(
    worker: &Worker,
    assignment: &Assignment,
    id: TaskId,
    sandbox: Sandbox,
) -> DesiredTask {
    let task = assignment.task(id);
    // A task needs no interface on the ingress network: its node receives the traffic of published
    // ports.
    let ingress = assignment.networks.iter().filter(|network| network.ingress);
    let ingress: Vec<NetworkId> = ingress.map(|network| network.id).collect();
    let attachments = task.iter().flat_map(|assigned| &assigned.task.networks);
    let ingress_addr = attachments
        .clone()
        .filter(|attachment| ingress.contains(&attachment.network_id))
        .find_map(|attachment| attachment.addresses.first().map(ipnet::IpNet::addr));
    let interfaces: Vec<TaskInterface> = attachments
        .filter(|attachment| !ingress.contains(&attachment.network_id))
        .map(|attachment| TaskInterface {
            network: attachment.network_id,
            addresses: attachment.addresses.clone(),
            mac: attachment.mac,
        })
        .collect();
    let has_default_route = task.is_none_or(|assigned| worker.cluster.has_default_route(assigned));
    DesiredTask {
        netns: sandbox.netns,
        bridge_addr: sandbox.bridge_addr,
        ingress_addr,
        has_non_tcp_ports: task
            .is_some_and(|assigned| has_non_tcp_ports(&assigned.task.endpoint_spec.ports)),
        has_default_route,
        is_on_gateway_bridge: has_default_route
            || task.is_some_and(|assigned| !assigned.task.endpoint_spec.ports.is_empty()),
        interfaces,
        host_ports: task.map(host_ports).unwrap_or_default(),
    }
}

fn has_non_tcp_ports(ports: &[PortConfig]) -> bool {
    ports
        .iter()
        .any(|port| port.mode() == PublishMode::Ingress && port.protocol() != Protocol::Tcp)
}

/// The ports that a task publishes on its own node only.
pub(super) fn host_ports(assigned: &AssignedTask) -> Vec<HostPort> {
    let ports = assigned
        .task
        .endpoint_spec
        .ports
        .iter()
        .filter(|port| port.mode() == PublishMode::Host);
    let ports = ports.map(|port| HostPort {
        protocol: endpoints::protocol(port),
        published: port.port_on_node(),
        target: port.target_port,
    });
    ports.collect()
}
