//! Subnets avoid the networks that hosts reach outside of the swarm.

use ipnet::IpNet;
use swarm_state::object::HostNetworks;
use swarm_state::spec::{Availability, NodeRole};
use swarm_state::{NewNode, NodeId, Operation, RequestErrorKind, State};

use crate::support::{World, web};

#[test]
fn a_subnet_that_overlaps_a_route_of_a_host_is_refused() {
    let mut world = World::new(2);
    let second = world.nodes[1];
    report(
        &mut world,
        second,
        &["172.19.0.0/16", "10.0.1.0/24", "10.0.2.53/32", "fd99::/64"],
    );

    let refused = world
        .create_network_or(named("vpn", "172.19.5.0/24"))
        .unwrap_err();
    assert_eq!(
        (refused.kind, refused.kind.http_status()),
        (RequestErrorKind::PermissionDenied, 403)
    );
    let overlap = "invalid pool request: Pool overlaps with other one on this address space";
    let reason = "172.19.5.0/24 overlaps 172.19.0.0/16, which node n2 uses; 10.0.3.0/24 is free";
    assert_eq!(refused.message, format!("{overlap}: {reason}"));
    let six = named("six", "fd99::/48").replace("\"IPAM\"", "\"EnableIPv6\":true,\"IPAM\"");
    assert!(
        world
            .create_network_or(six)
            .unwrap_err()
            .message
            .contains("fd99::/64, which node n2 uses")
    );

    // automatic subnets avoid the route
    let picked = world.create_network(r#"{"Name":"picked"}"#);
    assert_eq!(world.subnet(picked), "10.0.3.0/24");
    // so do subnets that are added later
    let refused = world.grow(picked, "10.0.2.0/23").unwrap_err();
    assert!(
        refused
            .message
            .contains("10.0.2.0/23 overlaps 10.0.2.53/32, which node n2 uses"),
        "{refused}"
    );
    assert_eq!(world.subnet(picked), "10.0.3.0/24");

    // removed routes, and routes of removed nodes, are ignored
    report(&mut world, second, &["10.0.1.0/24"]);
    world.create_network(named("vpn", "172.19.5.0/24"));
    assert!(
        world
            .create_network_or(named("lan", "10.0.1.0/24"))
            .is_err()
    );
    world.ok(Operation::RemoveNode {
        id: second,
        force: true,
    });
    world.create_network(named("lan", "10.0.1.0/24"));
    assert_eq!(world.state.route_conflicts(), Vec::<String>::new());
}

#[test]
fn the_error_names_a_host_whose_route_covers_the_pool() {
    let mut world = World::new(2);
    let second = world.nodes[1];
    report(&mut world, second, &["10.0.0.0/8", "172.16.0.0/16"]);
    let refused = world.create_network_or(r#"{"Name":"apps"}"#).unwrap_err();
    assert!(
        refused
            .message
            .starts_with("all predefined address pools have been fully subnetted: ")
    );
    let reason = "; node n2 uses 10.0.0.0/8: name a subnet that no node uses";
    assert!(refused.message.ends_with(reason), "{refused}");
    world.create_network(named("apps", "172.30.0.0/24"));
}

#[test]
fn a_later_route_is_reported_as_a_conflict() {
    let mut world = World::new(2);
    let network = world.create_network(r#"{"Name":"apps"}"#);
    let service = world.create_service(web("web", 2, 0, &["apps"]));
    world.settle();
    let before = world.state.network(network).unwrap().clone();
    let first = world.nodes[0];
    let reply = report(&mut world, first, &["10.0.0.0/16", "192.168.99.0/24"]);
    assert!(reply.changes.is_empty());
    assert_eq!(
        world.state.route_conflicts(),
        [
            "node n1 uses 10.0.0.0/16, which overlaps 10.0.0.0/24 of network ingress",
            "node n1 uses 10.0.0.0/16, which overlaps 10.0.1.0/24 of network apps",
        ]
    );
    assert_eq!(world.state.network(network), Some(&before));
    world.scale(service, 4); // addresses are still allocated
    world.settle();
    assert_eq!(world.running(service).len(), 4);
    world.grow(network, "10.0.0.0/23").unwrap_err(); // ingress
    let next = world.create_network(r#"{"Name":"next"}"#);
    assert_eq!(world.subnet(next), "10.1.0.0/24");
}

#[test]
fn default_and_special_purpose_routes_are_ignored() {
    let mut world = World::new(1);
    let node = world.nodes[0];
    let common = [
        [
            "0.0.0.0/0",
            "0.0.0.0/1",
            "128.0.0.0/1",
            "0.0.0.0/8",
            "127.0.0.53/32",
            "169.254.0.0/16",
        ],
        [
            "169.254.169.254/32",
            "224.0.0.0/4",
            "239.1.1.1/32",
            "255.255.255.255/32",
            "::/0",
            "2000::/3",
        ],
        [
            "::1/128",
            "::/128",
            "fe80::/64",
            "fe80::1/128",
            "ff02::/16",
            "ff00::/8",
        ],
    ];
    let mut all = common.concat();
    report(&mut world, node, &all);
    assert!(
        world.state.reported_routes(node).is_empty(),
        "{:?}",
        world.state.reported_routes(node)
    );

    all.extend(["192.168.99.7/24", "192.168.99.0/24", "8.8.8.8/32"]);
    report(&mut world, node, &all);
    let kept: Vec<String> = world
        .state
        .reported_routes(node)
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(kept, ["8.8.8.8/32", "192.168.99.0/24"]);

    let before = world.state.clone();
    assert!(report(&mut world, node, &all).changes.is_empty());
    let same = |state: &State| (state.ipam().snapshot(), state.nodes().clone());
    assert_eq!(same(&world.state), same(&before));
    assert_eq!(
        State::from_json(&world.state.to_json()).unwrap(),
        world.state
    );
}

#[test]
fn subnets_of_removed_networks_are_not_used_again_if_a_route_overlaps_them() {
    let mut world = World::new(1);
    let node = world.nodes[0];
    let apps = world.create_network(r#"{"Name":"apps"}"#);
    report(&mut world, node, &["10.0.1.7/32"]);
    assert_eq!(
        world.state.route_conflicts(),
        ["node n1 uses 10.0.1.7/32, which overlaps 10.0.1.0/24 of network apps"]
    );
    world.ok(Operation::RemoveNetwork { id: apps });
    assert_eq!(world.state.route_conflicts(), Vec::<String>::new());
    assert!(
        world
            .create_network_or(named("again", "10.0.1.0/24"))
            .is_err()
    );
    let next = world.create_network(r#"{"Name":"next"}"#);
    assert_eq!(world.subnet(next), "10.0.2.0/24");
}

#[test]
fn reports_are_limited_and_need_an_existing_node() {
    let mut world = World::new(1);
    let node = world.nodes[0];
    let many = |count: u32| -> Vec<IpNet> {
        (0..count)
            .map(|n| IpNet::new(std::net::Ipv4Addr::from(0xac10_0000 + n).into(), 32).unwrap())
            .collect()
    };
    world.ok(Operation::ReportRoutes {
        node,
        networks: attached(many(1024)),
    });
    assert_eq!(world.state.reported_routes(node).len(), 1024);
    let refused = world.refused(Operation::ReportRoutes {
        node,
        networks: attached(many(1025)),
    });
    assert!(
        refused.ends_with("node n1 reports 1025 routes: at most 1024 are allowed"),
        "{refused}"
    );
    assert_eq!(world.state.reported_routes(node).len(), 1024);
    let nobody = NodeId::from_random([9; 16]);
    let refused = world
        .apply(Operation::ReportRoutes {
            node: nobody,
            networks: HostNetworks::default(),
        })
        .unwrap_err();
    assert_eq!(refused.kind, RequestErrorKind::NotFound);
}

#[test]
fn selected_subnets_avoid_routed_networks_but_named_ones_need_not() {
    let mut world = World::new(1);
    report_routed(&mut world, &["10.0.0.0/16"]);

    let selected = world.create_network(r#"{"Name":"selected"}"#);
    assert_eq!(world.subnet(selected), "10.1.0.0/24");
    world.grow(selected, "0.0.0.0/24").unwrap();
    let subnets = &world.state.network(selected).unwrap().subnets;
    assert_eq!(subnets[1].net.to_string(), "10.1.1.0/24");

    let inside = world.create_network(named("inside", "10.0.9.0/24"));
    let warning = &world.state.network(inside).unwrap().warning;
    assert!(warning.starts_with("node n1 has a route to 10.0.0.0/16"));
}

#[test]
fn networks_can_be_created_although_all_pools_are_routed() {
    let mut world = World::new(1);
    report_routed(&mut world, &["10.0.0.0/8"]);
    let reserve = world.create_network(r#"{"Name":"reserve"}"#);
    assert_eq!(world.subnet(reserve), "172.16.0.0/24");

    report_routed(&mut world, &["10.0.0.0/8", "10.0.0.0/16", "172.16.0.0/12"]);
    let routed = world.create_network(r#"{"Name":"routed"}"#);
    assert_eq!(world.subnet(routed), "10.1.0.0/24");
    assert_ne!(world.state.network(routed).unwrap().warning, "");
}

#[test]
fn subnets_avoid_the_address_of_a_node_as_soon_as_it_has_joined() {
    let mut world = World::new(1);
    world.ok(join(7, "10.0.1.9", "172.18.0.0/16"));

    let refused = world.create_network_or(named("own", "10.0.1.0/24"));
    assert!(refused.unwrap_err().message.contains("10.0.1.9/32"));

    // Further nodes will probably be in the same /16.
    let selected = world.create_network(r#"{"Name":"selected"}"#);
    assert_eq!(world.subnet(selected), "10.1.0.0/24");
}

#[test]
fn a_node_cannot_join_if_it_would_be_hidden_or_hide_another_one() {
    let mut world = World::new(1);
    world.ok(join(7, "172.20.0.9", "172.18.0.0/16"));

    let cases = [
        ("10.0.0.77", "172.18.0.0/16", "of network ingress: remove"),
        ("172.18.0.9", "172.19.0.0/16", "of docker_gwbridge on node"),
        ("192.0.2.9", "172.20.0.0/16", "the node's docker_gwbridge"),
    ];
    for (addr, gateway, reason) in cases {
        let refused = world.refused(join(8, addr, gateway));
        assert!(refused.contains(reason), "{refused}");
    }
}

#[test]
fn subnets_that_the_routing_mesh_cannot_use_are_refused() {
    let mut world = World::new(1);
    let ingress = world.state.ingress().unwrap().id;
    let too_large = world.grow(ingress, "10.0.0.0/7").unwrap_err();
    assert!(too_large.message.ends_with("is a /8"), "{too_large}");

    world.ok(Operation::RemoveNetwork { id: ingress });
    let too_large = named("in", "20.0.0.0/7").replace("\"IPAM\"", "\"Ingress\":true,\"IPAM\"");
    let only_ipv6 = r#"{"Name":"in","Ingress":true,"EnableIPv4":false,"EnableIPv6":true}"#;
    let cases = [
        (too_large, "is a /8"),
        (only_ipv6.to_owned(), "needs an IPv4 subnet"),
        (named("zero", "0.1.0.0/16"), "unspecified addresses"),
    ];
    for (spec, reason) in cases {
        let refused = world.create_network_or(spec).unwrap_err();
        assert!(refused.message.ends_with(reason), "{refused}");
    }
}

fn report(world: &mut World, node: NodeId, nets: &[&str]) -> swarm_state::Reply {
    let networks = attached(parse(nets));
    world.ok(Operation::ReportRoutes { node, networks })
}

fn report_routed(world: &mut World, nets: &[&str]) {
    let node = world.nodes[0];
    let networks = HostNetworks {
        routed: parse(nets),
        ..HostNetworks::default()
    };
    world.ok(Operation::ReportRoutes { node, networks });
}

fn join(number: u8, addr: &str, gateway: &str) -> Operation {
    let networks = HostNetworks {
        addresses: vec![addr.parse().unwrap()],
        gateway: Some(gateway.parse().unwrap()),
        ..HostNetworks::default()
    };
    let node = NewNode {
        id: NodeId::from_random([number; 16]),
        role: NodeRole::Worker,
        availability: Availability::Active,
        hostname: String::new(),
        addr: None,
        networks: Box::new(networks),
    };
    Operation::JoinNode { node }
}

fn attached(attached: Vec<IpNet>) -> HostNetworks {
    HostNetworks {
        attached,
        ..HostNetworks::default()
    }
}

fn parse(nets: &[&str]) -> Vec<IpNet> {
    nets.iter().map(|net| net.parse().unwrap()).collect()
}

fn named(name: &str, subnet: &str) -> String {
    serde_json::json!({"Name": name, "IPAM": {"Config": [{"Subnet": subnet}]}}).to_string()
}
