//! How fast failures are detected, and how often healthy nodes are declared dead.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_gossip::Event;
use rand::RngExt;

use super::{
    Outcome, Plan, Scenario, count, outcome, run_for, run_until, seconds, traffic_per_node,
};
use crate::sim::deliver::node_of;
use crate::sim::{Traffic, World};

pub(super) fn death(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut world = plan.connected_world(seed, plan.nodes);

    // Each node has received something from each other one, if the cluster is not too large. The
    // phase of the probes is random.
    let warm_up = Duration::from_secs(if plan.nodes <= 300 { 60 } else { 15 });
    let phase = Duration::from_millis(world.rng().random_range(0..2000));
    run_for(&mut world, warm_up + phase, progress);

    let victim = world.rng().random_range(0..plan.nodes);
    if plan.scenario == Scenario::Crash {
        world.kill(victim);
    } else {
        world.power_off(victim);
    }

    let observers = world.observers(victim);
    let limit = Duration::from_secs(120);
    let first = run_until(&mut world, limit, progress, |world| {
        world.observers(victim) < observers
    });
    let others = run_until(&mut world, limit, progress, |world| {
        world.observers(victim) == 0
    });
    let last = first.zip(others).map(|(first, others)| first + others);

    let false_deaths = deaths_by_observer(&world, |subject| subject != victim)
        .into_iter()
        .sum();
    outcome(
        &world,
        [
            seconds("first_knows", first),
            seconds("last_knows", last),
            count("false_deaths", false_deaths),
        ],
    )
}

pub(super) fn slow_nodes(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut world = plan.connected_world(seed, plan.nodes);
    world.keep_events = true;
    run_for(&mut world, Duration::from_secs(15), progress);

    // The first nodes stall again and again, and run for about a second in between.
    let cycle = plan.stall_time + Duration::from_millis(1024);
    let end = world.elapsed() + Duration::from_secs(120);
    let mut next_stalls: BTreeSet<(Duration, usize)> = BTreeSet::new();
    for node in 0..plan.slow {
        let phase = if plan.in_step {
            Duration::ZERO
        } else {
            cycle.mul_f64(world.rng().random_range(0.0..1.0))
        };
        next_stalls.insert((world.elapsed() + phase, node));
    }

    while let Some((at, node)) = next_stalls.pop_first().filter(|(at, _)| *at < end) {
        let wait = at.saturating_sub(world.elapsed());
        run_for(&mut world, wait, progress);
        world.stall(node, plan.stall_time, plan.stall);
        next_stalls.insert((at + cycle, node));
    }
    let remaining = end.saturating_sub(world.elapsed());
    run_for(&mut world, remaining, progress);

    let false_deaths = deaths_by_observer(&world, |subject| subject >= plan.slow);
    let deaths_of_slow = deaths_by_observer(&world, |subject| subject < plan.slow);
    let healed = run_until(&mut world, Duration::from_secs(120), progress, World::agree);
    let metrics = [
        count("false_deaths", false_deaths.iter().sum()),
        count(
            "false_deaths_at_healthy",
            false_deaths.iter().skip(plan.slow).sum(),
        ),
        count("deaths_of_slow", deaths_of_slow.iter().sum()),
        seconds("agreed_after", healed),
    ];
    outcome(&world, metrics)
}

pub(super) fn partition(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut world = plan.connected_world(seed, plan.nodes);
    run_for(&mut world, Duration::from_secs(15), progress);

    world.partition(plan.nodes / 2);
    run_for(&mut world, Duration::from_secs(60), progress);
    world.heal();

    let before = world.traffic;
    let limit = Duration::from_secs(600);
    let healed = run_until(&mut world, limit, progress, World::agree);
    let time = healed.unwrap_or(limit).max(Duration::from_secs(1));
    let traffic = traffic_per_node(&world, before, time);
    outcome(
        &world,
        [seconds("agreed_after_healing", healed)]
            .into_iter()
            .chain(traffic),
    )
}

/// Nodes join and die during the first 40 of 60 seconds.
pub(super) fn churn(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut world = plan.connected_world(seed, plan.nodes - plan.joins);
    let mut schedule: Vec<(u64, bool)> = (0..plan.joins + plan.deaths)
        .map(|i| (world.rng().random_range(1000..40_000), i < plan.joins))
        .collect();
    schedule.sort_unstable();
    let mut candidates: Vec<usize> = (0..plan.nodes - plan.joins).collect();
    for (i, (at, joins)) in schedule.iter().enumerate() {
        let wait = Duration::from_millis(*at).saturating_sub(world.elapsed());
        run_for(&mut world, wait, progress);

        if *joins {
            let node = world.add_node();
            let seed = candidates[world.rng().random_range(0..candidates.len())];
            world.join(node, seed);
        } else {
            let position = world.rng().random_range(0..candidates.len());
            let victim = candidates.swap_remove(position);
            if i % 2 == 0 {
                world.kill(victim)
            } else {
                world.power_off(victim)
            }
        }
    }

    let end = Duration::from_secs(60);
    let remaining = end.saturating_sub(world.elapsed());
    let agreed = run_until(&mut world, remaining, progress, World::agree);
    let disagreements = world.disagreements();

    // The traffic is that of the whole time, also if the nodes agree earlier.
    let remaining = end.saturating_sub(world.elapsed());
    run_for(&mut world, remaining, progress);
    let traffic = traffic_per_node(&world, Traffic::default(), end);
    let metrics = [
        seconds("agreed_after_last_change", agreed),
        count("pairs_that_differ", disagreements),
    ];
    outcome(&world, metrics.into_iter().chain(traffic))
}

/// For each observer, how often it declared a node dead that matches.
fn deaths_by_observer(world: &World, matches: impl Fn(usize) -> bool) -> Vec<usize> {
    let mut deaths = vec![0; world.len()];
    for (observer, deaths) in deaths.iter_mut().enumerate() {
        for (_, event) in world.events(observer) {
            if let Event::MemberDead { name, .. } = event {
                *deaths += usize::from(node_of(name).is_some_and(&matches));
            }
        }
    }
    deaths
}
