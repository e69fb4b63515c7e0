//! What the state says about the nodes after a forced new cluster.

use swarm_state::object::{Epoch, TaskState};
use swarm_state::spec::NodeState;
use swarm_state::{Operation, ServiceId};

use crate::support::{World, web};

#[test]
fn nodes_and_their_tasks_are_unconfirmed_until_they_register() {
    let mut world = World::new(3);
    let service = world.create_service(web("web", 3, 8080, &[]));
    world.settle();
    let (returning, lost) = (world.nodes[1], world.nodes[2]);

    let addr = "192.168.99.200:2377".parse().unwrap();
    world.ok(Operation::ForceNewCluster {
        node: world.nodes[0],
        raft_id: 1,
        addr,
        epoch: Epoch::from_random([1; 8]),
        rehearsal: None,
    });
    let node = world.state.node(returning).unwrap().clone();
    assert_eq!(node.status.state, NodeState::Unknown);
    assert_eq!(running(&world, service), 0);
    assert_eq!(world.plan(), 0, "no task is replaced");

    world.ok(Operation::RegisterNode {
        id: returning,
        description: Box::new(node.description),
        addr: node.status.addr.unwrap(),
        data_path_addr: None,
    });
    assert_eq!(running(&world, service), 1);

    world.set_node(lost, NodeState::Down);
    let task = world.state.tasks_on(lost).next().unwrap();
    assert_eq!(world.state.known_state(task), TaskState::Assigned);
}

fn running(world: &World, service: ServiceId) -> u64 {
    let service = world.state.service(service).unwrap();
    world.state.task_counts(service).running
}
