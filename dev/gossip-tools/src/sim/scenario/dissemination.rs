//! How fast members and records become known.

use std::time::Duration;

use overlay_gossip::{Event, NetworkId, Phase, RecordKey};
use rand::RngExt;

use super::{
    Metric, Outcome, Plan, count, outcome, run_for, run_until, seconds, sent_bytes,
    traffic_per_node,
};
use crate::sim::World;

pub(super) fn join_storm(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut world = World::new(seed, plan.nodes, &plan.config);
    world.network.link.loss = plan.loss;
    world.join_all(0);
    let before = world.traffic;
    let one_percent = plan.nodes * plan.nodes / 100;
    let most = run_until(&mut world, LIMIT, progress, |world| {
        world.disagreements() <= one_percent
    });
    let all =
        most.and_then(|most| Some(most + run_until(&mut world, LIMIT, progress, World::agree)?));
    let time = Duration::from_secs(1).max(world.elapsed());
    let times = [seconds("p99_of_pairs", most), seconds("last_pair", all)];
    outcome(
        &world,
        times
            .into_iter()
            .chain(traffic_per_node(&world, before, time)),
    )
}

pub(super) fn newcomer(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut world = plan.connected_world(seed, plan.nodes - 1);
    run_for(&mut world, Duration::from_secs(5), progress);
    let newcomer = world.add_node();
    let to = world.rng().random_range(0..newcomer);
    let before = world.traffic;
    world.join(newcomer, to);
    let time = run_until(&mut world, LIMIT, progress, World::agree);
    run_for(&mut world, Duration::from_secs(10), progress);
    let bytes = usize::try_from(sent_bytes(&world, before)).unwrap_or(usize::MAX);
    let bytes_per_node = Metric {
        unit: "B",
        ..count("bytes_per_node", bytes / plan.nodes.max(1))
    };
    outcome(&world, [seconds("last_knows", time), bytes_per_node])
}

pub(super) fn burst(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut world = plan.connected_world(seed, plan.nodes);
    let network = NetworkId::new("burst").expect("a short name");
    for node in 0..plan.nodes {
        world.with(node, |membership, now| {
            membership.join_network(now, &network)
        });
    }
    run_for(&mut world, Duration::from_secs(5), progress);

    let before = world.traffic;
    world.with(0, |membership, now| {
        for i in 0..plan.records {
            let key = RecordKey {
                network: &network,
                table: "endpoints",
                key: &format!("endpoint-{i}"),
            };
            let result = membership.publish(now, key, Phase::Ready, vec![b'x'; 60].into());
            debug_assert!(result.is_ok());
        }
    });

    // The times at which half of all copies of the records exist, and all of them.
    let start = world.elapsed();
    let mut half = None;
    let mut all = None;
    while all.is_none() && world.elapsed() - start <= Duration::from_secs(120) {
        world.run_for(Duration::from_millis(5));
        let memberships = (0..plan.nodes).filter_map(|node| world.membership(node));
        let stored: Vec<usize> = memberships
            .map(|membership| membership.records(&network, "endpoints").len())
            .collect();

        let time = Some(world.elapsed() - start);
        if half.is_none() && stored.iter().sum::<usize>() * 2 >= plan.nodes * plan.records {
            half = time;
        }
        if stored.iter().all(|count| *count == plan.records) {
            all = time;
        }
    }

    let bytes = usize::try_from(sent_bytes(&world, before)).unwrap_or(usize::MAX);
    outcome(
        &world,
        [
            seconds("half", half),
            seconds("all", all),
            count("bytes", bytes),
        ],
    )
}

pub(super) fn idle(plan: &Plan, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
    let mut world = plan.connected_world(seed, plan.nodes);
    run_for(&mut world, Duration::from_secs(20), progress);

    let before = world.traffic;
    let time = Duration::from_secs(60);
    run_for(&mut world, time, progress);

    let mut suspicions = 0;
    let mut deaths = 0;
    for (_, event) in (0..plan.nodes).flat_map(|node| world.events(node)) {
        suspicions += usize::from(matches!(event, Event::MemberSuspect { .. }));
        deaths += usize::from(matches!(event, Event::MemberDead { .. }));
    }

    let errors = [
        count("suspicions", suspicions),
        count("false_deaths", deaths),
    ];
    outcome(
        &world,
        traffic_per_node(&world, before, time)
            .into_iter()
            .chain(errors),
    )
}

const LIMIT: Duration = Duration::from_secs(300);
