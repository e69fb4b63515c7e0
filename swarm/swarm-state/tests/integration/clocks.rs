//! A leader whose clock is wrong for a while.

use std::time::Duration;

use serde_json::json;
use swarm_state::object::{Renewal, TaskState, UpdateState};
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

#[test]
fn objects_have_true_dates_after_the_clock_was_ahead() {
    let mut world = World::new(1);
    let start = world.now;
    let old = world.create_service(web("old", 1, 0, &[]));
    visit_future(&mut world);
    let new = world.create_service(web("new", 1, 0, &[]));
    world.update_service(old, |spec| image(spec, "next"));
    world.run_for(Duration::from_secs(60));

    let [old, new] = [old, new].map(|id| world.state.service(id).unwrap());
    assert!(old.meta.created_at < new.meta.created_at);
    let update = old.update_status.as_ref().unwrap();
    let mut dates = vec![old.meta.date_of(update.started_at.unwrap())];
    for meta in [old.meta, new.meta] {
        dates.extend([meta.created_date(), meta.updated_date()]);
    }
    for task in world.state.tasks_of(new.id) {
        dates.extend([
            task.meta.created_date(),
            task.meta.date_of(task.running_since.unwrap()),
        ]);
    }
    for date in dates {
        assert!((start..=world.now).contains(&date), "{date}");
    }
}

#[test]
fn time_passes_at_its_true_speed_and_corrections_do_not_count() {
    let mut world = World::new(1);
    for _ in 0..3 {
        for error in [HOUR / 6, HOUR * 400_000] {
            // The week stands for a swarm that is switched off.
            for elapsed in [HOUR / 60, HOUR * 24 * 7] {
                let expected = world.state.time_at(world.now).plus(elapsed);
                let right = world.now.plus(elapsed);
                let behind = world.now.as_nanos() - i64::try_from(error.as_nanos()).unwrap();
                set_clock(&mut world, Timestamp::from_nanos(behind));
                set_clock(&mut world, right);
                assert_eq!(world.state.now(), expected, "{error:?}, {elapsed:?}");
            }
        }
        visit_future(&mut world);
    }
}

#[test]
fn a_certificate_is_revoked_once_it_has_been_both_out_of_date_and_replaced() {
    let mut world = World::new(1);
    visit_future(&mut world);
    let (node, date) = (world.nodes[0], world.now);
    let mut renew = |presented, outdated_below| {
        let renewal = Renewal {
            presented,
            issued: presented + 1,
            outdated_below,
            date,
        };
        world.ok(Operation::RenewCertificate { node, renewal });
        world.state.node(node).unwrap().renewal
    };

    let future = date.plus(HOUR);
    assert!(!renew(1, 2).revokes(1, future), "the reply may be lost");
    assert!(renew(2, 0).revokes(1, future));
    assert!(!renew(9, 0).revokes(3, future), "a copy has renewed");
    assert!(renew(3, 0).revokes(3, Timestamp::default()));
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
