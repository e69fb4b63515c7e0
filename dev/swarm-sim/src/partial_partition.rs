//! A random fault that outlasts the leader's timeout: a node reaches a follower, but not the leader.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::{Failure, NodeIndex, World};

/// Cuts a node off from the leader, and removes the cut after the leader's timeout. Does nothing in
/// a swarm that does not settle, or that has no follower.
pub(crate) fn inject(world: &mut World, rng: &mut StdRng) -> Result<(), Failure> {
    if world.settle(SETTLE_TIME).is_err() {
        return Ok(());
    }
    let Some((leader, follower, node)) = select_nodes(world, rng) else {
        return Ok(());
    };

    match rng.random_range(0..4) {
        0 => world.cut(node, leader),
        1 => world.cut_one_way(node, leader),
        2 => world.cut_one_way(leader, node),
        _ => {
            for other in world
                .nodes()
                .filter(|other| *other != node && *other != follower)
            {
                world.cut(node, other);
            }
        }
    }

    world.run_while_connected(node, DURATION)?;
    world.heal_network();
    Ok(())
}

/// The leader, a follower and a third node.
fn select_nodes(world: &World, rng: &mut StdRng) -> Option<(NodeIndex, NodeIndex, NodeIndex)> {
    let leader = world.leader()?;
    let state = world.state()?;
    let mut others: Vec<NodeIndex> = world.nodes().collect();
    others.retain(|node| *node != leader && world.is_up(*node));

    let mut followers = others.clone();
    followers.retain(|follower| {
        state
            .node(follower.node_id())
            .is_some_and(|node| node.manager.is_some())
    });
    let follower = *followers.choose(rng)?;

    others.retain(|node| *node != follower);
    Some((leader, follower, *others.choose(rng)?))
}

const SETTLE_TIME: Duration = Duration::from_secs(60);
const DURATION: Duration = Duration::from_secs(17);
