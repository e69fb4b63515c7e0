//! Services that remember their former swarm.

use serde_json::{Value, json};
use swarm_state::ServiceId;
use swarm_state::reconcile::keep_migrated;
use swarm_state::spec::ServiceMode;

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

#[test]
fn scaling_down_keeps_the_replica_with_data_even_while_it_waits() {
    let mut world = World::new(2);
    let mode = json!({"Replicated": {"Replicas": 2}});
    let service = create(&mut world, &mode, "migrated.nodes", "2=absent");

    world.update_service(service, |spec| spec.mode = ServiceMode::replicated(1));
    world.settle();
    let slots = Vec::from_iter(world.state.tasks_of(service).map(|task| task.slot));
    assert_eq!(slots, [2]);
}

#[test]
fn a_replica_whose_volume_is_removed_runs_anywhere() {
    let mut world = World::new(2);
    let service = create(
        &mut world,
        &json!({"Replicated": {"Replicas": 1}}),
        "migrated.nodes",
        "1=absent",
    );
    assert!(world.running(service).is_empty());

    world.update_service(service, |spec| {
        spec.task_template
            .container_spec
            .as_mut()
            .unwrap()
            .mounts
            .clear()
    });
    world.run_for(std::time::Duration::from_secs(30));
    assert_eq!(world.running(service).len(), 1);
}

#[test]
fn a_platform_can_add_a_former_node_id_in_every_deployment() {
    let mut world = World::new(2);
    let service = create(
        &mut world,
        &json!({"Global": {}}),
        "migrated.node-ids",
        "old=n2",
    );

    for _ in 0..2 {
        world.update_service(service, |spec| {
            let current = spec.clone();
            let placement = spec.task_template.placement.get_or_insert_default();
            placement.constraints.push("node.id == old".into());
            keep_migrated(&current, spec);
            assert_eq!(spec.task_template.constraints(), ["node.hostname==n2"]);
        });
    }
}

fn create(world: &mut World, mode: &Value, label: &str, value: &str) -> ServiceId {
    let service = world.create_service(json!({
        "Name": "app",
        "Labels": {"migrated": "true", label: value},
        "TaskTemplate": {"ContainerSpec": {"Image": "sleep", "Mounts": [{"Type": "volume", "Source": "db", "Target": "/db"}]}},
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
