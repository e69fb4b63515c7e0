//! Tasks that need a container engine: their nodes, and pulls during updates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::{Task, TaskState, UpdateState};
use swarm_state::spec::ContainerEngine;
use swarm_state::worker::{AssignmentSource, EarlierTasks, LocalTasks};
use swarm_state::{
    Operation, RequestErrorKind, ServiceId, TaskId, TaskStatusUpdate, assignment, reconcile,
};

use crate::support::{World, image, image_of, images, update_state};

#[test]
fn only_nodes_with_a_working_engine_get_tasks_that_need_one() {
    let mut world = World::new(3);
    set_engine(&mut world, 1, Some("it does not answer"));
    let nginx = create(&mut world, "nginx", &json!({"Replicated": {"Replicas": 3}}));
    let hello = create(&mut world, "hello", &json!({"Global": {}}));
    world.settle();

    assert_eq!(world.running(hello).len(), 3);
    let task = world.state.tasks_of(nginx).next().unwrap();
    assert_eq!(
        task.status.err,
        "no suitable node (no container engine on 2 nodes; the container engine has failed on 1 node)"
    );

    set_engine(&mut world, 1, None);
    world.settle();
    let nodes: Vec<_> = world
        .running(nginx)
        .iter()
        .map(|task| task.node_id)
        .collect();
    assert_eq!(nodes, [Some(world.nodes[1]); 3]);
}

#[test]
fn an_update_pulls_before_it_stops_the_old_task_and_starts_after_it() {
    for mode in [
        json!({"Replicated": {"Replicas": 1}}),
        json!({"Global": {}}),
    ] {
        let (mut world, service) = updating(&mode);
        let new = newest(&world, service).id;

        // The host port of the old task is no obstacle, and the pull may take long.
        world.report(new, TaskState::Preparing);
        world.now = world.now.plus(Duration::from_secs(600));
        plan_all(&mut world);
        assert_eq!(oldest(&world, service).desired_state, TaskState::Running);

        world.report(new, TaskState::Ready);
        plan_all(&mut world);
        assert_eq!(oldest(&world, service).desired_state, TaskState::Shutdown);
        assert_eq!(newest(&world, service).desired_state, TaskState::Ready);

        world.run_for(Duration::from_secs(10));
        assert_eq!(images(&world, service), ["nginx:2"]);
        assert_eq!(update_state(&world, service), Some(UpdateState::Completed));
    }
}

#[test]
fn a_node_holds_back_a_successor_when_the_managers_have_stopped_waiting() {
    let (mut world, service) = updating(&json!({"Replicated": {"Replicas": 1}}));
    let old = oldest(&world, service).clone();
    let new = newest(&world, service).id;
    world.report(new, TaskState::Ready);
    plan_all(&mut world);
    world.now = world.now.plus(Duration::from_secs(600));
    plan_all(&mut world);
    assert_eq!(newest(&world, service).desired_state, TaskState::Running);

    for is_deleted in [false, true] {
        let mut assignment = assignment(&world.state, old.node_id.unwrap()).unwrap();
        assignment
            .tasks
            .retain(|assigned| !is_deleted || assigned.task.id == new);
        let mut local = LocalTasks::new(EarlierTasks {
            adopted: [(old.id, old.name.clone())].into(),
            ended: Vec::new(),
        });
        local.set_assignment(&assignment, AssignmentSource::Leader, &mut BTreeMap::new());
        assert_eq!(local.held_back(&assignment), [new].into());

        let mut start_first = assignment.clone();
        for assigned in &mut start_first.tasks {
            assigned.rollout.may_overlap = true;
        }
        assert_eq!(local.held_back(&start_first), BTreeSet::new());

        local.handle_finished(old.id);
        assert_eq!(local.held_back(&assignment), BTreeSet::new());
    }
}

#[test]
fn a_dead_task_is_replaced_without_its_exit_code_only_if_that_cannot_matter() {
    for (mode, condition, is_replaced) in [
        (json!({"Replicated": {"Replicas": 1}}), "any", true),
        (json!({"Replicated": {"Replicas": 1}}), "on-failure", false),
        (json!({"ReplicatedJob": {}}), "any", false),
    ] {
        let mut world = World::new(1);
        let policy = json!({"Condition": condition, "Delay": 0});
        let service = crate::support::create(&mut world, "hello", &policy, &mode);
        world.settle();

        let Task { id, mut status, .. } = world.running(service)[0].clone();
        status.is_node_at_fault = true;
        world.ok(Operation::UpdateTaskStatuses {
            node: world.nodes[0],
            updates: vec![TaskStatusUpdate { task: id, status }],
        });
        plan_all(&mut world);

        let has_successor = world
            .state
            .tasks_of(service)
            .any(|task| task.id != id && task.desired_state == TaskState::Running);
        assert_eq!(has_successor, is_replaced, "{mode} {condition}");
    }
}

#[test]
fn a_failed_pull_leaves_the_old_task_running() {
    let (mut world, service) = updating(&json!({"Replicated": {"Replicas": 1}}));
    let old = oldest(&world, service).id;

    for _ in 0..3 {
        let new = newest(&world, service);
        assert_eq!(
            (image_of(new), new.desired_state),
            ("nginx:2", TaskState::Ready)
        );
        world.report(new.id, TaskState::Rejected);
        plan_all(&mut world);
    }
    assert_eq!(update_state(&world, service), Some(UpdateState::Paused));

    world.update_service(service, |spec| image(spec, "nginx"));
    world.run_for(Duration::from_secs(10));
    let running: Vec<_> = world.running(service).iter().map(|task| task.id).collect();
    assert_eq!(running, [old]);
}

#[test]
fn the_present_and_the_previous_image_are_needed() {
    let (mut world, service) = updating(&json!({"Global": {}}));
    world.update_service(service, |spec| image(spec, "nginx:3"));

    let needed = ["nginx", "nginx:2", "nginx:3"].map(|image| world.state.needs_image(image));
    assert_eq!(needed, [false, true, true]);
}

#[test]
fn a_stopped_task_is_started_again_once_and_on_its_own_node() {
    for mode in [
        json!({"Replicated": {"Replicas": 3}}),
        json!({"Global": {}}),
    ] {
        let mut world = World::new(3);
        let policy = json!({"Condition": "on-failure"});
        let service = crate::support::create(&mut world, "hello", &policy, &mode);
        world.settle();
        let old = world.running(service)[2].clone();
        let node = old.node_id.unwrap();
        let new = TaskId::from_random(world.bits());
        let steps = |world: &World, node| reconcile::start_again(&world.state, node, old.id, new);

        assert_eq!(
            steps(&world, node).unwrap_err().kind,
            RequestErrorKind::Unavailable
        );
        world.report(old.id, TaskState::Complete);
        world.settle();
        assert_eq!(world.running(service).len(), 2);

        let other = *world.nodes.iter().find(|other| **other != node).unwrap();
        assert_eq!(
            steps(&world, other).unwrap_err().kind,
            RequestErrorKind::NotFound
        );

        let first = steps(&world, node).unwrap();
        world.ok(Operation::Plan { steps: first });
        let new = world.state.task(new).unwrap();
        assert_eq!((new.node_id, new.slot), (old.node_id, old.slot));

        world.settle();
        assert_eq!(world.running(service).len(), 3);
        assert_eq!(steps(&world, node).unwrap(), []);
    }
}

/// One node, on which the successor of a task with a host port has been assigned.
fn updating(mode: &Value) -> (World, ServiceId) {
    let mut world = World::new(1);
    set_engine(&mut world, 0, None);
    let service = create(&mut world, "nginx", mode);
    world.update_service(service, |spec| {
        let port = json!({"TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"});
        spec.endpoint_spec = serde_json::from_value(json!({"Ports": [port]})).unwrap();
    });
    world.settle();

    world.update_service(service, |spec| image(spec, "nginx:2"));
    plan_all(&mut world);
    assert_eq!(newest(&world, service).status.state, TaskState::Assigned);
    (world, service)
}

fn create(world: &mut World, image: &str, mode: &Value) -> ServiceId {
    let template = json!({"ContainerSpec": {"Image": image}, "RestartPolicy": {"Delay": 0}});
    world.create_service(json!({"Name": image, "TaskTemplate": template, "Mode": mode}))
}

fn set_engine(world: &mut World, node: usize, failure: Option<&str>) {
    let node = world.state.node(world.nodes[node]).unwrap().clone();
    let mut description = Box::new(node.description);
    description.container_engine = Some(ContainerEngine {
        failure: failure.map(str::to_owned),
        ..ContainerEngine::default()
    });

    world.ok(Operation::RegisterNode {
        id: node.id,
        description,
        addr: node.status.addr.unwrap(),
        data_path_addr: None,
    });
}

/// The nodes report nothing meanwhile.
fn plan_all(world: &mut World) {
    assert!((0..50).any(|_| world.plan() == 0), "the plans do not end");
}

fn oldest(world: &World, service: ServiceId) -> &Task {
    let tasks = world.state.tasks_of(service);
    tasks.min_by_key(|task| task.spec_version).unwrap()
}

fn newest(world: &World, service: ServiceId) -> &Task {
    let tasks = world
        .state
        .tasks_of(service)
        .filter(|task| !task.has_ended());
    tasks.max_by_key(|task| task.spec_version).unwrap()
}
