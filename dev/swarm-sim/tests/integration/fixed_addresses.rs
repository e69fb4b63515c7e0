//! Replicas keep their `task-addresses` through faults. Whenever a task starts, the simulator checks
//! that no other process uses its address, on either side of a partition.

use serde_json::json;
use swarm_sim::{Failure, World};
use swarm_state::{NetworkId, Operation, ServiceId, spec::UpdateOrder};

use crate::common::{secs, with_managers};

#[test(slow)]
fn an_address_is_not_reassigned_during_a_partition_or_an_update() -> Result<(), Failure> {
    for seed in 0..4 {
        let mut world = start(seed)?;

        // The minority's tasks keep running, so their replacements wait beyond every timeout.
        world.partition(&[world.leader().unwrap(), world.busiest().unwrap()]);
        world.run_for(secs(120))?;
        assert_eq!(world.running("db"), 3, "seed {seed}");

        world.update_service("db", UpdateOrder::StopFirst);
        world.run_for(secs(seed))?;
        world.heal_network();
        world.settle(secs(120))?;
        expect_addresses(&world);
    }
    Ok(())
}

#[test(slow)]
fn an_address_moves_when_its_failed_node_returns_or_is_removed() -> Result<(), Failure> {
    for returns in [true, false] {
        let mut world = start(7)?;
        let failed = world.busiest().unwrap();
        world.power_off(failed);
        world.run_for(secs(60))?;
        assert_eq!(world.running("db"), 4);

        if returns {
            world.power_on(failed);
        } else {
            world.remove_node(failed);
        }
        world.run_until(secs(60), |world| world.running("db") == 5)?;
        expect_addresses(&world);
    }
    Ok(())
}

fn start(seed: u64) -> Result<World, Failure> {
    let mut world = World::new(with_managers(3, seed, 5));
    world.start();
    world.settle(secs(30))?;
    create_service(&mut world);
    world.settle(secs(30))?;
    Ok(world)
}

fn create_service(world: &mut World) {
    let network = json!({"Name": "net", "IPAM": {"Config": [{"Subnet": "10.5.0.0/24"}]}});
    world.request(Operation::CreateNetwork {
        id: NetworkId::from_random([1; 16]),
        spec: serde_json::from_value(network).unwrap(),
    });

    let service = json!({
        "Name": "db",
        "Labels": {"task-addresses": "10.5.0.11-10.5.0.15"},
        "TaskTemplate": {"ContainerSpec": {"Image": "hello"}, "Networks": [{"Target": "net"}]},
        "Mode": {"Replicated": {"Replicas": 5}},
    });
    world.request(Operation::CreateService {
        id: ServiceId::from_random([2; 16]),
        spec: serde_json::from_value(service).unwrap(),
    });
}

#[track_caller]
fn expect_addresses(world: &World) {
    assert_eq!(world.running("db"), 5);
    for task in world
        .state()
        .unwrap()
        .tasks()
        .values()
        .filter(|task| task.should_run())
    {
        assert_eq!(
            task.networks[0].addresses[0].to_string(),
            format!("10.5.0.1{}/24", task.slot)
        );
    }
}
