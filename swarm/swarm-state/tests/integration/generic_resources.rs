//! Scheduling by GPUs and other resources that an operator defines.

use std::time::Duration;

use serde_json::json;
use swarm_state::object::UpdateState;
use swarm_state::spec::{ContainerEngine, GenericResource};
use swarm_state::{Operation, ServiceId};

use crate::support::{World, image, images, update_state};

#[test]
fn no_unit_is_given_to_two_tasks() {
    let mut world = world();
    let pair = create(&mut world, "pair", ("gpu", 2), "stop-first");
    let single = create(&mut world, "single", ("gpu", 1), "stop-first");
    let counted = create(&mut world, "counted", ("ssd", 2), "stop-first");
    world.scale(single, 3);
    world.scale(counted, 3);
    world.settle();
    assert_eq!(shares(&world, pair), "GPU=a,b");
    assert_eq!(shares(&world, single), "GPU=c");
    assert_eq!(shares(&world, counted), "SSD=2 SSD=2");

    world.ok(Operation::RemoveService { id: pair });
    world.settle();
    assert_eq!(shares(&world, single), "GPU=c GPU=a GPU=b");
}

#[test]
fn an_update_hands_over_the_last_units_unless_it_starts_first() {
    for (order, version, state) in [
        ("stop-first", "v2", UpdateState::Completed),
        ("start-first", "v1", UpdateState::Paused),
    ] {
        let mut world = world();
        let service = create(&mut world, "model", ("gpu", 3), order);
        world.update_service(service, |spec| image(spec, "v2"));
        world.run_for(Duration::from_secs(60));

        assert_eq!(images(&world, service), [version]);
        assert_eq!(update_state(&world, service), Some(state));
        assert_eq!(shares(&world, service), "GPU=a,b,c");
    }
}

fn world() -> World {
    let gpus =
        ["a", "b", "c"].map(|name| json!({"NamedResourceSpec": {"Kind": "gpu", "Value": name}}));
    let mut offered = gpus.to_vec();
    offered.push(json!({"DiscreteResourceSpec": {"Kind": "ssd", "Value": 5}}));

    let mut world = World::new(2);
    let node = world.state.node(world.nodes[0]).unwrap().clone();
    let mut description = Box::new(node.description);
    description.container_engine = Some(ContainerEngine::default());
    description.resources = serde_json::from_value(json!({"GenericResources": offered})).unwrap();
    world.ok(Operation::RegisterNode {
        id: node.id,
        description,
        addr: node.status.addr.unwrap(),
        data_path_addr: None,
    });
    world
}

fn create(world: &mut World, name: &str, (kind, count): (&str, u64), order: &str) -> ServiceId {
    let wanted = json!([{"DiscreteResourceSpec": {"Kind": kind, "Value": count}}]);
    let service = world.create_service(json!({
        "Name": name,
        "UpdateConfig": {"Order": order},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "v1"},
            "Resources": {"Reservations": {"GenericResources": wanted}},
        },
    }));
    world.settle();
    service
}

fn shares(world: &World, service: ServiceId) -> String {
    let variables: Vec<String> = world
        .running(service)
        .iter()
        .flat_map(|task| GenericResource::environment(&task.generic_resources))
        .collect();
    variables.join(" ").replace("DOCKER_RESOURCE_", "")
}
