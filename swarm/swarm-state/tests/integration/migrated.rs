//! Services that remember their former swarm.

use serde_json::{Value, json};
use swarm_state::ServiceId;
use swarm_state::reconcile::keep_migrated;

use crate::support::World;

#[test]
fn a_replica_keeps_its_slot_and_waits_for_its_data_until_the_label_is_removed() {
    let mut world = World::new(2);
    let mode = json!({"Replicated": {"Replicas": 3}});
    let service = create(&mut world, &mode, "migrated.nodes", "1=n2,4=n2,5=absent");
    redeploy(&mut world, service);

    let mut places: Vec<_> = world
        .running(service)
        .iter()
        .map(|task| (task.slot, task.node_id.unwrap()))
        .collect();
    places.sort_unstable();
    assert_eq!(places, [(1, world.nodes[1]), (4, world.nodes[1])]);
    let waiting = world.state.tasks_of(service).find(|task| task.slot == 5);
    let reason = &waiting.unwrap().status.err;
    assert!(reason.contains("absent, which has not joined"), "{reason}");

    world.update_service(service, |spec| {
        let current = spec.clone();
        spec.labels.remove("migrated.nodes");
        keep_migrated(&current, spec);
    });
    world.settle();
    assert_eq!(world.running(service).len(), 3);
    assert_eq!(world.state.tasks_of(service).count(), 3);
}

#[test]
fn finished_tasks_run_again_only_after_a_change() {
    for (mode, finished) in [
        (json!({"Replicated": {"Replicas": 2}}), "2"),
        (json!({"ReplicatedJob": {"MaxConcurrent": 2}}), "0"),
        (json!({"Global": {}}), "n1"),
        (json!({"GlobalJob": {}}), "n2"),
    ] {
        let mut world = World::new(2);
        let service = create(&mut world, &mode, "migrated.finished", finished);
        redeploy(&mut world, service);
        assert_eq!(world.running(service).len(), 1, "{mode}");

        world.update_service(service, |spec| {
            let current = spec.clone();
            spec.task_template.force_update += 1;
            keep_migrated(&current, spec);
        });
        world.run_for(std::time::Duration::from_secs(30));
        assert_eq!(world.running(service).len(), 2, "{mode}");
    }
}

fn create(world: &mut World, mode: &Value, label: &str, value: &str) -> ServiceId {
    let service = world.create_service(json!({
        "Name": "app",
        "Labels": {"migrated": "true", label: value},
        "TaskTemplate": {"ContainerSpec": {"Image": "sleep"}},
        "Mode": mode,
    }));
    world.settle();
    service
}

/// A stack file has none of the labels.
fn redeploy(world: &mut World, service: ServiceId) {
    world.update_service(service, |spec| {
        let current = spec.clone();
        spec.labels.clear();
        keep_migrated(&current, spec);
    });
    world.settle();
}
