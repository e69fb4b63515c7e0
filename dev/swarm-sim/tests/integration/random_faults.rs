//! Random faults with many seeds, 10 by default.
//!
//! `SWARM_SIM_SEEDS=1000..2000` selects the seeds, `SWARM_SIM_SECONDS=60` sets the duration of the
//! faults, and `SWARM_SIM_SEEDS=17..18` prints the trace of one seed.

use std::ops::Range;
use std::time::Duration;

use swarm_sim::{Config, Failure, FaultInjector, Processes, World, half_fail_managers};

#[test(slow)]
fn clusters_recover_from_random_faults() {
    let seeds = seeds();
    let time = Duration::from_secs(number("SWARM_SIM_SECONDS").unwrap_or(12));
    let mut failures = Vec::new();
    for seed in seeds.clone() {
        let mut world = world(seed);
        let result = run_with_faults(&mut world, time);
        if seeds.clone().count() == 1 {
            println!("{}", world.trace().text());
        }
        failures.extend(result.err().map(|failure| failure.to_string()));
    }
    assert!(
        failures.is_empty(),
        "{} of {seeds:?} fail:\n{}",
        failures.len(),
        failures.join("\n")
    );
}

/// 2461: an update interrupts a `start-first` update. 17327: a node leaves soon after a change of
/// its address. 59982: a manager is demoted and promoted while it is off, and the other managers
/// are replaced.
///
/// The seeds still select the same faults, but the timing of messages and tasks has changed since.
#[test(slow)]
fn seeds_that_have_found_bugs_pass() {
    for seed in [2461, 17_327, 59_982] {
        run_with_faults(&mut world(seed), Duration::from_secs(12)).unwrap();
    }
}

/// One, three or five managers; sometimes with tasks that fail.
fn world(seed: u64) -> World {
    let managers = [1, 3, 3, 3, 5][usize::try_from(seed % 5).unwrap()];
    let fails = if seed.is_multiple_of(7) { 0.3 } else { 0.0 };
    let processes = Processes {
        fails,
        listen: Duration::from_millis([150, 1000, 3000][usize::try_from(seed % 3).unwrap()]),
        ..Processes::calm()
    };
    World::new(Config {
        managers,
        late_nodes: 1,
        processes,
        ..Config::new(seed, 6)
    })
}

fn run_with_faults(world: &mut World, time: Duration) -> Result<(), Failure> {
    let seed = world.seed();
    world.start();
    if !seed.is_multiple_of(4) {
        let network = world.create_network("net");
        world.create_service("web", 4, &[network]);
        world.run_for(Duration::from_secs(1))?;
    }
    FaultInjector::new(seed).run(world, time)?;
    world.settle(Duration::from_secs(120))?;

    half_fail_managers(world)?;
    world.settle(Duration::from_secs(120))?;
    Ok(())
}

pub(crate) fn seeds() -> Range<u64> {
    let text = std::env::var("SWARM_SIM_SEEDS").unwrap_or_else(|_| "0..10".to_owned());
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    first.parse().unwrap()..end.parse().unwrap()
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}
