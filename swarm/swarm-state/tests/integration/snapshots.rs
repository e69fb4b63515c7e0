//! A snapshot stores each specification of tasks once.

use serde_json::Value;
use swarm_state::State;

use crate::support::{World, web};

#[test]
fn tasks_with_the_same_specification_are_stored_together_and_restored() {
    let mut world = World::new(2);
    world.create_service(web("one", 1, 80, &[]));
    let service = world.create_service(web("two", 3, 0, &[]));
    world.settle();
    world.update_service(service, |spec| spec.task_template.force_update += 1);
    world.settle();

    let snapshot = world.state.to_json();
    let json: Value = serde_json::from_slice(&snapshot).unwrap();
    let groups = json["tasks"].as_array().unwrap();
    assert_eq!((world.state.tasks().len(), groups.len()), (7, 3));

    let restored = State::from_json(&snapshot).unwrap();
    assert_eq!(restored, world.state);
}
