//! With the restart condition `none`, only an update runs a program again.

use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::{Task, TaskState};
use swarm_state::spec::{Availability, NodeState};
use swarm_state::{Operation, ServiceId, TaskId};

use crate::support::World;

#[test]
fn nothing_that_happens_to_its_node_runs_a_task_again() {
    for mode in modes() {
        for (name, event) in EVENTS {
            let (mut world, service, task) = mailing(&mode);
            let before = world.state.clone();
            event(&mut world, task);
            world.run_for(SECOND * 600);

            let is_new = |other: &&Task| before.task(other.id).is_none();
            assert_eq!(
                world.state.tasks_of(service).find(is_new),
                None,
                "{name}, {mode}"
            );
        }
    }
}

#[test]
fn a_forced_update_runs_it_again() {
    for (name, event) in EVENTS {
        let (mut world, service, task) = mailing(&modes()[0]);
        event(&mut world, task);
        world.run_for(SECOND * 600);

        world.update_service(service, |spec| spec.task_template.force_update += 1);
        world.run_for(SECOND * 60);
        let running = world.running(service);
        assert_eq!((running.len(), running[0].id == task), (1, false), "{name}");
    }
}

#[test]
fn it_continues_when_its_node_returns_from_a_long_outage() {
    for mode in modes() {
        let (mut world, service, task) = mailing(&mode);
        world.set_node(world.nodes[1], NodeState::Down);
        world.run_for(SECOND * 3600);
        world.set_node(world.nodes[1], NodeState::Ready);
        world.settle();
        assert!(
            world
                .running(service)
                .iter()
                .any(|running| running.id == task),
            "{mode}"
        );
    }
}

#[test]
fn a_drain_lets_a_job_finish() {
    let (mut world, service, task) = mailing(&json!({"ReplicatedJob": {}}));
    world.set_availability(world.nodes[1], Availability::Drain);
    world.run_for(SECOND * 600);
    assert_eq!(world.running(service)[0].id, task);
}

#[test]
fn a_task_that_has_not_started_moves_once_its_node_has_confirmed_that() {
    for mode in [json!({"Replicated": {}}), json!({"ReplicatedJob": {}})] {
        let mut world = World::new(2);
        let service = world.create_service(spec(&mode));
        world.plan();
        let task = world.state.tasks_of(service).next().unwrap().id;

        world.set_availability(world.nodes[0], Availability::Drain);
        world.plan();
        assert_eq!(world.state.tasks_of(service).count(), 1, "{mode}");

        world.report(task, TaskState::Shutdown);
        world.settle();
        assert_eq!(
            world.running(service)[0].node_id,
            Some(world.nodes[1]),
            "{mode}"
        );
    }
}

/// Runs a service with a task on the second of two nodes, and returns that task.
fn mailing(mode: &Value) -> (World, ServiceId, TaskId) {
    let mut world = World::new(2);
    world.set_availability(world.nodes[0], Availability::Pause);
    let service = world.create_service(spec(mode));
    world.settle();
    world.set_availability(world.nodes[0], Availability::Active);
    world.run_for(SECOND * 100);

    let task = world.state.tasks_on(world.nodes[1]).next().unwrap();
    assert_eq!(task.status.state, TaskState::Running);
    let task = task.id;
    (world, service, task)
}

fn spec(mode: &Value) -> Value {
    json!({
        "Name": "mailing", "Mode": mode, "UpdateConfig": {"Order": "start-first"},
        "TaskTemplate": {"ContainerSpec": {"Image": "sleep"}, "RestartPolicy": {"Condition": "none"}},
    })
}

fn modes() -> [Value; 4] {
    ["Replicated", "ReplicatedJob", "Global", "GlobalJob"].map(|mode| json!({mode: {}}))
}

type Event = fn(&mut World, TaskId);

const EVENTS: [(&str, Event); 6] = [
    ("engine restart", |world, task| world.report_lost(task)),
    ("power cut", |world, task| {
        world.set_node(world.nodes[1], NodeState::Down);
        world.run_for(SECOND * 120);
        world.set_node(world.nodes[1], NodeState::Ready);
        world.report_lost(task);
    }),
    ("down for good", |world, _| {
        world.set_node(world.nodes[1], NodeState::Down);
        world.run_for(SECOND * 25 * 3600);
    }),
    ("reboot", |world, _| {
        for is_shutting_down in [true, false] {
            world.describe(world.nodes[1], |node| {
                node.is_shutting_down = is_shutting_down
            });
            world.run_for(SECOND * 60);
        }
    }),
    ("drain", |world, _| {
        for availability in [Availability::Drain, Availability::Active] {
            world.set_availability(world.nodes[1], availability);
            world.run_for(SECOND * 60);
        }
    }),
    ("removal", |world, _| {
        let id = world.nodes[1];
        world.ok(Operation::RemoveNode { id, force: true });
    }),
];
const SECOND: Duration = Duration::from_secs(1);
