//! Desired links, addresses, routes and neighbours of the node's network namespace.

mod ingress;
mod tasks;

use ipnet::IpNet;
use overlay_core::{MacAddr, mtu};
use overlay_linux::link::{
    Change, Desired, IpVersion, Link, LinkName, Op, Ownership, Route, Rule, Vxlan,
};

pub(super) use self::{ingress::ingress_mac, tasks::prepare_task};
use super::{
    desired_state::{DataPlaneKind, DesiredState, HostIpv6, Layout, OverlayNetwork, Underlay},
    direct_tasks,
    link_names::{
        GATEWAY_BRIDGE, INGRESS_DEVICE, bridge_name, gateway_link_name, name, overlay_link_name,
        vxlan_name,
    },
    mark, mesh_addresses,
    report::FailedObject,
};

/// The owner of the links that the data plane creates. It must never change: links outlive daemons.
const OWNER: &str = "swarm-node";
/// Routing table with the IPv6 routes to nodes and tasks that serve published ports; in a task's
/// namespace, with the route for answers from its mesh subnets. No node has this mark.
const MESH_ROUTING_TABLE: u32 = mark::BASE;
/// Preference of the policy rules for published ports.
const RULE_PREFERENCE: u32 = 147;

/// Everything in the node's namespace that belongs to the swarm.
pub(super) fn scope() -> Ownership {
    Ownership::new(OWNER)
        .with_tables(mark::RANGE)
        .with_rules(RULE_PREFERENCE..=RULE_PREFERENCE)
}

/// Everything but the entries for endpoints on other nodes ([`with_remote`]).
pub(super) fn desired(state: &DesiredState) -> Desired {
    let mut desired = Desired::default();
    let Some(underlay) = &state.underlay else {
        return desired;
    };
    add_gateway_bridge(&mut desired, state, underlay);
    if let Some(network) = &state.ingress {
        ingress::add_device(&mut desired, network, underlay);
        let ipv4_replies = !direct_tasks::serve_all_connections(state, IpVersion::V4);
        for peer in network.peers.values() {
            ingress::add_peer(&mut desired, network, peer, state.gateway.ipv6);
            if ipv4_replies {
                ingress::add_return_route(&mut desired, network, peer, peer.address);
            }
        }
    }
    for network in state.overlays.values() {
        if let DataPlaneKind::Kernel(layout) = network.data_plane {
            add_overlay_device(&mut desired, network, layout, underlay);
        }
    }
    let mesh_subnets = state.mesh_subnets(IpVersion::V4);
    for (id, task) in &state.tasks {
        // Without a mesh subnet, answers to clients of published ports take the default route.
        let answers_by_default_route =
            task.ingress_addr.is_some() && !mesh_subnets.contains_key(&task.bridge_addr);
        tasks::add_links(
            &mut desired,
            state,
            underlay,
            *id,
            task,
            answers_by_default_route,
        );
    }
    if state.ingress.is_some() {
        for version in [IpVersion::V4, IpVersion::V6] {
            for (task, network) in state.mesh_subnets(version) {
                if let Some(address) = state.gateway.interface(task, version) {
                    add_mesh_route(
                        &mut desired,
                        through(GATEWAY_BRIDGE, Route::via(network, address.addr())),
                    );
                }
            }
        }
    }
    desired
}

/// Adds the neighbours and forwarding entries for the endpoints on other nodes, except those that
/// another state has, too.
pub(super) fn with_remote(
    mut desired: Desired,
    state: &DesiredState,
    except: &DesiredState,
) -> Desired {
    for (id, network) in state
        .overlays
        .iter()
        .filter(|(_, network)| !network.is_in_user_space())
    {
        let same_device = except
            .overlays
            .get(id)
            .filter(|other| other.vni == network.vni && !other.is_in_user_space());
        let known = same_device
            .map(|other| other.remote.clone())
            .unwrap_or_default();
        let device = vxlan_name(network.vni);
        for remote in network
            .remote
            .changed_keys(&known)
            .into_iter()
            .filter(|it| known.get(it).is_none())
        {
            desired.add_remote(&device, *remote);
        }
    }
    desired
}

/// Deletes the route to the whole subnet of the gateway bridge, which the kernel adds. It would
/// hide clients and servers with such addresses; each task has its own route.
pub(super) fn delete_gateway_route(state: &DesiredState) -> Option<Op> {
    let route = Route::on_link(state.gateway.address.into(), name(GATEWAY_BRIDGE));
    state
        .underlay
        .as_ref()
        .map(|_| Op::new(Change::DeleteRoute { route }))
}

fn add_gateway_bridge(desired: &mut Desired, state: &DesiredState, underlay: &Underlay) {
    let mut bridge = Link::bridge().with_mtu(underlay.mtu);
    for version in [IpVersion::V4, IpVersion::V6] {
        bridge.addresses.extend(state.gateway.own(version));
    }
    // Otherwise the bridge has the lowest MAC address of its ports. It would change when tasks
    // start and stop, and other tasks would send to the old address for up to a minute.
    bridge.mac = Some(MacAddr::from_ipv4(state.gateway.address.addr()));
    desired.links.insert(name(GATEWAY_BRIDGE), bridge);
    for task in state
        .tasks
        .values()
        .filter(|task| task.is_on_gateway_bridge)
    {
        desired.routes.insert(Route::on_link(
            IpNet::V4(task.bridge_addr.into()),
            name(GATEWAY_BRIDGE),
        ));
    }
    set_sysctl(desired, "net.ipv4.ip_forward", "1");
    // Requests to published ports arrive on `ofabric`, but the main routing table reaches their
    // clients through another interface: strict filtering would drop them. The kernel uses the
    // greater one of these two values.
    set_sysctl(desired, "net.ipv4.conf.all.rp_filter", "0");
    set_sysctl(desired, "net.ipv4.conf.docker_gwbridge.rp_filter", "0");
    if underlay.ipv6 != HostIpv6::Missing {
        set_ipv6(desired, GATEWAY_BRIDGE, "accept_ra", "0"); // ignore router advertisements from tasks
    }
    if let (HostIpv6::Enabled { accept_ra }, true) = (&underlay.ipv6, state.gateway.ipv6) {
        set_sysctl(desired, "net.ipv6.conf.all.forwarding", "1");
        // With forwarding enabled, the kernel ignores router advertisements unless accept_ra is 2.
        for device in accept_ra {
            set_ipv6(desired, device, "accept_ra", "2");
        }
    }
}

/// Changes a setting of IPv6. For devices whose MTU is too small for IPv6, the kernel has none.
fn set_ipv6(desired: &mut Desired, device: &str, key: &str, value: &str) {
    if desired
        .links
        .get(device)
        .and_then(|link| link.mtu)
        .is_none_or(|mtu| mtu >= mtu::MIN_IPV6.into())
    {
        // With slashes, because the name of a device may contain a dot.
        set_sysctl(desired, &format!("net/ipv6/conf/{device}/{key}"), value);
    }
}

fn set_sysctl(desired: &mut Desired, key: &str, value: &str) {
    desired.sysctls.insert(key.to_owned(), value.to_owned());
}

/// Adds a route to addresses of the routing mesh. It takes precedence over the policy rules of the
/// host, such as those of a VPN.
///
/// Those of IPv4 are in the table `local`, which comes first without a rule: the first rule makes
/// all lookups of the host slower.
fn add_mesh_route(desired: &mut Desired, route: Route) {
    let version = IpVersion::of(route.dest.addr());
    if version == IpVersion::V4 {
        desired.routes.insert(route.in_table(Route::LOCAL));
        return;
    }
    desired.routes.insert(route.in_table(MESH_ROUTING_TABLE));
    for to in [
        mesh_addresses::between_nodes(version),
        mesh_addresses::task_subnets(version),
    ] {
        desired.rules.insert(Rule {
            to: Some(to),
            ..Rule::new(version, RULE_PREFERENCE, MESH_ROUTING_TABLE)
        });
    }
}

/// Sets the device of a route. The host has no routes to the IPv4 subnets of these devices.
fn through(device: &str, route: Route) -> Route {
    Route {
        dev: Some(name(device)),
        onlink: route.dest.addr().is_ipv4(),
        ..route
    }
}

/// The VXLAN device of a network. It answers ARP and neighbour discovery for tasks on other nodes.
fn add_overlay_device(
    desired: &mut Desired,
    network: &OverlayNetwork,
    layout: Layout,
    underlay: &Underlay,
) {
    let device = vxlan_name(network.vni);
    let mtu = underlay.inner_mtu(network.max_mtu);
    let vxlan = Vxlan {
        port: underlay.port,
        ..Vxlan::new(network.vni, underlay.addr).with_proxy()
    };
    let mut link = Link::vxlan(vxlan).with_mtu(mtu);
    if layout == Layout::Bridge {
        let bridge = bridge_name(network.vni);
        desired
            .links
            .insert(bridge.clone(), Link::bridge().with_mtu(mtu));
        if underlay.ipv6 != HostIpv6::Missing {
            // Otherwise the bridge has a link-local address, at which tasks can reach the host.
            set_ipv6(desired, bridge.as_ref(), "disable_ipv6", "1");
        }
        link = link.with_master(bridge);
    }
    desired.links.insert(device.clone(), link);
    if underlay.ipv6 != HostIpv6::Missing {
        set_ipv6(desired, device.as_ref(), "accept_ra", "0"); // new devices can have 2
    }
    if network
        .remote
        .keys()
        .next_back()
        .is_some_and(|remote| remote.ip.is_ipv6())
    {
        // Required to answer neighbour discovery, also if the host has disabled IPv6. The device
        // needs no address.
        for (key, value) in [("addr_gen_mode", "1"), ("disable_ipv6", "0")] {
            set_ipv6(desired, device.as_ref(), key, value);
        }
    }
}

/// The task or network to which a link belongs.
pub(super) fn owner(state: &DesiredState, link: &LinkName) -> Option<FailedObject> {
    for (id, task) in &state.tasks {
        let overlays = state.interfaces(task).count();
        if gateway_link_name(overlays, *id) == *link
            || (0..overlays).any(|index| overlay_link_name(index, *id) == *link)
        {
            return Some(FailedObject::Task(*id));
        }
    }
    let mut networks = state.overlays.iter();
    let network = networks
        .find(|(_, network)| [vxlan_name(network.vni), bridge_name(network.vni)].contains(link));
    network.map(|(id, _)| FailedObject::Network(*id))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use std::collections::BTreeMap;

    use overlay_core::Vni;
    use overlay_linux::{link::LinkKind, netns::NetNs};
    use swarm_state::NetworkId;

    use super::*;
    use crate::dataplane::desired_state::{DesiredTask, TaskInterface};

    /// One task on one network.
    fn example_state(data_plane: DataPlaneKind) -> DesiredState {
        let underlay = Underlay {
            addr: "192.0.2.1".parse().unwrap(),
            mtu: 1500,
            devices: Default::default(),
            addresses: Default::default(),
            port: 4789,
            tcp_control_ports: [2377, 7946].into(),
            gossip_port: 7946,
            kernel_vxlan: true,
            ipv6: HostIpv6::Missing,
        };
        let overlay = OverlayNetwork {
            vni: Vni::new(4097).unwrap(),
            remote: Default::default(),
            data_plane,
            max_mtu: None,
        };
        let network = NetworkId::from_random([1; 16]);
        let task = DesiredTask {
            netns: Arc::new(NetNs::current().unwrap()),
            bridge_addr: "172.18.0.2".parse().unwrap(),
            ingress_addr: None,
            has_non_tcp_ports: false,
            interfaces: vec![TaskInterface {
                network,
                addresses: vec!["10.0.1.5/24".parse().unwrap()],
                mac: "02:42:0a:00:01:05".parse().unwrap(),
            }],
            host_ports: Vec::new(),
            has_default_route: true,
            is_on_gateway_bridge: true,
        };
        DesiredState {
            underlay: Some(underlay),
            overlays: [(network, overlay)].into(),
            tasks: [("0123456789abcdefghijklmno".parse().unwrap(), task)].into(),
            ..DesiredState::default()
        }
    }

    fn links_of(state: &DesiredState) -> BTreeMap<String, Link> {
        desired(state)
            .links
            .into_iter()
            .map(|(name, link)| (name.to_string(), link))
            .collect()
    }

    #[test]
    fn tasks_have_a_macvlan_on_the_vxlan_device_unless_the_network_asks_for_a_bridge() {
        let [macvlan, bridge] = ["macvlan", "bridge"]
            .map(|layout| BTreeMap::from([("layout".to_owned(), layout.to_owned())]));
        for options in [BTreeMap::new(), macvlan] {
            let links = links_of(&example_state(DataPlaneKind::Kernel(Layout::from_options(
                &options,
            ))));
            let LinkKind::Macvlan(macvlan) = &links["ve.00123456789"].kind else {
                panic!("{links:?}")
            };
            assert_eq!(
                (macvlan.lower.as_str(), macvlan.link.name.as_str()),
                ("ov001001", "eth0")
            );
            assert_eq!(
                (macvlan.link.mtu, links["ov001001"].mtu),
                (Some(1450), Some(1450))
            );
            assert!(links["ov001001"].master.is_none() && !links.contains_key("ob001001"));
        }
        let links = links_of(&example_state(DataPlaneKind::Kernel(Layout::from_options(
            &bridge,
        ))));
        assert!(matches!(links["ve.00123456789"].kind, LinkKind::Veth(_)));
        for port in ["ve.00123456789", "ov001001"] {
            assert_eq!(
                links[port].master.as_ref().map(LinkName::as_str),
                Some("ob001001")
            );
        }
    }

    #[test]
    fn small_devices_have_no_ipv6_settings() {
        let mut state = example_state(DataPlaneKind::Kernel(Layout::Bridge));
        if let Some(underlay) = &mut state.underlay {
            underlay.ipv6 = HostIpv6::Disabled;
        }
        let mut devices = |mtu| {
            state.underlay.as_mut().unwrap().mtu = mtu;
            let sysctls = desired(&state).sysctls.into_keys();
            sysctls
                .filter_map(|key| Some(key.strip_prefix("net/ipv6/conf/")?.to_owned()))
                .collect::<Vec<_>>()
        };
        let (own, bridge, vxlan) = (
            "docker_gwbridge/accept_ra",
            "ob001001/disable_ipv6",
            "ov001001/accept_ra",
        );
        assert_eq!(devices(1330), [own, bridge, vxlan]);
        assert_eq!(devices(1329), [own], "1279 bytes inside of the tunnel");
        assert_eq!(devices(1279), [""; 0]);
    }

    #[test]
    fn the_user_can_limit_the_mtu_of_a_network() {
        let mut state = example_state(DataPlaneKind::Kernel(Layout::Macvlan));
        state
            .overlays
            .values_mut()
            .for_each(|network| network.max_mtu = Some(1400));
        let links = links_of(&state);
        let LinkKind::Macvlan(macvlan) = &links["ve.00123456789"].kind else {
            panic!("{links:?}")
        };
        assert_eq!(
            (macvlan.link.mtu, links["ov001001"].mtu),
            (Some(1350), Some(1350))
        );
    }

    #[test]
    fn a_network_of_the_user_space_data_plane_has_neither_vxlan_device_nor_bridge() {
        let links = links_of(&example_state(DataPlaneKind::User(None)));
        assert!(matches!(links["ve.00123456789"].kind, LinkKind::Veth(_)));
        assert!(!links.contains_key("ov001001") && links["ve.00123456789"].master.is_none());
    }

    #[test]
    fn the_host_has_no_address_on_the_bridge_of_a_network() {
        let mut state = example_state(DataPlaneKind::Kernel(Layout::Bridge));
        assert!(
            desired(&state)
                .sysctls
                .keys()
                .all(|key| !key.contains("ob001001"))
        );
        if let Some(underlay) = &mut state.underlay {
            underlay.ipv6 = HostIpv6::Enabled {
                accept_ra: Default::default(),
            };
        }
        let sysctls = desired(&state).sysctls;
        assert_eq!(sysctls["net/ipv6/conf/ob001001/disable_ipv6"], "1");
    }

    #[test]
    fn router_advertisements_are_still_accepted_when_forwarding_is_enabled() {
        let mut state = example_state(DataPlaneKind::User(None));
        let accept_ra = ["eth0.7".to_owned()].into();
        let underlay = state.underlay.take().unwrap();
        state.underlay = Some(Underlay {
            ipv6: HostIpv6::Enabled { accept_ra },
            ..underlay
        });
        let forwarding = "net.ipv6.conf.all.forwarding";
        assert_eq!(
            sysctl(&state, forwarding),
            None,
            "published ports are not served over IPv6"
        );
        state.gateway.ipv6 = true;
        assert_eq!(sysctl(&state, forwarding).as_deref(), Some("1"));
        assert_eq!(
            sysctl(&state, "net/ipv6/conf/eth0.7/accept_ra").as_deref(),
            Some("2")
        );
        assert_eq!(
            sysctl(&state, "net/ipv6/conf/docker_gwbridge/accept_ra").as_deref(),
            Some("0")
        );
    }

    fn sysctl(state: &DesiredState, key: &str) -> Option<String> {
        desired(state).sysctls.remove(key)
    }
}
