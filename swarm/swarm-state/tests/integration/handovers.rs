//! Tasks that are replaced continue until their successors serve.

use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::{Task, TaskPort, TaskState, TaskStatus, UpdateState};
use swarm_state::spec::{Availability, NodeState};
use swarm_state::{NodeId, Operation, ServiceId, TaskId, TaskStatusUpdate};

use crate::support::{World, image, image_of, images, update_state, web};

#[test]
fn a_program_that_crashes_after_a_second_replaces_no_healthy_task() {
    for (action, end) in [
        ("pause", UpdateState::Paused),
        ("continue", UpdateState::Completed),
        ("rollback", UpdateState::RollbackCompleted),
    ] {
        for policy in [json!({}), json!({"Condition": "none"})] {
            let (mut world, service) = start_first(3, 3, &json!({"RestartPolicy": policy}), action);
            let healthy = running_ids(&world, service);

            world.update_service(service, |spec| image(spec, "new"));
            for _ in 0..60 {
                world.run_for(SECOND);
                for task in running_ids(&world, service) {
                    if !healthy.contains(&task) {
                        world.report(task, TaskState::Failed);
                    }
                }
            }

            assert_eq!(running_ids(&world, service), healthy, "{action} {policy}");
            assert_eq!(update_state(&world, service), Some(end), "{policy}");
        }
    }
}

#[test]
fn another_update_keeps_the_healthy_task_instead_of_the_crashing_one() {
    let (mut world, service) = start_first(1, 1, &json!({}), "pause");
    world.update_service(service, |spec| image(spec, "new"));
    world.run_for(SECOND);

    world.update_service(service, |spec| image(spec, "missing"));
    world.run_for(SECOND * 60);
    assert_eq!(images(&world, service), ["old"]);
}

#[test]
fn a_crash_during_a_rollback_adds_no_replica() {
    let (mut world, service) = start_first(1, 1, &json!({}), "pause");
    world.update_service(service, |spec| image(spec, "new"));
    world.run_for(SECOND);

    world.report(newest(&world, service).id, TaskState::Failed);
    world.update_service(service, |spec| image(spec, "old"));
    world.run_for(SECOND * 60);
    assert_eq!(images(&world, service), ["old"]);
}

#[test]
fn only_the_first_replica_waits_for_the_monitor_time() {
    let (mut world, service) = start_first(2, 3, &json!({}), "pause");
    world.update_service(service, |spec| image(spec, "new"));

    world.run_for(SECOND * 4);
    assert_eq!(images(&world, service), ["new", "old", "old", "old"]);

    world.run_for(SECOND);
    assert_eq!(images(&world, service), ["new"; 3]);
}

#[test]
fn a_task_that_its_host_stopped_before_the_leader_could_is_replaced() {
    let slow = json!({"RestartPolicy": {"Delay": 3_600_000_000_000_u64}});
    let (mut world, service) = start_first(2, 1, &slow, "pause");
    let task = newest(&world, service).id;
    let node = world
        .state
        .task(task)
        .and_then(|task| task.node_id)
        .unwrap();

    let known = world.state.node(node).unwrap().clone();
    let mut description = Box::new(known.description);
    description.is_shutting_down = true;
    world.ok(Operation::RegisterNode {
        id: node,
        description,
        addr: known.status.addr.unwrap(),
        data_path_addr: None,
    });
    world.report(task, TaskState::Shutdown);

    world.run_for(SECOND);
    assert_eq!(world.running(service).len(), 1);
}

#[test]
fn an_overdue_task_fails_the_update() {
    for (action, end) in [
        ("pause", UpdateState::Paused),
        ("continue", UpdateState::Completed),
        ("rollback", UpdateState::RollbackCompleted),
    ] {
        let (mut world, service) = start_first(1, 1, &json!({}), action);
        world.update_service(service, |spec| image(spec, "new"));
        world.plan();

        let status = TaskStatus {
            state: TaskState::Starting,
            err: "nothing listens".to_owned(),
            ..TaskStatus::default()
        };
        let new = newest(&world, service).id;
        report(&mut world, new, status);
        world.plan();
        world.now = world.now.plus(SECOND * 5);
        world.plan();

        assert_eq!(update_state(&world, service), Some(end));
        assert_eq!(images(&world, service), ["old"]);
    }
}

#[test]
fn a_closed_port_of_the_only_task_fails_an_update_only_if_that_rolls_back() {
    for (action, is_tolerated) in [("pause", true), ("rollback", false)] {
        let (mut world, service) = start_first(1, 1, &json!({}), action);
        let old = newest(&world, service).id;
        world.update_service(service, |spec| image(spec, "new"));
        world.plan();

        let tolerates = |world: &World| {
            let new = newest(world, service);
            let assignment = swarm_state::assignment(&world.state, new.node_id.unwrap()).unwrap();
            assignment
                .task(new.id)
                .unwrap()
                .rollout
                .tolerates_closed_ports
        };
        assert!(!tolerates(&world), "the old task still serves");
        world.report(old, TaskState::Failed);
        assert_eq!(tolerates(&world), is_tolerated, "{action}");
    }
}

#[test]
fn new_tasks_inherit_the_ports_of_earlier_ones() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 1, 80, &[]));
    world.settle();
    let status = TaskStatus {
        state: TaskState::Running,
        listening: [8080, 9000].map(TaskPort::tcp).into(),
        ..TaskStatus::default()
    };
    let first = newest(&world, service).id;
    report(&mut world, first, status);

    world.scale(service, 2);
    world.plan();
    let expected = &newest(&world, service).expected_ports;
    assert_eq!(*expected, [8080, 9000].map(TaskPort::tcp).into());

    // The published port must answer, whatever its target is.
    world.update_service(service, |spec| {
        spec.endpoint_spec.as_mut().unwrap().ports[0].target_port = 8081;
    });
    world.plan();
    let expected = &newest(&world, service).expected_ports;
    assert_eq!(*expected, [8081, 9000].map(TaskPort::tcp).into());
}

#[test]
fn a_port_that_a_standby_lacks_is_not_required_of_new_tasks() {
    for is_settled in [true, false] {
        let mut world = World::new(1);
        let service = world.create_service(web("web", 2, 80, &[]));
        world.settle();
        let active = TaskStatus {
            state: TaskState::Running,
            listening: [TaskPort::tcp(8080)].into(),
            ..TaskStatus::default()
        };
        let first = newest(&world, service).id;
        report(&mut world, first, active.clone());
        if is_settled {
            world.now = world.now.plus(SECOND * 30);
        }

        world.update_service(service, |spec| image(spec, "new"));
        world.plan();

        let new = newest(&world, service);
        if is_settled {
            assert_eq!(new.expected_ports, [].into());
        } else {
            assert_eq!(new.expected_ports, active.listening);
            assert!(new.may_be_standby);
        }
    }
}

#[test]
fn the_successor_of_a_standby_may_be_one_although_the_active_task_is_already_updated() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 2, 80, &[]));
    world.settle();
    world.now = world.now.plus(SECOND * 30);

    world.update_service(service, |spec| image(spec, "new"));
    world.plan();
    let first = newest(&world, service).id;
    let stop_old_tasks = |world: &mut World| {
        let tasks = world.state.tasks_of(service);
        let stopping = tasks.filter(|task| !task.should_run() && !task.has_ended());
        for task in Vec::from_iter(stopping.map(|task| task.id)) {
            world.report(task, TaskState::Shutdown);
        }
        world.plan();
    };
    world.report(first, TaskState::Ready);
    world.plan();
    stop_old_tasks(&mut world);

    let active = TaskStatus {
        state: TaskState::Running,
        listening: [TaskPort::tcp(8080)].into(),
        ..TaskStatus::default()
    };
    report(&mut world, first, active);
    world.now = world.now.plus(SECOND * 10);
    world.plan();

    let second = newest(&world, service);
    assert_ne!(second.id, first);
    assert!(second.may_be_standby);
}

#[test]
fn a_task_that_has_just_started_after_a_long_pull_does_not_show_that_a_port_is_gone() {
    let (mut world, service) = start_first(1, 2, &json!({}), "pause");
    let old = running_ids(&world, service);
    let listening = TaskStatus {
        state: TaskState::Running,
        listening: [TaskPort::tcp(9000)].into(),
        ..TaskStatus::default()
    };
    for task in &old {
        report(&mut world, *task, listening.clone());
    }

    world.update_service(service, |spec| image(spec, "new"));
    world.plan();
    let first = newest(&world, service).id;
    world.now = world.now.plus(SECOND * 60);
    world.report(first, TaskState::Running);

    world.now = world.now.plus(SECOND * 10);
    world.plan();
    for task in old {
        if !world.state.task(task).unwrap().should_run() {
            world.report(task, TaskState::Shutdown);
        }
    }
    world.plan();

    let second = newest(&world, service);
    assert_ne!(second.id, first);
    assert_eq!(second.expected_ports, listening.listening);
}

#[test]
fn a_task_leaves_its_node_when_its_successor_runs() {
    let evictions: [fn(&mut World, NodeId); 2] = [
        |world, node| world.set_availability(node, Availability::Drain),
        |world, node| {
            world.update_node(node, |spec| {
                spec.labels.insert("zone".into(), "closed".into());
            });
        },
    ];
    for evict in evictions {
        let placement = json!({"Placement": {"Constraints": ["node.labels.zone != closed"]}});
        let (mut world, service) = start_first(2, 1, &placement, "pause");
        let node = newest(&world, service).node_id.unwrap();

        evict(&mut world, node);
        while world.plan() > 0 || world.work() {
            assert!(!world.running(service).is_empty());
        }

        let running = world.running(service);
        assert_eq!(running.len(), 1);
        assert_ne!(running[0].node_id, Some(node));
    }
}

#[test]
fn a_drain_does_not_wait_for_a_successor_that_will_not_come() {
    let obstacles: [fn(&mut World, ServiceId); 4] = [
        |world, _| world.set_availability(world.nodes[1], Availability::Drain),
        |world, service| world.report(newest(world, service).id, TaskState::Failed),
        |world, _| world.now = world.now.plus(SECOND * 300),
        |world, _| world.set_node(world.nodes[0], NodeState::Down),
    ];
    for obstacle in obstacles {
        let (mut world, service) = start_first(2, 1, &json!({}), "pause");
        world.set_availability(world.nodes[0], Availability::Drain);
        world.plan();
        assert_eq!(world.running(service).len(), 1);

        obstacle(&mut world, service);
        world.plan();
        assert_eq!(world.running(service).len(), 0);

        let tasks = world.state.tasks_of(service);
        assert_eq!(tasks.filter(|task| task.should_run()).count(), 1);
    }
}

#[test]
fn a_task_stays_if_its_node_is_activated_in_time() {
    let (mut world, service) = start_first(2, 1, &json!({}), "pause");
    let before = running_ids(&world, service);

    world.set_availability(world.nodes[0], Availability::Drain);
    world.plan();
    world.set_availability(world.nodes[0], Availability::Active);
    world.run_for(SECOND * 60);
    assert_eq!(running_ids(&world, service), before);
}

const SECOND: Duration = Duration::from_secs(1);

/// A running service with the image `old`.
fn start_first(nodes: u8, replicas: u64, template: &Value, action: &str) -> (World, ServiceId) {
    let mut template = template.clone();
    template["ContainerSpec"] = json!({"Image": "old"});

    let mut world = World::new(nodes);
    let service = world.create_service(json!({
        "Name": "web", "Mode": {"Replicated": {"Replicas": replicas}}, "TaskTemplate": template,
        "UpdateConfig": {"Parallelism": 1, "Order": "start-first", "FailureAction": action},
    }));
    world.run_for(SECOND * 60);

    assert_eq!(image_of(newest(&world, service)), "old");
    (world, service)
}

fn running_ids(world: &World, service: ServiceId) -> Vec<TaskId> {
    world
        .running(service)
        .into_iter()
        .map(|task| task.id)
        .collect()
}

fn newest(world: &World, service: ServiceId) -> &Task {
    let tasks = world.state.tasks_of(service);
    tasks
        .max_by_key(|task| {
            (
                task.spec_version,
                task.meta.created_at,
                task.should_run(),
                task.id,
            )
        })
        .unwrap()
}

fn report(world: &mut World, task: TaskId, status: TaskStatus) {
    world.ok(Operation::UpdateTaskStatuses {
        node: world.state.task(task).unwrap().node_id.unwrap(),
        updates: vec![TaskStatusUpdate { task, status }],
    });
}
