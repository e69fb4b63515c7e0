//! The setup that the tests share.

use std::time::Duration;

use swarm_sim::{Config, Failure, World};
use swarm_state::TaskId;

/// A settled swarm with the service `web` in its own network.
pub(crate) fn swarm(config: Config, replicas: u64) -> Result<World, Failure> {
    let mut world = World::new(config);
    world.start();
    world.settle(secs(30))?; // otherwise the first nodes get all tasks

    let network = world.create_network("net");
    world.create_service("web", replicas, &[network]);
    world.settle(secs(30))?;
    assert_eq!(world.running("web"), usize::try_from(replicas).unwrap());
    Ok(world)
}

pub(crate) fn with_managers(managers: u8, seed: u64, nodes: u8) -> Config {
    Config {
        managers,
        ..Config::new(seed, nodes)
    }
}

pub(crate) fn tasks(world: &World) -> Vec<TaskId> {
    world.state().unwrap().tasks().keys().copied().collect()
}

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
