//! Checks in scratch namespaces that the kernel accepts everything that a node programs.

use std::{
    collections::BTreeMap, error::Error, fmt::Debug, net::IpAddr, str::FromStr, sync::Arc,
    time::Duration,
};

use overlay_core::{MacAddr, Vni, seal::Session};
use overlay_lb::{Protocol, swarm::PortKey};
use overlay_linux::{
    link::{Desired, Link, LinkName, Netlink, NetnsLink, Ownership},
    netns::NetNs,
    nft::Nft,
};
use swarm_state::{NetworkId, NodeId, TaskId};
use tokio::sync::watch;

use super::{
    desired_state::{
        DataPlaneKind, DesiredState, DesiredTask, GatewayBridge, HostIpv6, HostPort,
        IngressNetwork, IngressPeer, Layout, OverlayNetwork, RemoteEndpoint, TaskInterface,
        Underlay,
    },
    host::{host_ipv6, supports_vxlan},
    published_ports::{PortBackends, ServingTask},
    reconciler::Reconciler,
    report::DataPlaneFailure,
    user_plane::UserPlaneHandle,
};

/// Programs the kernel as for a node with tasks, published ports, virtual IPs and networks of each
/// kind, in namespaces that are deleted afterwards.
///
/// Requires `CAP_NET_ADMIN` and `CAP_SYS_ADMIN`, or a user namespace.
///
/// # Errors
/// The links, sysctls and nf_tables rules that the kernel refuses.
pub fn check_kernel() -> Result<(), Vec<DataPlaneFailure>> {
    let (node, task, neighbour) = (create_netns()?, create_netns()?, create_netns()?);
    create_uplink(&node, &neighbour).map_err(|error| failure("veth", error))?;
    let checked = node.run(move || {
        let interfaces = Netlink::open()
            .ok()
            .and_then(|netlink| netlink.interfaces().ok());
        let ipv6 = host_ipv6(&interfaces.unwrap_or_default(), 1450);
        let state = example_state(&task, ipv6, true);
        let state = if state.gateway.ipv6 {
            state
        } else {
            state.without_ipv6()
        };
        let user_plane = UserPlaneHandle::default();
        let failures = Reconciler::new(user_plane.clone(), watch::Sender::default())
            .sync(state)
            .failures;
        user_plane.stop();
        failures
    });
    match checked {
        Ok(failures) if failures.is_empty() => Ok(()),
        Ok(failures) => Err(failures),
        Err(error) => Err(failure("network namespace", error)),
    }
}

/// Whether this process may create network namespaces (`CAP_SYS_ADMIN`) and configure its own
/// (`CAP_NET_ADMIN`). A node needs both; root in a container often has neither. Nothing is changed.
#[must_use]
pub fn has_privileges() -> bool {
    let created = NetNs::create().map_err(DataPlaneFailure::of_node).err();
    let read = Nft::open()
        .and_then(|mut nft| nft.is_unchanged())
        .map_err(DataPlaneFailure::of_node)
        .err();
    !created
        .into_iter()
        .chain(read)
        .any(|failure| failure.permission_denied)
}

const UPLINK: &str = "eth1";

fn failure(object: &str, error: impl Into<Box<dyn Error + Send + Sync>>) -> Vec<DataPlaneFailure> {
    let failure = DataPlaneFailure::of_node(error);
    vec![DataPlaneFailure {
        reason: format!("{object}: {}", failure.reason),
        ..failure
    }]
}

fn create_netns() -> Result<Arc<NetNs>, Vec<DataPlaneFailure>> {
    NetNs::create()
        .map(Arc::new)
        .map_err(|error| failure("network namespace", error))
}

/// Creates the node's uplink. It exists as long as the neighbour's namespace.
fn create_uplink(node: &NetNs, neighbour: &Arc<NetNs>) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut desired = Desired::default();
    let peer = NetnsLink::new(Arc::clone(neighbour), LinkName::new("eth0")?);
    let link = Link::veth(peer).with_address("192.0.2.1/24".parse::<ipnet::IpNet>()?);
    desired.links.insert(LinkName::new(UPLINK)?, link);
    let report = Netlink::open_in(node)?.reconcile(&Ownership::new("uplink"), &desired)?;
    report
        .failed
        .into_iter()
        .next()
        .map_or(Ok(()), |(_, error)| Err(error.into()))
}

/// A node with one task in three networks that serves port 8080, and another node.
pub(super) fn example_state(
    netns: &Arc<NetNs>,
    ipv6: HostIpv6,
    peer_has_ipv6: bool,
) -> DesiredState {
    let has_ipv6 = ipv6.is_enabled();
    let [this_node, other_node] = [1, 2].map(|id| NodeId::from_random([id; 16]));
    let vtep = parse("192.0.2.2");
    let underlay = Underlay {
        addr: parse("192.0.2.1"),
        mtu: 1500,
        devices: [UPLINK.to_owned()].into(),
        addresses: ["192.0.2.1", "fd99::1", "fe80::1"].map(parse).into(),
        port: 4789,
        tcp_control_ports: [2377, 7946].into(),
        gossip_port: 7946,
        kernel_vxlan: supports_vxlan(),
        ipv6,
    };
    let peer = example_peer(vtep, peer_has_ipv6);
    let ingress = IngressNetwork {
        vni: vni(0),
        address: parse("10.0.0.2/24"),
        max_mtu: None,
        peers: [(other_node.to_string(), peer)].into(),
    };
    let kinds = [
        DataPlaneKind::Kernel(Layout::Macvlan),
        DataPlaneKind::Kernel(Layout::Bridge),
        DataPlaneKind::User(None),
    ];
    let (mut overlays, mut interfaces, mut vips) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
    for (number, data_plane) in (1_u8..).zip(kinds) {
        let network = NetworkId::from_random([number; 16]);
        let remote = addresses(number, 9).map(|ip| {
            (
                RemoteEndpoint {
                    ip,
                    mac: mac(number, 9),
                    vtep,
                },
                (),
            )
        });
        overlays.insert(
            network,
            OverlayNetwork {
                vni: vni(number),
                remote: remote.into_iter().collect(),
                data_plane,
                max_mtu: None,
            },
        );
        interfaces.push(TaskInterface {
            network,
            addresses: vec![
                parse(&format!("10.0.{number}.5/24")),
                parse(&format!("fd00:{number}::5/64")),
            ],
            mac: mac(number, 5),
        });
        let backends = addresses(number, 9).map(|backend| [backend].into());
        vips.insert(
            network,
            addresses(number, 2).into_iter().zip(backends).collect(),
        );
    }
    let task = DesiredTask {
        netns: Arc::clone(netns),
        bridge_addr: parse("172.18.0.2"),
        ingress_addr: Some(parse("10.0.0.5")),
        has_non_tcp_ports: true,
        interfaces,
        host_ports: vec![HostPort {
            protocol: Protocol::Tcp,
            published: 9001,
            target: 80,
        }],
        has_default_route: true,
        is_on_gateway_bridge: true,
    };
    let task_id = TaskId::from_random([1; 16]);
    let nodes = [(this_node, 1), (other_node, 1)].into();
    let other_task = ServingTask {
        node: other_node,
        address: parse("10.0.0.6"),
        port: 80,
    };
    let serving = [(TaskId::from_random([2; 16]), other_task)].into();
    let backends = Arc::new(PortBackends {
        nodes,
        local_tasks: [(task_id, 80)].into(),
        serving,
    });
    let ports = [
        PortKey::new(Protocol::Tcp, 8080),
        PortKey::new(Protocol::Udp, 53),
    ];
    DesiredState {
        node: this_node.to_string(),
        underlay: Some(underlay),
        ingress: Some(ingress),
        overlays,
        vips,
        tasks: [(task_id, task)].into(),
        published_ports: ports
            .map(|port| (port, Arc::clone(&backends)))
            .into_iter()
            .collect(),
        publish_on: [(
            PortKey::new(Protocol::Tcp, 8080),
            parse("eth1,192.0.2.0/24,fd99::/64"),
        )]
        .into(),
        gateway: GatewayBridge {
            ipv6: has_ipv6,
            ..GatewayBridge::default()
        },
        seal_session: Some(Session::at(Duration::from_secs(1), 1)),
    }
}

fn example_peer(vtep: IpAddr, ipv6: bool) -> IngressPeer {
    IngressPeer {
        is_down: false,
        address: parse("10.0.0.3"),
        vtep,
        control_addr: vtep,
        ipv6,
        addresses: [parse("fd99::2")].into(),
        direct_tasks: true,
        mtu: None,
    }
}

/// The VNI of an example network: 0 is the ingress network.
fn vni(network: u8) -> Vni {
    Vni::new(4096 + u32::from(network)).expect("the number has 24 bits")
}

/// The addresses of a host in an example network.
fn addresses(network: u8, host: u8) -> [IpAddr; 2] {
    [
        parse(&format!("10.0.{network}.{host}")),
        parse(&format!("fd00:{network}::{host}")),
    ]
}

fn mac(network: u8, host: u8) -> MacAddr {
    MacAddr::from_ipv4([10, 0, network, host].into())
}

fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().expect("the texts above are well-formed")
}

#[cfg(test)]
mod tests;
