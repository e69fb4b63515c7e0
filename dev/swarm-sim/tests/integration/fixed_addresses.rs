//! Replicas keep the addresses of `task-addresses` through faults, and no two are reached at one.

use serde_json::json;
use swarm_sim::{Failure, NodeIndex, World};
use swarm_state::{NetworkId, Operation, ServiceId, spec::UpdateOrder};

use crate::common::{secs, with_managers};

#[test]
fn an_address_moves_out_of_a_partition_and_through_updates() -> Result<(), Failure> {
    for seed in 0..4 {
        let mut world = World::new(with_managers(3, seed, 5));
        world.start();
        world.settle(secs(30))?;
        create_service(&mut world);
        world.settle(secs(30))?;

        // The tasks on the minority's side keep running, and their successors get the same addresses.
        let minority = [world.leader().unwrap(), world.busiest().unwrap()];
        world.partition(&minority);
        world.run_for(secs(5))?;
        world.run_until(secs(40), |world| {
            let is_down = |node: &NodeIndex| {
                !world
                    .state()
                    .unwrap()
                    .node(node.node_id())
                    .unwrap()
                    .may_be_running()
            };
            minority.iter().all(is_down) && world.running("db") == 5
        })?;
        expect_addresses(&world);

        world.update_service("db", UpdateOrder::StopFirst);
        world.run_for(secs(seed))?;
        world.heal_network();
        world.settle(secs(120))?;
        expect_addresses(&world);
    }
    Ok(())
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
        .filter(|it| it.should_run())
    {
        assert_eq!(
            task.networks[0].addresses[0].to_string(),
            format!("10.5.0.1{}/24", task.slot)
        );
    }
}
