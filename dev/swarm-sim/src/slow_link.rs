//! A random fault that must not cost a node its tasks: its link becomes slow.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use swarm_state::worker::MAX_ROUND_TRIP;

use crate::{Failure, World};

/// Changes a node's delay in a few sudden steps. Does nothing in a swarm that does not settle.
pub(crate) fn inject(world: &mut World, rng: &mut StdRng) -> Result<(), Failure> {
    if world.settle(SETTLE_TIME).is_err() {
        return Ok(());
    }
    let Some(node) = world.nodes().filter(|node| world.is_up(*node)).choose(rng) else {
        return Ok(());
    };

    for _ in 0..3 {
        let round_trip = MAX_ROUND_TRIP.mul_f64(rng.random());
        let up = round_trip.mul_f64(rng.random());
        world.set_delay(node, up, round_trip.saturating_sub(up));
        world.run_while_connected(node, STEP_TIME)?;
    }

    world.set_delay(node, Duration::ZERO, Duration::ZERO);
    world.run_while_connected(node, STEP_TIME)
}

const SETTLE_TIME: Duration = Duration::from_secs(60);
const STEP_TIME: Duration = Duration::from_secs(7);
