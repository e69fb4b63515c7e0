//! Random faults of managers that leave a working quorum, so the swarm must commit while they last.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::{DiskSpeed, Failure, NodeIndex, Violation, World};

/// Injects one fault of disks or of a link into a settled swarm, checks that the managers keep
/// working, and ends the fault. The seed of the world selects it.
///
/// # Errors
///
/// A manager does not commit in time, a leader that cannot write stays, the leadership bounces, or
/// another invariant is violated.
pub fn half_fail_managers(world: &mut World) -> Result<(), Failure> {
    let mut rng = StdRng::seed_from_u64(world.seed() ^ 0x6469_736b);
    let Some(leader) = world.leader() else {
        return Ok(());
    };
    let mut followers = world.voters();
    followers.retain(|node| *node != leader);

    // Only three managers or more can do without one of them.
    let kinds = if followers.len() >= 2 { 4 } else { 1 };
    match rng.random_range(0..kinds) {
        0 => slow_down_disks(world, &mut rng)?,
        1 => block_disk_of_leader(world, &mut rng, leader, &followers)?,
        2 => elect_with_slow_disks(world, &mut rng, leader, &followers)?,
        _ => cut_link_of_leader(world, &mut rng, leader, &followers)?,
    }

    world.end_faults();
    Ok(())
}

/// Any speed that a disk can have.
pub(crate) fn random_speed(rng: &mut StdRng) -> DiskSpeed {
    match rng.random_range(0..4) {
        0 => DiskSpeed::Hanging,
        1 => DiskSpeed::Slow(slow_write(rng)),
        _ => DiskSpeed::Fast,
    }
}

fn slow_down_disks(world: &mut World, rng: &mut StdRng) -> Result<(), Failure> {
    let managers = world.voters();
    let write = slow_write(rng);
    for node in &managers {
        if rng.random_bool(0.75) {
            world.set_disk_speed(*node, DiskSpeed::Slow(write));
        }
    }

    let first_term = world.term();
    for _ in 0..2 {
        world.expect_commits(&managers, write * 4 + MARGIN)?;
    }

    // A slow leader may hand over to a fast majority.
    match world.term() - first_term {
        0 | 1 => Ok(()),
        elections => world.violate(Violation::LeadershipBounces { elections }),
    }
}

fn block_disk_of_leader(
    world: &mut World,
    rng: &mut StdRng,
    leader: NodeIndex,
    followers: &[NodeIndex],
) -> Result<(), Failure> {
    if rng.random() {
        world.set_disk_speed(leader, DiskSpeed::Hanging);
    } else {
        world.set_disk_full(leader, true);
    }

    world.expect_commits(followers, MARGIN)?;
    world.run_for(MARGIN)?;
    if world.leader() == Some(leader) {
        return world.violate(Violation::LeaderCannotWrite { node: leader });
    }
    world.expect_commits(followers, MARGIN)
}

fn elect_with_slow_disks(
    world: &mut World,
    rng: &mut StdRng,
    leader: NodeIndex,
    followers: &[NodeIndex],
) -> Result<(), Failure> {
    let write = slow_write(rng);
    for node in followers {
        world.set_disk_speed(*node, DiskSpeed::Slow(write));
    }

    // Two writes for the election, one for the first entry, and one for the command. Each can wait
    // for another one, and votes can be split.
    world.power_off(leader);
    world.expect_commits(followers, write * 10 + MARGIN * 2)
}

fn cut_link_of_leader(
    world: &mut World,
    rng: &mut StdRng,
    leader: NodeIndex,
    followers: &[NodeIndex],
) -> Result<(), Failure> {
    let follower = followers.choose(rng).copied().unwrap_or(leader);
    match rng.random_range(0..3) {
        0 => world.cut_one_way(leader, follower),
        1 => world.cut_one_way(follower, leader),
        _ => world.cut(leader, follower),
    }

    let managers = world.voters();
    world.expect_commits(&managers, MARGIN)
}

fn slow_write(rng: &mut StdRng) -> Duration {
    let longest = if rng.random_bool(0.25) { 5_000 } else { 2_000 };
    Duration::from_millis(rng.random_range(500..=longest))
}

/// Time for a commit or a handover with fast disks.
const MARGIN: Duration = Duration::from_secs(2);
