//! The labels `virtual-ip` and `task-addresses`.

use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::spec::{Availability, NodeState};
use swarm_state::{Operation, ServiceId, TaskId};

use crate::support::{World, image, web};

#[test]
fn a_virtual_ip_survives_a_removal_and_can_be_changed_without_restarts() {
    let mut world = world();
    let spec = service("db", 1, &json!({"virtual-ip": "10.5.0.10"}));
    let id = world.create_service(&spec);
    world.settle();
    world.ok(Operation::RemoveService { id });

    // No node has acknowledged the release yet.
    let id = world.create_service(&spec);
    world.settle();
    let (before, task) = (vips(&world, id), world.running(id)[0].id);
    assert_eq!(before[0], "10.5.0.10");

    set_label(&mut world, id, "virtual-ip", "10.5.0.20");
    world.settle();
    assert_eq!(vips(&world, id), ["10.5.0.20", &before[1]]);
    assert_eq!(world.running(id)[0].id, task);
}

#[test]
fn each_replica_keeps_its_address_through_updates_and_scaling() {
    let mut world = world();
    let label = json!({"task-addresses": "10.5.0.2-10.5.0.4, fd00:5::11-fd00:5::13"});
    let db = world.create_service(service("db", 3, &label));
    converge(&mut world);
    let all = [
        "10.5.0.2 fd00:5::11",
        "10.5.0.3 fd00:5::12",
        "10.5.0.4 fd00:5::13",
    ];
    assert_eq!(addresses(&world, db), all);

    world.update_service(db, |spec| image(spec, "hello:2"));
    converge(&mut world);
    assert_eq!(addresses(&world, db), all);
    assert_eq!(crate::support::images(&world, db), ["hello:2"; 3]);

    // Others wait rather than take the addresses of the missing replicas.
    world.scale(db, 1);
    converge(&mut world);
    assert_eq!(addresses(&world, db), all[..1]);
    world.create_service(web("crowd", 40, 0, &["net"]));
    converge(&mut world);

    world.scale(db, 3);
    converge(&mut world);
    assert_eq!(addresses(&world, db), all);
}

#[test]
fn a_new_range_replaces_the_tasks() {
    let mut world = world();
    let db = world.create_service(service("db", 2, &json!({})));
    converge(&mut world);

    set_label(&mut world, db, "task-addresses", "10.5.0.21-10.5.0.22");
    converge(&mut world);
    let addresses = addresses(&world, db);
    assert!(
        addresses[0].starts_with("10.5.0.21 ") && addresses[1].starts_with("10.5.0.22 "),
        "{addresses:?}"
    );
}

#[test]
fn a_node_that_is_drained_or_shuts_down_hands_its_address_over() {
    let mut world = world();
    let db = world.create_service(service("db", 1, &json!({"task-addresses": "10.5.0.11"})));
    converge(&mut world);
    let host = |world: &World| world.running(db)[0].node_id.unwrap();

    let drained = host(&world);
    world.set_availability(drained, Availability::Drain);
    converge(&mut world);

    let stopping = world.state.node(host(&world)).unwrap().clone();
    let mut description = Box::new(stopping.description);
    description.is_shutting_down = true;
    world.ok(Operation::RegisterNode {
        id: stopping.id,
        description,
        addr: stopping.status.addr.unwrap(),
        data_path_addr: None,
    });
    converge(&mut world);

    assert!(![drained, stopping.id].contains(&host(&world)));
    assert!(addresses(&world, db)[0].starts_with("10.5.0.11 "));
}

#[test]
fn an_address_leaves_a_silent_node_only_when_that_node_is_removed() {
    let mut world = world();
    let db = world.create_service(service(
        "db",
        3,
        &json!({"task-addresses": "10.5.0.11-10.5.0.13"}),
    ));
    converge(&mut world);

    let failed = world.nodes[2];
    world.set_node(failed, NodeState::Down);
    converge(&mut world);
    world.run_for(Duration::from_secs(3 * 24 * 3600));
    assert_eq!(world.running(db).len(), 2);

    let waiting = world.state.tasks_of(db).find(|task| task.node_id.is_none());
    let error = &waiting.unwrap().status.err;
    assert!(error.contains("docker node rm"), "{error}");

    // After the removal, the remaining nodes still have to forget the old task.
    world.ok(Operation::RemoveNode {
        id: failed,
        force: false,
    });
    world.settle();
    world.acknowledge_by(&[world.nodes[0]]);
    world.settle();
    assert_eq!(world.running(db).len(), 2);

    world.acknowledge_by(&world.nodes.clone()[..2]);
    world.settle();
    let first = addresses(&world, db)
        .into_iter()
        .map(|address| address[..9].to_owned());
    assert_eq!(
        first.collect::<Vec<_>>(),
        ["10.5.0.11", "10.5.0.12", "10.5.0.13"]
    );
}

#[test]
fn a_silent_node_keeps_its_address_when_the_service_is_removed_and_deployed_again() {
    let mut world = world();
    let spec = service("db", 1, &json!({"task-addresses": "10.5.0.11"}));
    let id = world.create_service(&spec);
    converge(&mut world);

    let silent = world.running(id)[0].node_id.unwrap();
    world.set_node(silent, NodeState::Down);
    world.ok(Operation::RemoveService { id });
    world.run_for(Duration::from_secs(3 * 24 * 3600));

    let id = world.create_service(&spec);
    converge(&mut world);
    assert!(world.running(id).is_empty());
}

#[test]
fn addresses_that_cannot_be_had_are_refused_with_the_reason() {
    let range = json!({"task-addresses": "10.5.0.21-10.5.0.22"});
    for (labels, other, reason) in [
        (json!({"virtual-ip": "10.5.0"}), json!({}), "an example"),
        (
            json!({"virtual-ip": "10.9.0.1"}),
            json!({}),
            "in no network of the service",
        ),
        (
            json!({"virtual-ip": "10.5.0.20, 10.5.0.21"}),
            json!({}),
            "second entry",
        ),
        (json!({"virtual-ip": "10.5.0.10"}), json!({}), "in use"),
        (
            json!({"virtual-ip": "10.5.0.12"}),
            json!({}),
            "task-addresses of service first",
        ),
        (
            json!({"virtual-ip": "10.5.0.20"}),
            json!({"EndpointSpec": {"Mode": "dnsrr"}}),
            "dnsrr",
        ),
        (
            json!({"task-addresses": "10.5.0.22-10.5.0.21"}),
            json!({}),
            "an example",
        ),
        (
            json!({"task-addresses": "10.5.0.21"}),
            json!({}),
            "2 replicas need more",
        ),
        (
            json!({"task-addresses": "10.5.0.9-10.5.0.10"}),
            json!({}),
            "10.5.0.10 is not available",
        ),
        (
            json!({"task-addresses": "10.5.0.30-10.5.0.33"}),
            json!({}),
            "10.5.0.31 is not available",
        ),
        (range.clone(), json!({"Mode": {"Global": {}}}), "replicated"),
        (
            range,
            json!({"UpdateConfig": {"Order": "start-first"}}),
            "stop-first",
        ),
    ] {
        let mut world = world();
        let first = json!({"virtual-ip": "10.5.0.10", "task-addresses": "10.5.0.11-10.5.0.12"});
        world.create_service(service("first", 0, &first));

        let mut spec = service("db", 2, &labels);
        spec.as_object_mut()
            .unwrap()
            .extend(other.as_object().unwrap().clone());
        let id = ServiceId::from_random(world.bits());
        let spec = serde_json::from_value(spec).unwrap();
        let text = world.refused(Operation::CreateService { id, spec });
        assert!(text.contains(reason), "{labels}: {text}");
    }
}

#[test]
fn an_attachment_cannot_take_the_address_of_a_missing_replica() {
    let mut world = world();
    world.create_service(service("db", 0, &json!({"task-addresses": "10.5.0.11"})));

    let mut request = world.attach_request("squatter", "net");
    request.addresses.push([10, 5, 0, 11].into());
    let error = world
        .attach(world.nodes[0], request)
        .unwrap_err()
        .to_string();
    assert!(error.contains("task-addresses of service db"), "{error}");
}

#[test]
fn spare_addresses_stay_out_of_a_range_at_the_end_of_the_subnet() {
    let mut world = world();
    let db = world.create_service(service("db", 0, &json!({"task-addresses": "10.5.0.30"})));

    let (node, request) = (world.nodes[0], world.attach_request("container", "net"));
    let network = world.attach(node, request).unwrap().interface.network_id;
    let spares = vec![(TaskId::from_random(world.bits()), network)];
    world.ok(Operation::Reserve {
        node,
        dormant: Vec::new(),
        spares,
    });
    assert_eq!(world.state.reservations().len(), 1);

    world.scale(db, 1);
    converge(&mut world);
    assert!(addresses(&world, db)[0].starts_with("10.5.0.30 "));
}

fn world() -> World {
    let mut world = World::new(3);
    let subnets = json!([{"Subnet": "10.5.0.0/27"}, {"Subnet": "fd00:5::/64"}]);
    world.create_network(json!({
        "Name": "net", "Attachable": true, "EnableIPv6": true, "IPAM": {"Config": subnets},
    }));
    world
}

fn service(name: &str, replicas: u64, labels: &Value) -> Value {
    let mut spec: Value = serde_json::from_str(&web(name, replicas, 0, &["net"])).unwrap();
    spec["Labels"] = labels.clone();
    spec
}

fn set_label(world: &mut World, id: ServiceId, key: &str, value: &str) {
    world.update_service(id, |spec| {
        drop(spec.labels.insert(key.into(), value.into()))
    });
}

/// Much shorter than a quarantine, so only acknowledgements can free an address.
fn converge(world: &mut World) {
    for _ in 0..8 {
        world.run_for(Duration::from_millis(100));
        world.acknowledge();
    }
    world.settle();
}

fn vips(world: &World, id: ServiceId) -> Vec<String> {
    let vips = &world.state.service(id).unwrap().endpoint.virtual_ips;
    vips.iter().map(|vip| vip.addr.addr().to_string()).collect()
}

/// Those of each running replica, in the order of the slots.
fn addresses(world: &World, id: ServiceId) -> Vec<String> {
    let tasks = world.running(id).into_iter().map(|task| {
        let addresses = task.networks[0]
            .addresses
            .iter()
            .map(|address| address.addr().to_string());
        addresses.collect::<Vec<_>>().join(" ")
    });
    tasks.collect()
}
