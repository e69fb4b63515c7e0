//! What a removed service keeps while its tasks stop.

use serde_json::{Value, json};
use swarm_state::{Assignment, Operation, ServiceId, State, assignment};

use crate::support::{World, web};

#[test]
fn a_removed_service_keeps_its_vip_and_policy_until_its_tasks_have_exited() {
    let (mut world, id) = world_with_database();
    let before = assigned(&world);

    world.ok(Operation::RemoveService { id });
    world.state = State::from_json(&world.state.to_json()).unwrap();
    let after = assigned(&world);
    let mut expected = before.service(id).unwrap().clone();
    expected.is_removed = true;
    assert_eq!(after.service(id), Some(&expected));
    assert_eq!(after.tasks[0].access, before.tasks[0].access);
    assert_eq!(world.state.audit(), [""; 0]);

    world.settle();
    let snapshot: Value = serde_json::from_slice(&world.state.to_json()).unwrap();
    assert_eq!(snapshot.get("removed_services"), None);
    assert_eq!(world.state.audit(), [""; 0]);
}

#[test]
fn a_redeployed_service_takes_over_its_fixed_vip_immediately() {
    let (mut world, id) = world_with_database();
    let vips = assigned(&world).service(id).unwrap().virtual_ips.clone();

    world.ok(Operation::RemoveService { id });
    let successor = world.create_service(database());
    assert_eq!(assigned(&world).service(id).unwrap().virtual_ips, []);

    world.settle();
    assert_eq!(
        assigned(&world).service(successor).unwrap().virtual_ips,
        vips
    );
    assert_eq!(world.state.audit(), [""; 0]);
}

fn world_with_database() -> (World, ServiceId) {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "net", "IPAM": {"Config": [{"Subnet": "10.5.0.0/24"}]}}));
    let id = world.create_service(database());
    world.settle();
    (world, id)
}

fn database() -> Value {
    let mut spec: Value = serde_json::from_str(&web("db", 1, 0, &["net"])).unwrap();
    spec["Labels"] = json!({"allow-from": "api", "virtual-ip": "10.5.0.50"});
    spec
}

fn assigned(world: &World) -> Assignment {
    assignment(&world.state, world.nodes[0]).unwrap()
}
