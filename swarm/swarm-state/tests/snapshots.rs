//! Snapshots of earlier versions can be restored.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    missing_docs,
    reason = "tests"
)]

mod support;

use serde_json::Value;
use support::{World, web};
use swarm_state::State;

#[test]
fn a_snapshot_in_which_each_task_has_its_specification_is_restored() {
    let mut world = World::new(2);
    world.create_service(web("one", 1, 80, &[]));
    let service = world.create_service(web("two", 3, 0, &[]));
    world.settle();
    world.update_service(service, |spec| spec.task_template.force_update += 1);
    world.settle();

    let mut json: Value = serde_json::from_slice(&world.state.to_json()).unwrap();
    let mut tasks = serde_json::Map::new();
    for group in json["tasks"].as_array().unwrap() {
        for task in group["tasks"].as_array().unwrap() {
            let mut task = task.clone();
            task["spec"] = group["spec"].clone();
            task["endpoint_spec"] = group["endpoint_spec"].clone();
            tasks.insert(task["id"].as_str().unwrap().to_owned(), task);
        }
    }
    assert!(tasks.len() > json["tasks"].as_array().unwrap().len());
    json["tasks"] = tasks.into();
    let restored = State::from_json(&serde_json::to_vec(&json).unwrap()).unwrap();
    assert_eq!(restored, world.state);
}
