//! The cluster version rises when all nodes are upgraded, and never falls.

use serde_json::json;
use swarm_state::object::Epoch;
use swarm_state::spec::{NodeRole, NodeState};
use swarm_state::{Operation, State, Version};

use crate::support::World;

#[test]
fn it_rises_with_the_last_node_even_if_that_one_is_down() {
    let mut world = swarm();
    let [manager, worker] = [world.nodes[0], world.nodes[1]];
    world.set_node(worker, NodeState::Down);
    world.register(manager, release(2, 7)).unwrap();
    assert_eq!(version(&world), "9.1");

    let mut without_worker = world.clone();
    without_worker.ok(Operation::RemoveNode {
        id: worker,
        force: false,
    });
    assert_eq!(version(&without_worker), "9.2");

    world.register(worker, release(2, 3)).unwrap();
    assert_eq!(version(&world), "9.2");
    world.register(worker, release(2, 0)).unwrap();
}

#[test]
fn a_worker_cannot_raise_it_alone() {
    let mut world = swarm();
    world.register(world.nodes[1], release(99, 0)).unwrap();
    assert_eq!(version(&world), "9.1");
}

#[test]
fn a_worker_that_has_not_registered_is_left_behind_and_refused() {
    let mut world = swarm();
    let late = world.begin_join(NodeRole::Worker);
    upgrade(&mut world, 2);

    let error = world.register(late, release(1, 9)).unwrap_err();
    assert!(
        error.message.contains("upgrade this node to 9.2"),
        "{error}"
    );
    assert_eq!(world.state.nodes()[&late].status.state, NodeState::Unknown);
    assert_eq!(version(&world), "9.2");
}

#[test]
fn a_joining_manager_neither_lowers_it_nor_is_left_behind() {
    let mut world = swarm();
    let manager = world.begin_join(NodeRole::Manager);
    upgrade(&mut world, 2);
    assert_eq!(version(&world), "9.1");

    world.register(manager, release(2, 0)).unwrap();
    assert_eq!(version(&world), "9.2");
}

#[test]
fn it_survives_a_snapshot_a_new_epoch_and_a_replay() {
    let mut world = swarm();
    world.state = State::from_json(&world.state.to_snapshot().to_json()).unwrap();
    world.ok(Operation::ForceNewCluster {
        node: world.nodes[0],
        raft_id: 2,
        addr: "192.168.99.100:2377".parse().unwrap(),
        epoch: Epoch::from_random([1; 8]),
        rehearsal: None,
    });
    assert_eq!(version(&world), "9.1");

    let mut replayed = State::new();
    for (index, command) in &world.log {
        replayed.apply(*index, command).unwrap();
    }
    assert_eq!(replayed, world.state);
}

/// A manager and a worker that have been upgraded to 9.1.
fn swarm() -> World {
    let mut world = World::new(2);
    upgrade(&mut world, 1);
    world
}

fn upgrade(world: &mut World, minor: u16) {
    for node in world.nodes.clone() {
        world.register(node, release(minor, 0)).unwrap();
    }
}

fn release(minor: u16, patch: u16) -> Version {
    serde_json::from_value(json!({"release": [9, minor, patch], "oldest": [9, 0, 0]})).unwrap()
}

fn version(world: &World) -> String {
    world.state.cluster().unwrap().version.to_string()
}
