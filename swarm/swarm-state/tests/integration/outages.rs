//! Which tasks survive the absence of their node.

use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::{TaskState, TaskStatus};
use swarm_state::spec::{Availability, NodeState};
use swarm_state::{NodeStatusUpdate, Operation, ServiceId, TaskId, TaskStatusUpdate};

use crate::support::{World, create, image, images};

#[test]
fn a_task_that_cannot_run_elsewhere_survives_a_long_absence() {
    let two = json!({"Replicated": {"Replicas": 2}});
    let host_port = json!({"PublishMode": "host", "PublishedPort": 80, "TargetPort": 80});
    let whole_node = json!({"Reservations": {"NanoCPUs": 2_000_000_000}});
    for spec in [
        pinned(),
        json!({"Mode": {"Global": {}}}),
        json!({"Mode": {"GlobalJob": {}}}),
        json!({"Mode": two, "TaskTemplate": {"Placement": {"MaxReplicas": 1}}}),
        json!({"Mode": two, "TaskTemplate": {"Resources": whole_node}}),
        json!({"Mode": two, "EndpointSpec": {"Ports": [host_port]}}),
    ] {
        let (mut world, service, task) = outage(spec.clone());
        let before = ids(&world, service);
        world.run_for(SECOND * 3600);

        let state = &world.state;
        let listed = state.listed_desired_state(state.task(task).unwrap());
        assert_eq!(listed, TaskState::Shutdown, "{spec}");
        let running = state.task_counts(state.service(service).unwrap()).running;
        assert_eq!(usize::try_from(running), Ok(before.len() - 1), "{spec}");

        come_back(&mut world);
        assert_eq!(ids(&world, service), before, "{spec}");
        assert_eq!(world.running(service).len(), before.len(), "{spec}");
    }
}

#[test]
fn a_replica_stays_only_if_its_node_returns_before_the_replacement_runs() {
    for (progress, stays) in [
        (TaskState::Starting, true),
        (TaskState::Rejected, true),
        (TaskState::Running, false),
    ] {
        let (mut world, service, task) = outage(json!({}));
        world.now = world.now.plus(SECOND * 20);
        world.plan();
        let successor = world.state.tasks_on(world.nodes[1]).next().unwrap().id;
        world.report(successor, progress);
        world.plan();

        come_back(&mut world);
        let running = world.running(service);
        assert_eq!((running.len(), running[0].id == task), (1, stays));
    }
}

#[test]
fn a_suspicion_only_replaces_one_of_several_stateless_replicas_and_can_be_undone() {
    let volume = json!({"Mounts": [{"Type": "volume", "Source": "data"}]});
    for (spec, replacements) in [
        (two_replicas(json!({})), 1),
        (json!({}), 0),
        (json!({"Mode": {"Global": {}}}), 0),
        (json!({"Mode": {"ReplicatedJob": {}}}), 0),
        (two_replicas(json!({"ContainerSpec": volume})), 0),
        (
            two_replicas(json!({"RestartPolicy": {"Condition": "none"}})),
            0,
        ),
    ] {
        let (mut world, service, task) = outage(spec.clone());
        come_back(&mut world);
        let node = world.nodes[0];
        let before = ids(&world, service);

        for (is_suspected, extra) in [(true, replacements), (false, 0)] {
            world.ok(Operation::SetNodeSuspected { node, is_suspected });
            world.run_for(SECOND * 30);

            let task = world.state.task(task).unwrap();
            assert!(task.should_run(), "{spec}");
            assert_eq!(world.state.is_absent(task), extra > 0, "{spec}");
            assert_eq!(ids(&world, service).len(), before.len() + extra, "{spec}");
        }
    }
}

#[test]
fn a_suspected_node_gets_new_services_but_not_its_own_replacements() {
    let (mut world, service, _) = outage(two_replicas(pinned()["TaskTemplate"].take()));
    come_back(&mut world);
    suspect(&mut world, 0);

    let mut spec = pinned();
    spec["Name"] = "new".into();
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = "v1".into();
    let new = world.create_service(spec);
    world.run_for(SECOND * 3);

    assert_eq!([service, new].map(|id| world.running(id).len()), [2, 1]);
}

#[test]
fn a_successor_on_a_suspected_node_does_not_take_over() {
    for is_update in [true, false] {
        let (mut world, service, task) = outage(json!({"UpdateConfig": {"Order": "start-first"}}));
        come_back(&mut world);
        if is_update {
            world.update_service(service, |spec| image(spec, "v2"));
        } else {
            world.set_availability(world.nodes[0], Availability::Drain);
        }

        world.plan();
        let successor = world.state.tasks_on(world.nodes[1]).next().unwrap().id;
        world.report(successor, TaskState::Running);
        suspect(&mut world, 1);
        world.run_for(SECOND * 40);
        assert!(world.state.task(task).unwrap().should_run(), "{is_update}");
    }
}

#[test]
fn a_suspected_node_still_gets_updates_and_further_replicas() {
    let mut spec = pinned();
    spec["UpdateConfig"] = json!({"Order": "start-first"});
    let (mut world, service, _) = outage(spec);
    come_back(&mut world);
    suspect(&mut world, 0);

    world.update_service(service, |spec| image(spec, "v2"));
    world.scale(service, 2);
    world.settle();
    assert_eq!(world.running(service).len(), 3);
}

#[test]
fn a_suspected_node_is_the_last_choice() {
    let (mut world, service, _) = outage(json!({}));
    come_back(&mut world);
    suspect(&mut world, 1);

    world.scale(service, 3);
    world.settle();
    assert_eq!(world.state.tasks_on(world.nodes[1]).count(), 0);
}

#[test]
fn the_wait_of_a_task_with_data_counts_from_the_suspicion() {
    let volume = json!({"Mounts": [{"Type": "volume", "Source": "data"}]});
    let (mut world, service, task) = outage(json!({"TaskTemplate": {"ContainerSpec": volume}}));
    come_back(&mut world);
    suspect(&mut world, 0);
    world.run_for(SECOND * 4);

    world.set_node(world.nodes[0], NodeState::Down);
    world.run_for(SECOND * 15);
    assert_eq!(ids(&world, service), [task]);

    world.run_for(SECOND);
    assert_ne!(world.running(service)[0].id, task);
}

#[test]
fn a_task_with_data_waits_as_long_as_in_docker() {
    for (mount, waits) in [
        (json!({"Type": "volume", "Source": "data"}), true),
        (json!({"Type": "bind", "Source": "/srv"}), true),
        (
            json!({"Type": "bind", "Source": "/etc", "ReadOnly": true}),
            false,
        ),
        (json!({"Type": "bind", "Source": "/run/docker.sock"}), false),
        (json!({"Type": "tmpfs"}), false),
    ] {
        let spec = two_replicas(json!({"ContainerSpec": {"Mounts": [mount]}}));
        let (mut world, service, _) = outage(spec);
        world.run_for(SECOND * 19);
        assert_eq!(ids(&world, service).len() == 2, waits, "{mount}");

        world.run_for(SECOND);
        assert_eq!(world.running(service).len(), 2, "{mount}");
    }
}

#[test]
fn a_volume_that_only_the_image_declares_counts_as_data() {
    let (mut world, service, task) = outage(two_replicas(json!({})));
    let status = TaskStatus {
        state: TaskState::Running,
        new_volumes: vec!["/data".to_owned()],
        ..TaskStatus::default()
    };
    world.ok(Operation::UpdateTaskStatuses {
        node: world.nodes[0],
        updates: vec![TaskStatusUpdate { task, status }],
    });

    world.run_for(SECOND * 19);
    assert_eq!(ids(&world, service).len(), 2);

    world.run_for(SECOND);
    assert_eq!(world.running(service).len(), 2);
}

#[test]
fn an_only_replica_or_a_job_waits_as_long_as_in_docker() {
    let after_election = r#"heartbeat failure for node in "unknown" state"#;
    for (spec, period, message, seconds) in [
        (json!({}), 5, "heartbeat failure", 20),
        (
            json!({"Mode": {"ReplicatedJob": {}}}),
            5,
            "heartbeat failure",
            20,
        ),
        (
            json!({"TaskTemplate": {"RestartPolicy": {"Delay": 0}}}),
            5,
            "heartbeat failure",
            15,
        ),
        (json!({}), 1, "heartbeat failure", 8),
        (json!({}), 5, after_election, 45),
    ] {
        let (mut world, service, task) = outage(spec.clone());
        world.edit(|state| {
            state["cluster"]["spec"]["Dispatcher"]["HeartbeatPeriod"] =
                (period * 1_000_000_000_u64).into();
        });
        world.ok(Operation::SetNodeStatus {
            nodes: vec![NodeStatusUpdate {
                id: world.nodes[0],
                state: NodeState::Down,
                message: message.to_owned(),
                has_left: false,
            }],
        });

        world.run_for(SECOND * (seconds - 1));
        assert_eq!(ids(&world, service), [task], "{spec}, {seconds}");

        world.run_for(SECOND);
        assert_ne!(world.running(service)[0].id, task, "{spec}, {seconds}");
    }
}

#[test]
fn an_only_replica_waits_even_if_its_start_was_not_reported() {
    let mut world = World::new(2);
    let service = create(&mut world, "sleep", &json!({}), &json!({"Replicated": {}}));
    world.plan();
    let before = ids(&world, service);

    world.set_node(world.nodes[0], NodeState::Down);
    world.run_for(SECOND * 19);
    come_back(&mut world);
    assert_eq!(ids(&world, service), before);
    assert_eq!(world.running(service).len(), 1);
}

#[test]
fn a_command_during_an_outage_does_not_start_a_second_copy_sooner_than_in_docker() {
    let commands: [fn(&mut World, ServiceId); 3] = [
        |world, service| world.update_service(service, |spec| image(spec, "v2")),
        |world, _| world.set_availability(world.nodes[0], Availability::Drain),
        |world, service| {
            world.scale(service, 0);
            world.settle();
            world.scale(service, 1);
        },
    ];
    for (number, command) in commands.iter().enumerate() {
        let (mut world, service, _) = outage(json!({}));
        command(&mut world, service);
        world.run_for(SECOND * 14);
        assert!(world.running(service).is_empty(), "{number}");

        world.run_for(SECOND);
        assert_eq!(world.running(service).len(), 1, "{number}");
    }
}

#[test]
fn a_task_that_a_reboot_took_is_replaced_without_its_restart_delay() {
    let mut spec = pinned();
    spec["TaskTemplate"]["RestartPolicy"] = json!({"Delay": 3_600_000_000_000_u64});
    let (mut world, service, task) = outage(spec);
    world.run_for(SECOND * 60);
    come_back(&mut world);

    world.report_lost(task);
    world.settle();
    assert_eq!(world.running(service).len(), 1);
}

#[test]
fn a_task_that_its_engine_stopped_is_replaced_and_uses_up_no_attempt() {
    let policy = json!({"Condition": "on-failure", "MaxAttempts": 1});
    for mode in [
        json!({"Replicated": {"Replicas": 1}}),
        json!({"Global": {}}),
        json!({"ReplicatedJob": {}}),
    ] {
        let mut world = World::new(1);
        let service = create(&mut world, "sleep", &policy, &mode);
        world.run_for(SECOND * 600);

        for (is_node_at_fault, expected) in [(true, 1), (true, 1), (false, 1), (false, 0)] {
            let task = world.running(service)[0].id;
            let status = TaskStatus {
                state: TaskState::Failed,
                is_node_at_fault,
                ..TaskStatus::default()
            };
            world.ok(Operation::UpdateTaskStatuses {
                node: world.nodes[0],
                updates: vec![TaskStatusUpdate { task, status }],
            });
            world.run_for(SECOND * 10);
            assert_eq!(world.running(service).len(), expected, "{mode}");
        }
    }
}

#[test]
fn a_global_task_returns_after_a_drain_unless_it_had_ended_by_itself() {
    let policy = json!({"Condition": "on-failure", "MaxAttempts": 1});
    for (program, expected) in [("sleep", 2), ("true", 1), ("false", 2)] {
        for mode in [json!({"Global": {}}), json!({"GlobalJob": {}})] {
            let mut world = World::new(1);
            let service = create(&mut world, program, &policy, &mode);
            world.run_for(SECOND * 60);

            for availability in [Availability::Drain, Availability::Active] {
                world.set_availability(world.nodes[0], availability);
                world.run_for(SECOND * 60);
            }
            assert_eq!(
                world.state.tasks_of(service).count(),
                expected,
                "{program} {mode}"
            );
        }
    }
}

#[test]
fn an_update_a_drain_or_a_whole_day_ends_the_wait() {
    let (mut waiting, service, task) = outage(pinned());
    waiting.run_for(SECOND * 60);

    let mut world = waiting.clone();
    world.update_service(service, |spec| spec.task_template.placement = None);
    world.settle();
    assert_eq!(world.running(service)[0].node_id, Some(world.nodes[1]));

    let mut world = waiting.clone();
    world.update_service(service, |spec| image(spec, "v2"));
    world.settle();
    come_back(&mut world);
    assert_eq!(images(&world, service), ["v2"]);

    let mut world = waiting.clone();
    world.set_availability(world.nodes[0], Availability::Drain);
    world.settle();
    assert!(!world.state.task(task).unwrap().should_run());

    waiting.run_for(SECOND * 24 * 3600);
    assert!(waiting.state.task(task).unwrap().has_ended());
}

/// Runs a service on two nodes, and declares the first one down. Returns that node's task.
fn outage(mut spec: Value) -> (World, ServiceId, TaskId) {
    spec["Name"] = "db".into();
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = "v1".into();

    let mut world = World::new(2);
    let service = world.create_service(spec);
    world.run_for(SECOND * 100);

    let task = world.state.tasks_on(world.nodes[0]).next().unwrap().id;
    world.set_node(world.nodes[0], NodeState::Down);
    (world, service, task)
}

fn suspect(world: &mut World, index: usize) {
    world.ok(Operation::SetNodeSuspected {
        node: world.nodes[index],
        is_suspected: true,
    });
}

fn come_back(world: &mut World) {
    world.set_node(world.nodes[0], NodeState::Ready);
    world.run_for(SECOND * 10);
}

fn pinned() -> Value {
    json!({"TaskTemplate": {"Placement": {"Constraints": ["node.hostname==n1"]}}})
}

fn two_replicas(template: Value) -> Value {
    json!({"Mode": {"Replicated": {"Replicas": 2}}, "TaskTemplate": template})
}

fn ids(world: &World, service: ServiceId) -> Vec<TaskId> {
    world.state.tasks_of(service).map(|task| task.id).collect()
}

const SECOND: Duration = Duration::from_secs(1);
