//! A leader whose clock is wrong for a while.

use std::time::Duration;

use serde_json::json;
use swarm_state::object::{TaskState, UpdateState};
use swarm_state::spec::NodeState;
use swarm_state::{Operation, Timestamp};

use crate::support::{World, image, update_state, web};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn the_state_has_the_right_time_after_boots_in_1970() {
    let mut world = World::new(1);
    for _ in 0..10 {
        let right = world.now.plus(Duration::from_secs(60));
        set_clock(&mut world, Timestamp::from_millis(5_000));
        set_clock(&mut world, Timestamp::from_millis(15_000));
        set_clock(&mut world, right);
        assert_eq!(world.state.now(), right);
    }
}

#[test]
fn a_jump_does_not_count_towards_the_day_that_a_task_waits_for_its_node() {
    let mut world = World::new(2);
    world.create_service(web("web", 2, 0, &[]));
    world.settle();
    let task = world.state.tasks_on(world.nodes[1]).next().unwrap().id;
    world.set_node(world.nodes[1], NodeState::Down);

    for (hours, expected) in [(23, TaskState::Running), (4, TaskState::Orphaned)] {
        visit_future(&mut world);
        world.run_for(HOUR * hours);
        assert_eq!(world.state.task(task).unwrap().status.state, expected);
    }
}

#[test]
fn a_jump_neither_ends_nor_stalls_the_monitoring_of_an_update() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 1, 0, &[]));
    world.settle();
    world.update_service(service, |spec| {
        let config = json!({"Parallelism": 1, "Monitor": 60_000_000_000_u64});
        spec.update_config = serde_json::from_value(config).unwrap();
        image(spec, "next");
    });
    world.run_for(Duration::from_secs(10));

    visit_future(&mut world);
    assert_eq!(update_state(&world, service), Some(UpdateState::Updating));
    world.run_for(Duration::from_secs(70));
    assert_eq!(update_state(&world, service), Some(UpdateState::Completed));
}

fn visit_future(world: &mut World) {
    let right = world.now;
    set_clock(world, world.state.now().plus(HOUR * 20_000));
    set_clock(world, right);
}

fn set_clock(world: &mut World, clock: Timestamp) {
    world.now = clock;
    world.ok(Operation::Tick {});
    world.settle();
}
