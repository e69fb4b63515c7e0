//! Reads while leaders are paused and replaced. The world checks that each one is linearizable.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::world::World;

#[test(slow)]
fn reads_are_linearizable_when_leaders_pause() {
    for seed in 0..10 {
        run_with_pauses(seed, 0.0);
    }
}

#[test(slow)]
fn reads_are_linearizable_when_messages_are_duplicated_too() {
    for seed in 10..20 {
        run_with_pauses(seed, 0.3);
    }
}

fn run_with_pauses(seed: u64, duplication: f64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut world = World::new(seed, MEMBERS);
    world.add_all();
    world.network.link.duplication = duplication;

    for _ in 0..PAUSES {
        assert!(
            world.run_until(5_000, |world| world.leader().is_some()),
            "seed {seed}"
        );
        let leader = world.leader().unwrap();
        let follower = (leader + rng.random_range(1..MEMBERS)) % MEMBERS;

        // The pause catches a read at any of its stages.
        world.read(follower);
        world.run(rng.random_range(0..8));
        world.pause(leader);
        assert!(
            world.run_until(5_000, |world| world.status(follower).term
                > world.status(leader).term),
            "seed {seed}"
        );
        world.forward(follower);
        world.run(80);

        // Clients reach the old leader before it learns that it has been replaced.
        world.resume(leader);
        for _ in 0..20 {
            world.read(rng.random_range(0..MEMBERS));
            world.step();
        }
        world.run(300);
    }

    assert!(world.confirmed_reads > PAUSES * 10, "seed {seed}");
}

const MEMBERS: usize = 3;
const PAUSES: u64 = 20;
