//! Random faults of addresses and identities: swapped addresses, clones, recoveries.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use crate::{Failure, NodeIndex, World};

/// Rotates the addresses of two or three nodes, while they run or in a power cut.
pub(crate) fn swap_addresses(world: &mut World, rng: &mut StdRng) {
    let mut nodes = running_nodes(world);
    nodes.shuffle(rng);
    nodes.truncate(rng.random_range(2..=3));

    // A swarm heals only if a node gets an address that the others know, or keeps its own. Before
    // `swarm init` or `swarm join` has returned, a node knows no peers, and they may not know it.
    nodes.retain(|node| world.has_completed_join(*node));

    if rng.random() {
        for node in &nodes {
            world.power_off(*node);
        }
    }
    world.rotate_addresses(&nodes);
    for node in nodes {
        world.power_on(node);
    }
}

/// Starts a clone while the original runs, while it is off, or while the leader fails. Returns when
/// the clone is refused.
pub(crate) fn clone_node(world: &mut World, rng: &mut StdRng) -> Result<(), Failure> {
    world.settle(TIME_LIMIT)?;
    let Some(&original) = running_nodes(world).choose(rng) else {
        return Ok(());
    };

    let candidates = [None, Some(original), world.leader()];
    let failing = candidates.choose(rng).copied().flatten();
    world.start_clone(original, failing.is_none());
    if let Some(node) = failing {
        world.power_off(node);
        pause(world, rng)?;
        world.power_on(node);
    }

    world.run_until(TIME_LIMIT, |world| !world.has_clone())?;
    Ok(())
}

/// One manager continues alone. The others return, often with a quorum and while it is away.
pub(crate) fn force_new_cluster(world: &mut World, rng: &mut StdRng) -> Result<(), Failure> {
    world.settle(TIME_LIMIT)?;
    let mut lost = world.managers();
    lost.retain(|node| world.is_up(*node));
    lost.shuffle(rng);
    let Some(survivor) = lost.pop() else {
        return Ok(());
    };

    // Some workers miss the change.
    let mut absent = running_nodes(world);
    absent.retain(|node| lost.contains(node) || (*node != survivor && rng.random_bool(0.3)));
    for node in &absent {
        world.power_off(*node);
    }
    world.force_new_cluster(survivor);
    if rng.random() {
        for node in &lost {
            world.remove_node(*node);
        }
    }
    world.write();
    pause(world, rng)?;

    if rng.random_bool(0.7) {
        world.power_off(survivor);
    }
    for node in running_nodes(world) {
        if rng.random_bool(0.3) {
            world.crash_daemon(node);
            world.power_on(node);
        }
    }
    for node in absent {
        world.power_on(node);
    }
    pause(world, rng)?;
    pause(world, rng)?;

    // Managers that have returned with a quorum wait for the operator.
    world.end_faults();
    pause(world, rng)?;
    world.resolve_conflict();
    Ok(())
}

/// A manager that is cut off is recovered. The others go on, and later lose their leader or their power.
pub(crate) fn recover_beside_working_cluster(
    world: &mut World,
    rng: &mut StdRng,
) -> Result<(), Failure> {
    world.settle(TIME_LIMIT)?;
    let mut others = world.managers();
    others.retain(|node| world.is_up(*node));
    others.shuffle(rng);
    let Some(stray) = others.pop().filter(|_| others.len() >= 2) else {
        return Ok(());
    };

    world.partition(&[stray]);
    world.run_until(TIME_LIMIT, |world| {
        let node = world.state().and_then(|state| state.node(stray.node_id()));
        node.is_some_and(|node| !node.may_be_running())
    })?;
    world.recover_by_mistake(stray, rng.random());
    world.run_for(Duration::from_secs(5))?;

    // The two sides meet in the middle of an election.
    for node in &others {
        if rng.random() {
            world.crash_daemon(*node);
            world.power_on(*node);
        }
    }
    world.heal_network();
    world.run_for(Duration::from_secs(3))?;

    // The workers come back first after a power cut.
    for node in running_nodes(world) {
        world.power_off(node);
        if !others.contains(&node) {
            world.power_on(node);
        }
    }
    pause(world, rng)?;
    world.end_faults();
    pause(world, rng)?;

    world.resolve_conflict();
    Ok(())
}

fn running_nodes(world: &World) -> Vec<NodeIndex> {
    world.nodes().filter(|node| world.is_up(*node)).collect()
}

fn pause(world: &mut World, rng: &mut StdRng) -> Result<(), Failure> {
    world.run_for(Duration::from_millis(rng.random_range(100..10_000)))
}

const TIME_LIMIT: Duration = Duration::from_secs(120);
