//! Updates and drains with `start-first`, with programs that listen late.

use std::time::Duration;

use swarm_sim::{Config, Failure, FaultInjector, Mutation, Processes, Violation, World};
use swarm_state::spec::{Availability, UpdateOrder};

#[test]
fn updates_and_drains_wait_for_programs_that_need_20_s() {
    let mut world = start_first_world(1, Duration::from_secs(20), None).unwrap();

    world.update_service("web", UpdateOrder::StartFirst);
    world.settle(Duration::from_secs(120)).unwrap();

    let busiest = world.busiest().unwrap();
    world.set_availability(busiest, Availability::Drain);
    world.settle(Duration::from_secs(120)).unwrap();
}

#[test(slow)]
fn random_faults_find_a_task_that_runs_before_it_listens() {
    assert_found(Mutation::RunningTakenForReady, "listens");
}

#[test(slow)]
fn random_faults_find_a_drain_that_stops_first() {
    assert_found(Mutation::DrainStopsFirst, "listens");
}

#[test(slow)]
fn random_faults_find_an_update_that_ignores_the_monitor_time() {
    assert_found(Mutation::MonitorTimeIgnored, "monitor time");
}

fn assert_found(mutation: Mutation, expected: &str) {
    let is_found = (0..60).any(|seed| {
        let mut world = start_first_world(seed, Duration::from_secs(3), Some(mutation)).unwrap();
        let result = FaultInjector::new(seed).run(&mut world, Duration::from_secs(12));
        matches!(
            result,
            Err(Failure::Violated { violation: Violation::StoppedEarly { reason, .. }, .. })
                if reason.contains(expected)
        )
    });
    assert!(is_found, "{mutation:?} is not detected");
}

/// The service `web` has the order `start-first`, and all its tasks listen.
fn start_first_world(
    seed: u64,
    listen: Duration,
    mutation: Option<Mutation>,
) -> Result<World, Failure> {
    let processes = Processes {
        listen,
        ..Processes::calm()
    };
    let mut world = World::new(Config {
        processes,
        mutation,
        ..Config::new(seed, 4)
    });
    world.start();

    let network = world.create_network("net");
    world.create_service("web", 0, &[network]);
    world.update_service("web", UpdateOrder::StartFirst);
    world.scale("web", 4);
    world.run_for(listen + Duration::from_secs(3))?;
    Ok(world)
}
