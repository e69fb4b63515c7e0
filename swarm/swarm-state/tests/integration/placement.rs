//! Which nodes the tasks of a service get.

use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::TaskState;
use swarm_state::reconcile::parse_constraint;
use swarm_state::{NodeId, Operation, ServiceId};

use crate::support::{World, image};

#[test]
fn of_equal_nodes_the_oldest_gets_the_task() {
    for placement in [
        json!({}),
        json!({"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.dc"}}]}),
    ] {
        let mut world = World::new(1);
        let id = NodeId::from_random([0; 16]);
        assert!(id < world.nodes[0]);
        world.run_for(Duration::from_secs(1));
        world.start_node(id, 1, "n2".to_owned(), None);
        let service = create(&mut world, 1, placement, json!([]));
        world.settle();
        assert_eq!(per_node(&world, service), [1, 0]);
    }
}

#[test]
fn replicas_are_spread_over_labels() {
    let nodes = [("a", "r1"), ("a", "r2"), ("a", "r2"), ("b", "r1")]; // data centre and rack
    for (labels, before, after) in [
        (vec![], [1, 1, 1, 1], [3, 3, 3, 3]),
        (vec!["dc"], [1, 1, 0, 2], [2, 2, 2, 6]),
        (vec!["dc", "rack"], [1, 1, 0, 2], [3, 2, 1, 6]),
        (vec!["rack"], [1, 1, 1, 1], [3, 3, 3, 3]),
        (vec!["unknown"], [1, 1, 1, 1], [3, 3, 3, 3]),
    ] {
        let mut world = World::new(4);
        for (node, (dc, rack)) in world.nodes.clone().into_iter().zip(nodes) {
            world.update_node(node, |spec| {
                spec.labels = [("dc", dc), ("rack", rack)]
                    .map(|(k, v)| (k.to_owned(), v.to_owned()))
                    .into();
            });
        }
        let spread =
            |label| json!({"Spread": {"SpreadDescriptor": format!("node.labels.{label}")}});
        let preferences: Vec<Value> = labels.iter().map(spread).collect();
        let service = create(
            &mut world,
            4,
            json!({"Preferences": preferences}),
            json!([]),
        );
        world.settle();
        assert_eq!(per_node(&world, service), before, "{labels:?}");
        world.scale(service, 12);
        world.settle();
        assert_eq!(per_node(&world, service), after, "{labels:?}");
    }
}

#[test]
fn host_ports_with_the_same_number_conflict_only_within_a_protocol() {
    for (first, second, nodes) in [
        (vec!["tcp", "udp"], vec!["sctp"], 1),
        (vec!["tcp"], vec!["udp"], 1),
        (vec!["tcp"], vec!["tcp"], 0),
        (vec!["tcp", "udp"], vec!["udp"], 0),
    ] {
        let mut world = World::new(1);
        let [first, second] = [first, second].map(|protocols| {
            let port = |protocol| {
                json!({"Protocol": protocol, "TargetPort": 53, "PublishedPort": 53, "PublishMode": "host"})
            };
            let name = if world.state.services().is_empty() { "first" } else { "second" };
            let ports: Vec<Value> = protocols.iter().map(port).collect();
            create_named(&mut world, name, 1, json!({}), json!(ports))
        });
        world.settle();
        assert_eq!(
            [first, second].map(|id| world.running(id).len()),
            [1, nodes]
        );
    }
}

#[test]
fn tasks_run_only_on_platforms_of_their_image() {
    for (platforms, expected) in [
        (
            json!([{"Architecture": "arm64", "OS": "linux"}, {"Architecture": "amd64", "OS": "linux"}]),
            "",
        ),
        (json!([{"OS": "linux"}]), ""),
        (
            json!([{"Architecture": "arm64", "OS": "linux"}]),
            "no suitable node (unsupported platform on 2 nodes)",
        ),
        (
            json!([{"Architecture": "amd64", "OS": "windows"}]),
            "no suitable node (unsupported platform on 2 nodes)",
        ),
    ] {
        let mut world = World::new(2);
        let service = create(&mut world, 1, json!({"Platforms": platforms}), json!([]));
        world.settle();
        assert_eq!(
            world.state.tasks_of(service).next().unwrap().status.err,
            expected,
            "{platforms}"
        );
        assert_eq!(
            world.running(service).len(),
            usize::from(expected.is_empty()),
            "{platforms}"
        );
    }
}

#[test]
fn reserved_memory_is_used_once() {
    let mut world = World::new(2); // 25 GB each
    let service = world.create_service(json!({
        "Name": "web", "Mode": {"Replicated": {"Replicas": 5}},
        "TaskTemplate": {"ContainerSpec": {"Image": "sleep"},
                         "Resources": {"Reservations": {"MemoryBytes": 10_000_000_000_u64}}},
    }));
    world.settle();
    assert_eq!(per_node(&world, service), [2, 2]);
    let pending = world
        .state
        .tasks_of(service)
        .find(|task| task.node_id.is_none())
        .unwrap();
    assert_eq!(
        pending.status.err,
        "no suitable node (insufficient resources on 2 nodes)"
    );
}

#[test]
fn constraints_on_the_platform_and_the_address() {
    let world = World::new(2); // 192.168.99.100 and 192.168.99.101
    for (constraint, admitted) in [
        ("node.platform.os==linux", [true, true]),
        ("node.platform.os!=linux", [false, false]),
        ("node.platform.os==windows", [false, false]),
        ("node.platform.arch==x86_64", [true, true]),
        ("node.platform.arch!=x86_64", [false, false]),
        ("node.platform==linux", [false, false]),
        ("node.ip==192.168.99.100", [true, false]),
        ("node.ip!=192.168.99.100", [false, true]),
        ("node.ip==192.168.99.100/31", [true, true]),
        ("node.ip!=192.168.99.101/32", [true, false]),
        ("node.ip==192.168.98.0/24", [false, false]),
        ("node.ip==2001:db8::/32", [false, false]),
        ("node.ip!=10.0.0.0/33", [false, false]),
    ] {
        let parsed = parse_constraint(constraint).unwrap();
        let nodes = world
            .nodes
            .iter()
            .map(|node| parsed.admits(world.state.node(*node).unwrap()));
        assert_eq!(nodes.collect::<Vec<_>>(), admitted, "{constraint}");
    }
}

#[test]
fn tasks_leave_nodes_that_lose_a_label() {
    let mut world = World::new(3);
    let nodes = world.nodes.clone();
    let set_disk = |world: &mut World, node: usize, value: &str| {
        world.update_node(nodes[node], |spec| {
            drop(spec.labels.insert("disk".to_owned(), value.to_owned()))
        });
    };
    set_disk(&mut world, 0, "ssd");
    let service = create(
        &mut world,
        2,
        json!({"Constraints": ["node.labels.disk==ssd"]}),
        json!([]),
    );
    world.settle();
    assert_eq!(per_node(&world, service), [2, 0, 0]);
    set_disk(&mut world, 1, "ssd");
    world.settle();
    assert_eq!(per_node(&world, service), [2, 0, 0], "running tasks stay");
    set_disk(&mut world, 0, "hdd");
    world.settle();
    assert_eq!(per_node(&world, service), [0, 2, 0]);
    set_disk(&mut world, 1, "hdd");
    world.settle();
    assert_eq!(per_node(&world, service), [0, 0, 0]);
    set_disk(&mut world, 2, "ssd");
    world.settle();
    assert_eq!(per_node(&world, service), [0, 0, 2]);
}

#[test]
fn an_update_of_the_placement_moves_only_tasks_on_other_nodes() {
    for (constraint, kept, after) in [
        ("node.role==manager", 1, [2, 0]),
        ("node.hostname!=n3", 2, [1, 1]),
        ("node.hostname==n2", 1, [0, 2]),
    ] {
        let mut world = World::new(2);
        let service = create(&mut world, 2, json!({}), json!([]));
        world.settle();
        let before: Vec<_> = world.running(service).iter().map(|task| task.id).collect();
        world.update_service(service, |spec| {
            let placement = json!({"Constraints": [constraint]});
            spec.task_template.placement = Some(serde_json::from_value(placement).unwrap());
        });
        world.run_for(Duration::from_secs(60));
        assert_eq!(per_node(&world, service), after, "{constraint}");
        let running = world.running(service);
        assert_eq!(
            running
                .iter()
                .filter(|task| before.contains(&task.id))
                .count(),
            kept,
            "{constraint}"
        );
    }
}

#[test]
fn unassigned_tasks_disappear_with_their_service() {
    let mut world = World::new(1);
    let service = create(
        &mut world,
        3,
        json!({"Constraints": ["node.hostname==n2"]}),
        json!([]),
    );
    world.settle();
    assert_eq!(world.state.tasks_of(service).count(), 3);
    world.ok(Operation::RemoveService { id: service });
    world.settle();
    assert!(world.state.tasks().is_empty());
}

#[test]
fn a_node_on_which_a_service_fails_again_and_again_is_selected_last() {
    for (history_limit, failures) in [(0, 1), (2, 2), (5, 5), (100, 5)] {
        let mut world = World::with(2, |cluster| {
            cluster.spec.orchestration.task_history_retention_limit = Some(history_limit);
        });
        let service = create(&mut world, 1, json!({}), json!([]));
        for _ in 0..failures {
            world.run_for(Duration::from_secs(6));
            assert_eq!(
                per_node(&world, service),
                [1, 0],
                "history limit {history_limit}"
            );
            let task = world.running(service)[0].id;
            world.report(task, TaskState::Failed);
        }
        world.run_for(Duration::from_secs(6));
        assert_eq!(
            per_node(&world, service),
            [0, 1],
            "history limit {history_limit}"
        );
        world.update_service(service, |spec| image(spec, "new"));
        world.run_for(Duration::from_secs(6));
        assert_eq!(
            per_node(&world, service),
            [1, 0],
            "the new version has not failed there"
        );
    }
}

fn create(world: &mut World, replicas: u64, placement: Value, ports: Value) -> ServiceId {
    create_named(world, "web", replicas, placement, ports)
}

fn create_named(
    world: &mut World,
    name: &str,
    replicas: u64,
    placement: Value,
    ports: Value,
) -> ServiceId {
    world.create_service(json!({
        "Name": name, "Mode": {"Replicated": {"Replicas": replicas}}, "EndpointSpec": {"Ports": ports},
        "TaskTemplate": {"ContainerSpec": {"Image": "sleep"}, "Placement": placement},
    }))
}

/// The number of running tasks on each node.
fn per_node(world: &World, service: ServiceId) -> Vec<usize> {
    let running = world.running(service);
    let on = |node| {
        running
            .iter()
            .filter(|task| task.node_id == Some(node))
            .count()
    };
    world.nodes.iter().map(|node| on(*node)).collect()
}
