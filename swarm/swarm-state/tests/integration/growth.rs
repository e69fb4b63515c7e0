//! An automatic network grows in the log entry that needs the room.

use std::collections::BTreeSet;

use serde_json::json;
use swarm_state::object::{AttachmentGrant, HostNetworks};
use swarm_state::{
    NetworkId, ObjectKind, Operation, ReplyValue, RequestError, RequestErrorKind, State,
};

use crate::support::{World, web};

#[test]
fn a_burst_of_attachments_doubles_the_subnet_and_spares_its_former_edge() {
    let (mut world, network) = swarm();
    let early = attach(&mut world, 0).unwrap();

    let attach = (1..300)
        .map(|number| world.attach_request(&format!("a{number}"), "app"))
        .collect();
    let reply = world.ok(Operation::UpdateAttachments {
        node: world.nodes[0],
        detach: Vec::new(),
        attach,
    });
    assert_eq!(reply.value, ReplyValue::Refused(Vec::new()));
    assert!(
        reply
            .changes
            .iter()
            .any(|change| change.kind == ObjectKind::Network)
    );
    assert_eq!(subnets(&world, network), ["10.0.2.0/23"]);

    let addresses: BTreeSet<String> = world
        .state
        .attachments()
        .values()
        .map(|grant| grant.interface.addresses[0].to_string())
        .collect();
    assert_eq!(addresses.len(), 300);
    assert!(addresses.iter().all(|address| address.ends_with("/23")));
    assert!(!addresses.contains("10.0.2.255/23"));

    let kept = &world.state.attachments()[&early.id];
    assert_eq!(
        kept.interface.addresses[0].addr(),
        early.interface.addresses[0].addr()
    );
    assert_consistent(&world);
}

#[test]
fn a_network_whose_other_half_is_taken_gets_ever_larger_subnets_away_from_routes() {
    let (mut world, network) = swarm();
    world.create_network(json!({"Name": "neighbour"}));
    let networks = HostNetworks {
        routed: vec!["10.0.4.0/24".parse().unwrap()],
        ..HostNetworks::default()
    };
    world.ok(Operation::ReportRoutes {
        node: world.nodes[0],
        networks,
    });

    for number in 0..520 {
        attach(&mut world, number).unwrap();
    }
    assert_eq!(
        subnets(&world, network),
        ["10.0.2.0/24", "10.0.5.0/24", "10.0.6.0/23"]
    );
    assert_consistent(&world);
}

#[test]
fn tasks_and_virtual_ips_grow_a_network_too() {
    let (mut world, network) = swarm();
    world.create_network(json!({"Name": "neighbour"}));

    // The tasks get their addresses before any node is in the network.
    let service = world.create_service(web("many", 504, 0, &["app"]));
    world.settle();
    assert_eq!(world.running(service).len(), 504);
    assert_eq!(subnets(&world, network).len(), 2);

    world.create_service(web("one-more", 0, 0, &["app"]));
    assert_eq!(subnets(&world, network).len(), 3);
    assert_consistent(&world);
}

#[test]
fn only_a_named_subnet_or_an_exhausted_pool_refuses() {
    let named =
        json!({"Name": "app", "Attachable": true, "IPAM": {"Config": [{"Subnet": "10.0.2.0/24"}]}});
    let mut with_named = World::new(1);
    with_named.create_network(named);

    let (mut without_room, _) = swarm();
    let taken = ["10.0.3.0/24", "172.16.0.0/16"].map(str::to_owned);
    let rest = (8..22).map(|len| {
        format!(
            "{}/{}",
            std::net::Ipv4Addr::from_bits((10 << 24) + (1 << (31 - len))),
            len + 1
        )
    });
    for (subnet, number) in rest.chain(taken).zip(0..) {
        let config = json!({"Config": [{"Subnet": subnet}]});
        without_room.create_network(json!({"Name": format!("n{number}"), "IPAM": config}));
    }

    for mut world in [with_named, without_room] {
        assert_eq!(fill(&mut world).kind, RequestErrorKind::ResourceExhausted);
        assert_eq!(world.state.attachments().len(), 252);
        assert_consistent(&world);
    }
}

#[test]
fn a_log_of_version_0_3_leaves_growth_to_the_leader() {
    let (mut world, network) = swarm();
    world.set_version_0_3();

    assert_eq!(fill(&mut world).kind, RequestErrorKind::Unavailable);
    assert_eq!(subnets(&world, network), ["10.0.2.0/24"]);
}

/// One node, and the network `app` with the subnet 10.0.2.0/24.
fn swarm() -> (World, NetworkId) {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "first"}));
    let network = world.create_network(json!({"Name": "app", "Attachable": true}));
    (world, network)
}

fn attach(world: &mut World, number: usize) -> Result<AttachmentGrant, RequestError> {
    let request = world.attach_request(&format!("a{number}"), "app");
    world.attach(world.nodes[0], request)
}

/// Attaches workloads until one is refused.
fn fill(world: &mut World) -> RequestError {
    (0..300)
        .find_map(|number| attach(world, number).err())
        .unwrap()
}

fn subnets(world: &World, network: NetworkId) -> Vec<String> {
    let subnets = &world.state.network(network).unwrap().subnets;
    subnets
        .iter()
        .map(|subnet| subnet.net.to_string())
        .collect()
}

fn assert_consistent(world: &World) {
    let restored = State::from_json(&world.state.to_json()).unwrap();
    assert_eq!(restored, world.state);
    assert_eq!(restored.audit_addresses(), Vec::<String>::new());
}
