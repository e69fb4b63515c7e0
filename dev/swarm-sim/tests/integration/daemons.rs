//! Daemons restart while their tasks continue, and nodes acknowledge released addresses.

use std::time::Duration;

use serde_json::json;
use swarm_sim::{Config, Failure, Mutation, NodeIndex, Violation, World};
use swarm_state::spec::Availability;
use swarm_state::{NetworkId, Operation};

use crate::common::{secs, swarm, tasks, with_managers};

/// Whether all tasks continue although a daemon stops for longer than three heartbeat periods.
fn tasks_survive_a_restart(config: Config) -> Result<bool, Failure> {
    let mut world = swarm(config, 6)?;
    let cluster = world.state().unwrap().cluster().unwrap();
    let mut spec = serde_json::to_value(&cluster.spec).unwrap();
    spec["Dispatcher"]["HeartbeatPeriod"] = 4_000_000_000_u64.into();
    world.request(Operation::UpdateCluster {
        version: cluster.meta.version,
        spec: serde_json::from_value(spec).unwrap(),
        tokens: None,
    });
    world.settle(secs(30))?;

    let (node, before) = (world.busiest().unwrap(), tasks(&world));
    world.stop_daemon(node);
    world.run_for(secs(13))?;
    world.power_on(node);
    world.settle(secs(30))?;
    Ok(tasks(&world) == before)
}

#[test]
fn an_announced_restart_replaces_no_task() -> Result<(), Failure> {
    for seed in 0..4 {
        assert!(
            tasks_survive_a_restart(Config::new(seed, 4))?,
            "seed {seed}"
        );
    }
    Ok(())
}

#[test(slow)]
fn a_leader_that_ignores_announced_restarts_is_detected() -> Result<(), Failure> {
    let mutation = Some(Mutation::RestartsIgnored);
    assert!(!tasks_survive_a_restart(Config {
        mutation,
        ..Config::new(0, 4)
    })?);
    Ok(())
}

#[test(slow)]
fn a_crashed_daemon_that_starts_within_a_second_keeps_its_tasks() -> Result<(), Failure> {
    for seed in 0..4 {
        let mut world = swarm(Config::new(seed, 4), 6)?;
        let (node, before) = (world.busiest().unwrap(), tasks(&world));
        world.crash_daemon(node);
        world.run_for(secs(1))?;
        world.power_on(node);
        world.settle(secs(30))?;
        assert_eq!(tasks(&world), before, "seed {seed}");
    }
    Ok(())
}

#[test(slow)]
fn an_outdated_saved_assignment_starts_no_task() -> Result<(), Failure> {
    let mut config = Config::new(0, 2);
    config.processes.prepare = secs(10);
    let mut world = swarm(config, 0)?;
    let (leader, node) = (NodeIndex(0), NodeIndex(1));
    world.set_availability(leader, Availability::Drain);

    // The disk keeps an assignment in which the task is new. Its start fails.
    world.scale("web", 1);
    world.run_for(Duration::from_millis(500))?;
    world.set_disk_full(node, true);
    world.run_until(secs(11), |world| {
        world.trace().text().contains("n2: web.1 is failed")
    })?;

    world.cut(node, leader);
    world.crash_daemon(node);
    world.set_disk_full(node, false);
    world.power_on(node);
    world.run_for(secs(12))?;

    assert!(!world.trace().text().contains("n2: web.1 is running"));
    Ok(())
}

#[test(slow)]
fn nodes_with_new_addresses_keep_their_tasks() -> Result<(), Failure> {
    for seed in 0..4 {
        let mut world = swarm(with_managers(3, seed, 5), 6)?;
        let before = tasks(&world);
        for node in world.nodes() {
            world.change_address(node);
            world.settle(secs(30))?;
        }
        assert_eq!(tasks(&world), before, "seed {seed}");
    }
    Ok(())
}

#[test(slow)]
fn tasks_of_a_node_that_leaves_are_replaced_at_once_and_the_node_can_be_removed()
-> Result<(), Failure> {
    for seed in 0..4 {
        let mut world = swarm(Config::new(seed, 4), 6)?;
        let node = world.busiest().unwrap();
        world.leave(node)?;
        let known = world.state().unwrap().node(node.node_id()).unwrap();
        assert_eq!(known.status.message, "the node has left", "seed {seed}");
        world.run_until(secs(1), |world| world.running("web") == 6)?;
        let removal = world.request(Operation::RemoveNode {
            id: node.node_id(),
            force: false,
        });
        world.settle(secs(30))?;
        assert!(world.result(removal).unwrap().is_ok());
    }
    Ok(())
}

/// The tasks of a crashed daemon are replaced while their processes still run.
fn replace_tasks_of_a_crashed_daemon(config: Config) -> Result<(), Failure> {
    let mut world = swarm(config, 6)?;
    let node = world.busiest().unwrap();
    world.crash_daemon(node);
    world.run_until(secs(20), |world| world.running("web") == 6)?;
    world.scale("web", 12);
    world.run_for(secs(70))?;
    world.power_on(node);
    world.settle(secs(30))?;
    world.scale("web", 20);
    world.settle(secs(30))?;
    Ok(())
}

#[test(slow)]
fn addresses_of_tasks_without_a_daemon_are_not_used_again() -> Result<(), Failure> {
    (0..2).try_for_each(|seed| replace_tasks_of_a_crashed_daemon(Config::new(seed, 4)))
}

/// A settled swarm with a service in a network with few addresses.
fn swarm_with_small_network(config: Config, subnet: &str, replicas: u64) -> Result<World, Failure> {
    let mut world = World::new(config);
    world.start();
    world.settle(secs(30))?;
    let id = NetworkId::from_random([7; 16]);
    let spec =
        json!({"Name": "small", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": subnet}]}});
    world.request(Operation::CreateNetwork {
        id,
        spec: Box::new(serde_json::from_value(spec).unwrap()),
    });
    world.create_service("web", replicas, &[id]);
    world.settle(secs(30))?;
    Ok(world)
}

/// Fills a network, removes its tasks and creates them again. Returns the time until they run.
fn reuse_addresses(config: Config) -> Result<Duration, Failure> {
    // With the gateway, the virtual IP and the addresses of two nodes, the network is full.
    let mut world = swarm_with_small_network(config, "10.9.0.0/29", 2)?;
    world.scale("web", 0);
    world.settle(secs(30))?;
    world.scale("web", 2);
    world.run_until(secs(60), |world| world.running("web") == 2)
}

#[test(slow)]
fn a_full_network_has_space_again_when_all_nodes_have_acknowledged() -> Result<(), Failure> {
    for seed in 0..4 {
        let took = reuse_addresses(Config::new(seed, 2))?;
        assert!(took < secs(5), "seed {seed}: {took:?}");
    }
    Ok(())
}

#[test(slow)]
fn a_leader_that_ignores_acknowledgements_is_detected() -> Result<(), Failure> {
    let mutation = Some(Mutation::AcksIgnored);
    let took = reuse_addresses(Config {
        mutation,
        ..Config::new(0, 2)
    })?;
    assert!(took > secs(20), "{took:?}");
    Ok(())
}

/// A daemon restarts, then the service gets all addresses of its network.
fn use_all_addresses_after_a_crash(config: Config) -> Result<(), Failure> {
    let mut world = swarm_with_small_network(config, "10.9.0.0/28", 6)?;
    let node = world.busiest().unwrap();
    world.crash_daemon(node);
    world.run_for(secs(1))?;
    world.power_on(node);
    world.settle(secs(30))?;
    world.scale("web", 8);
    world.settle(secs(60))?;
    Ok(())
}

#[test(slow)]
fn a_daemon_that_does_not_adopt_its_tasks_is_detected() {
    use_all_addresses_after_a_crash(Config::new(0, 4)).unwrap();
    let config = Config {
        mutation: Some(Mutation::TasksNotAdopted),
        ..Config::new(0, 4)
    };
    let found = use_all_addresses_after_a_crash(config);
    let twice = matches!(
        &found,
        Err(Failure::Violated {
            violation: Violation::AddressUsedTwice { .. },
            ..
        })
    );
    assert!(twice, "{found:?}");
}
