use std::sync::Arc;

use overlay_linux::link::{Link, LinkKind, Netlink, Ownership};

use super::*;
use crate::AccessPolicy;
use crate::{
    NetNs, Vni,
    kernel::link_indexes::LinkIndexes,
    model::{
        gateway::GatewayBridge,
        link_names::{GATEWAY_BRIDGE, overlay_link_name},
        topology::{DataPlaneKind, DesiredState, LocalInterface, LocalWorkload, OverlayNetwork},
        underlay::{HostIpv6, Underlay},
    },
};

#[test]
fn a_workload_has_a_veth_pair_and_its_network_a_vxlan_device() {
    let topology = example(DataPlaneKind::Kernel);
    let links = desired(&topology).links;

    let LinkKind::Veth(inner) = workload_link(&topology).kind else {
        panic!("{links:?}")
    };
    assert_eq!(inner.name.as_str(), "eth0");
    assert_eq!(inner.mtu, Some(1450));
    assert!(links.contains_key("ov001001"));
}

#[test]
fn a_network_in_user_space_has_a_veth_pair_instead_of_a_vxlan_device() {
    let links = desired(&example(DataPlaneKind::User(None))).links;

    let LinkKind::Veth(port) = &links["ov001001"].kind else {
        panic!("{links:?}")
    };
    assert_eq!(port.name.as_str(), "ov001001-u");
}

#[test]
fn the_user_can_limit_the_mtu_of_a_network() {
    let mut topology = example(DataPlaneKind::Kernel);
    let mut network = topology.overlays["app"].clone();
    network.max_mtu = Some(1400);
    topology.overlays.set("app".into(), Some(network));

    assert_eq!(desired(&topology).links["ov001001"].mtu, Some(1350));
}

#[test]
fn small_devices_have_no_ipv6_settings() {
    let mut topology = example(DataPlaneKind::Kernel);

    topology.underlay.mtu = 1330;
    assert!(has_settings(&topology, "ov001001"));

    topology.underlay.mtu = 1329; // 1279 bytes inside of the tunnel
    assert!(!has_settings(&topology, "ov001001"));
    assert!(has_settings(&topology, GATEWAY_BRIDGE));

    topology.underlay.mtu = 1279;
    assert!(!has_settings(&topology, GATEWAY_BRIDGE));
}

#[test]
fn router_advertisements_are_still_accepted_when_forwarding_is_enabled() {
    let mut topology = example(DataPlaneKind::User(None));
    let accept_ra = ["eth0.7".to_owned()].into();
    topology.underlay.ipv6 = HostIpv6::Enabled { accept_ra };
    assert!(
        !desired(&topology)
            .sysctls
            .contains_key("net/ipv6/conf/eth0.7/accept_ra")
    );

    topology.gateway.ipv6 = true;
    let sysctls = desired(&topology).sysctls;
    assert_eq!(sysctls["net/ipv6/conf/eth0.7/accept_ra"], "2");
    assert_eq!(
        sysctls[&format!("net/ipv6/conf/{GATEWAY_BRIDGE}/accept_ra")],
        "0"
    );
}

#[test]
fn a_network_without_a_tunnel_has_only_the_links_of_its_workloads() {
    let mut topology = example(DataPlaneKind::User(None));
    let mut network = topology.overlays["app"].clone();
    network.has_tunnel = false;
    topology.overlays.set("app".into(), Some(network));

    assert!(!desired(&topology).links.contains_key("ov001001"));
    assert!(matches!(workload_link(&topology).kind, LinkKind::Veth(_)));
}

#[test(namespaces)]
fn a_link_that_vanishes_between_two_passes_touches_everything() {
    crate::driver::check::create_netns()
        .unwrap()
        .enter()
        .unwrap();
    let state = DesiredState {
        topology: Arc::new(example(DataPlaneKind::Kernel)),
        tables: Default::default(),
    };
    let mut tunnel = Desired::default();
    tunnel
        .links
        .insert("ov001001".parse().unwrap(), Link::bridge());
    let outcome = Netlink::open()
        .unwrap()
        .reconcile(&Ownership::new("test"), &tunnel);
    assert!(outcome.unwrap().is_ok());

    let versions = [LinkIndexes::read(&state.topology), LinkIndexes::default()];
    for former in &versions {
        for present in &versions {
            let touched = present.touched_since(Some(&(state.clone(), former.clone())), &state);
            assert_eq!(touched.is_everything, former != present);
        }
    }
}

fn desired(topology: &Topology) -> Desired {
    let everything = Touched::everything_in(topology);
    super::desired(topology, &everything, &RouteClaims::of(topology))
}

fn workload_link(topology: &Topology) -> Link {
    let workload = &topology.workloads["web"];
    let name = overlay_link_name(&workload.netns, &workload.interfaces[0]);
    desired(topology).links.remove(&name).unwrap()
}

/// One workload in one network.
fn example(data_plane: DataPlaneKind) -> Topology {
    let network = OverlayNetwork {
        vni: Vni::new(4097).unwrap(),
        data_plane,
        max_mtu: None,
        has_ipv6: false,
        has_tunnel: true,
    };
    let workload = LocalWorkload {
        id: "web".into(),
        netns: Arc::new(NetNs::current().unwrap()),
        tap: None,
        bridge_addr: "172.18.0.2".parse().unwrap(),
        dns_addr: crate::dns::SERVER_ADDR,
        namespace_dns_servers: Vec::new(),
        host_access: crate::HostAccess::GatewayOnly,
        ingress: None,
        mesh_access: None,
        interfaces: vec![LocalInterface {
            name: "eth0".parse().unwrap(),
            network: "app".into(),
            addresses: vec!["10.0.1.5/24".parse().unwrap()],
            other_subnets: Vec::new(),
            mac: "02:42:0a:00:01:05".parse().unwrap(),
            is_internal: false,
        }],
        host_ports: Vec::new(),
        runtime_holds_ports: false,
        uses_gateway_addr: false,
        is_internal: false,
        is_guarded: false,
        access: AccessPolicy::default(),
        audited_access: AccessPolicy::default(),
        peer: crate::Peer::Service("web".into()),
    };
    let workload = Arc::new(workload);
    let namespace = LocalNamespace {
        netns: Arc::clone(&workload.netns),
        gateway_interface: "eth1".parse().unwrap(),
        bridge_addr: workload.bridge_addr,
        ipv6: crate::model::gateway::GatewayIpv6::Off,
        keeps_address_order: false,
        workloads: vec![Arc::clone(&workload)],
        probes: Vec::new(),
    };

    Topology {
        vtep: [192, 0, 2, 1].into(),
        host: "host".into(),
        host_netns: Arc::new(NetNs::current().unwrap()),
        underlay: underlay(),
        vxlan_port: 4789,
        control_ports: Default::default(),
        peers: Default::default(),
        ingress: None,
        overlays: [("app".into(), network)].into(),
        workloads: [("web".into(), workload)].into(),
        namespaces: [(namespace.netns.inode(), Arc::new(namespace))].into(),
        memberships: Default::default(),
        census: Default::default(),
        publish_on: Default::default(),
        gateway: GatewayBridge {
            address: GatewayBridge::DEFAULT_ADDRESS,
            ipv6: false,
        },
        kept_ports: Default::default(),
        service_ports: Default::default(),
        contested_ports: Default::default(),
        probes: Vec::new(),
        seal_session: None,
        audited_port_access: std::collections::BTreeMap::new(),
        port_access: std::collections::BTreeMap::new(),
    }
}

fn underlay() -> Underlay {
    Underlay {
        reverse_path_filters: Vec::new(),
        can_rewrite_packets: true,
        is_ipv6_only: false,
        bridge_netfilter: None,
        networks: Default::default(),
        interface: None,
        card: crate::model::underlay::Card::Other,
        addr: "192.0.2.1".parse().unwrap(),
        mtu: 1500,
        path: Default::default(),
        devices: Default::default(),
        addresses: Default::default(),
        other_addresses: Default::default(),
        tunnel_devices: Default::default(),
        bridges: Default::default(),
        forwarding: Default::default(),
        uplinks: Default::default(),
        kernel_vxlan: true,
        gro_port: None,
        ipv6: HostIpv6::Disabled,
    }
}

fn has_settings(topology: &Topology, device: &str) -> bool {
    let prefix = format!("net/ipv6/conf/{device}/");
    desired(topology)
        .sysctls
        .keys()
        .any(|key| key.starts_with(&prefix))
}
