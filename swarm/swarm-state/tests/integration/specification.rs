//! Rows of Docker's specification that the managers decide. CONTRIBUTING.md explains their identifiers.

use std::collections::BTreeSet;

use ipnet::IpNet;
use serde_json::{Value, json};
use swarm_state::object::TaskState;
use swarm_state::spec::Availability;
use swarm_state::{NetworkId, Operation, ServiceId, State};

use crate::support::{World, web};

/// S276, S278, S279, S929. A new leader continues with the state that a snapshot holds.
#[test]
fn a_service_keeps_its_vip_in_each_network_for_as_long_as_it_is_in_it() {
    let mut world = World::new(2);
    let networks = ["front", "back"].map(|name| world.create_network(json!({"Name": name})));
    let service = world.create_service(web("web", 2, 0, &["front", "back"]));
    world.settle();
    let vips = |state: &State| networks.map(|id| state.service(service).unwrap().virtual_ip(id));

    let before = vips(&world.state);
    for (vip, network) in before.iter().zip(networks) {
        assert_eq!(vip.unwrap().trunc().to_string(), world.subnet(network));
    }

    world.update_service(service, |spec| spec.task_template.force_update = 1);
    world.settle();
    world.state = State::from_json(&world.state.to_json()).unwrap();
    assert_eq!(vips(&world.state), before);

    world.update_service(service, |spec| spec.task_template.networks.truncate(1));
    world.settle();
    assert_eq!(vips(&world.state), [before[0], None]);
}

/// S288.
#[test]
fn tasks_vips_and_nodes_get_addresses_from_the_range_but_not_the_gateway() {
    let mut world = World::new(2);
    let range: IpNet = "10.9.0.64/28".parse().unwrap();
    let config = json!({"Subnet": "10.9.0.0/24", "IPRange": range.to_string()});
    let network = world.create_network(json!({"Name": "app", "IPAM": {"Config": [config]}}));
    let service = world.create_service(web("web", 8, 0, &["app"]));
    world.settle();

    let state = &world.state;
    let mut addresses = BTreeSet::from_iter(state.service(service).unwrap().virtual_ip(network));
    for task in world.running(service) {
        addresses.extend(&task.attachment(network).unwrap().addresses);
    }
    for node in state.nodes().values() {
        addresses.extend(node.address(network));
    }

    let gateway = state.network(network).unwrap().subnets[0].gateway;
    assert_eq!(addresses.len(), 1 + 8 + 2);
    for addr in addresses.iter().map(IpNet::addr) {
        assert!(range.contains(&addr) && addr != gateway, "{addr}");
    }
}

/// S150, S937, S939.
#[test]
fn a_vni_is_given_on_request_and_to_only_one_network_at_a_time() {
    let mut world = World::new(1);
    let vni = |world: &World, id: NetworkId| world.state.network(id).unwrap().vni.get();
    let requesting = |vni: u32| {
        let options = json!({"com.docker.network.driver.overlay.vxlanid_list": vni.to_string()});
        json!({"Name": format!("n{vni}"), "Options": options})
    };

    for _ in 0..10 {
        let id = world.create_network(json!({"Name": "brief"}));
        world.ok(Operation::RemoveNetwork { id });
    }

    // The first has been used, and the second would be selected next.
    for wanted in [4097, 4107] {
        let id = world.create_network(requesting(wanted));
        assert_eq!(vni(&world, id), wanted);
    }
    for number in 0..20 {
        let id = world.create_network(json!({"Name": format!("other{number}")}));
        assert!(![4096, 4097, 4107].contains(&vni(&world, id)));
    }
}

/// S568, S669, S672, S673, S701.
#[test]
fn a_published_port_has_one_service_unless_all_publish_it_in_host_mode() {
    for (first, second, is_accepted) in [
        (["tcp", "ingress"], ["tcp", "ingress"], false),
        (["tcp", "ingress"], ["tcp", "host"], false),
        (["tcp", "host"], ["tcp", "ingress"], false),
        (["tcp", "host"], ["tcp", "host"], true),
        (["tcp", "ingress"], ["udp", "ingress"], true),
        (["udp", "host"], ["sctp", "ingress"], true),
    ] {
        let is_same_protocol = first[0] == second[0];
        let [first, second] = [(first, 80), (second, 81)].map(|([protocol, mode], target)| {
            json!({"Protocol": protocol, "PublishMode": mode, "PublishedPort": 8080, "TargetPort": target})
        });

        let mut world = World::new(1);
        publish(&mut world, "first", json!([first])).unwrap();
        let other = publish(&mut world, "second", json!([second]));
        assert_eq!(other.is_ok(), is_accepted, "{first} {second}");

        let both = publish(&mut World::new(1), "both", json!([first, second]));
        assert_eq!(both.is_err(), is_same_protocol, "{first} {second}");
    }
}

/// S659, S661, S664.
#[test]
fn a_selected_port_is_none_that_a_service_has_asked_for() {
    let mut world = World::new(1);
    let ports = [
        json!({"TargetPort": 80, "PublishedPort": 30_000}),
        json!({"TargetPort": 80}),
    ];

    let published = [("asks", &ports[0]), ("selected", &ports[1])].map(|(name, port)| {
        let id = publish(&mut world, name, json!([port])).unwrap();
        world.state.service(id).unwrap().endpoint.ports[0].published_port
    });
    assert_eq!(published, [30_000, 30_001]);
}

/// S696, S703.
#[test]
fn a_task_waits_while_every_node_uses_its_host_port() {
    let mut world = World::new(2);
    let port = json!({"TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"});
    let service = world.create_service(json!({
        "Name": "web",
        "Mode": {"Replicated": {"Replicas": 3}},
        "TaskTemplate": {"ContainerSpec": {"Image": "hello"}},
        "EndpointSpec": {"Mode": "dnsrr", "Ports": [port]},
    }));
    world.settle();

    let mut states = Vec::from_iter(world.state.tasks_of(service).map(|task| task.status.state));
    states.sort();
    assert_eq!(
        states,
        [TaskState::Pending, TaskState::Running, TaskState::Running]
    );
}

/// S168, S197, S918, S919, S922. The log puts two requests that race into one of these orders.
#[test]
fn a_network_is_either_removed_or_attached_to_but_never_both() {
    let mut world = World::new(1);
    let id = world.create_network(json!({"Name": "app", "Attachable": true}));

    let request = world.attach_request("first", id);
    let attachment = world.attach(world.nodes[0], request).unwrap();
    let error = world.refused(Operation::RemoveNetwork { id });
    assert!(error.contains("is in use by task"), "{error}");

    world.detach(attachment.id);
    world.ok(Operation::RemoveNetwork { id });
    let request = world.attach_request("second", id);
    let error = world.attach(world.nodes[0], request).unwrap_err();
    assert!(error.message.contains("not found"), "{error}");
}

/// S198, S200 and S202 have Docker refuse this. Availability is about tasks, and nobody schedules a container.
#[test]
fn a_paused_or_drained_node_still_attaches_containers() {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "app", "Attachable": true}));

    for (name, availability) in [("a", Availability::Pause), ("b", Availability::Drain)] {
        world.set_availability(world.nodes[0], availability);
        let request = world.attach_request(name, "app");
        world.attach(world.nodes[0], request).unwrap();
        world.settle();
    }
    assert_eq!(world.state.attachments().len(), 2);
}

/// S318, S320, S321.
#[test]
fn the_ingress_network_cannot_have_the_driver_of_a_plugin_or_of_the_engine() {
    let mut world = World::new(1);
    let id = world.state.ingress().unwrap().id;
    world.ok(Operation::RemoveNetwork { id });

    for driver in ["example/mesh:latest", "bridge"] {
        let spec = json!({"Name": "front", "Driver": driver, "Scope": "swarm", "Ingress": true});
        let error = world.create_network_or(spec).unwrap_err();
        assert!(error.message.contains(driver), "{error}");
    }
    assert!(world.state.ingress().is_none());
}

/// Creates a service with these ports.
fn publish(world: &mut World, name: &str, ports: Value) -> Result<ServiceId, String> {
    let mut spec: Value = serde_json::from_str(&web(name, 1, 0, &[])).unwrap();
    spec["EndpointSpec"]["Ports"] = ports;

    let id = ServiceId::from_random(world.bits());
    let spec = Box::new(serde_json::from_value(spec).unwrap());
    match world.apply(Operation::CreateService { id, spec }) {
        Ok(_) => Ok(id),
        Err(error) => Err(error.message),
    }
}
