//! A dead daemon is not a dead host, and a node that reaches any manager stays in the swarm.

use swarm_sim::{Config, Failure, FaultInjector, Mutation, NodeIndex, Violation, World};
use swarm_state::spec::NodeState;

use crate::common::{secs, swarm, tasks, with_managers};

#[test(slow)]
fn a_daemon_that_is_away_for_10_s_keeps_its_tasks_and_its_traffic() -> Result<(), Failure> {
    let faults = [World::suspend, World::crash_daemon, World::stop_daemon];
    for (managers, nodes) in [(1, 2), (1, 4), (3, 4)] {
        let mut world = swarm(with_managers(managers, 1, nodes), 6)?;
        let before = tasks(&world);

        for fault in faults {
            for node in [world.leader().unwrap(), NodeIndex(nodes - 1)] {
                fault(&mut world, node);
                world.run_for(secs(10))?;
                assert_eq!(senders(&world, node), world.nodes().count() - 1);

                world.end_faults();
                world.settle(secs(30))?;
                assert_eq!(tasks(&world), before, "{node} of {nodes}");
            }
        }
    }
    Ok(())
}

#[test(slow)]
fn a_daemon_that_stays_away_loses_its_tasks_and_its_traffic() -> Result<(), Failure> {
    let mut world = swarm(with_managers(1, 1, 4), 6)?;
    let node = NodeIndex(3);

    world.crash_daemon(node);
    world.run_for(secs(16))?;

    assert!(is_down(&world, node));
    assert_eq!((senders(&world, node), world.running("web")), (0, 6));
    Ok(())
}

#[test(slow)]
fn a_silent_host_loses_its_traffic_without_a_leader() -> Result<(), Failure> {
    let mut world = swarm(with_managers(1, 1, 4), 6)?;
    world.crash_daemon(NodeIndex(0));
    world.run_for(secs(20))?;

    world.power_off(NodeIndex(3));
    world.run_until(secs(3), |world| senders(world, NodeIndex(3)) == 0)?;

    assert_eq!(senders(&world, NodeIndex(0)), 2);
    Ok(())
}

#[test(slow)]
fn a_host_that_falls_silent_after_its_daemon_is_avoided_within_a_second() -> Result<(), Failure> {
    for fault in [World::suspend, World::stop_daemon] {
        let mut world = swarm(with_managers(1, 1, 4), 6)?;
        let node = NodeIndex(3);
        fault(&mut world, node);
        world.run_for(secs(5))?;

        world.power_off(node);
        world.run_for(secs(1))?;

        assert_eq!(senders(&world, node), 0);

        world.run_for(secs(4))?;
        assert!(is_down(&world, node));
    }
    Ok(())
}

#[test(slow)]
fn a_node_that_reaches_only_a_follower_gets_new_tasks() -> Result<(), Failure> {
    for is_manager in [false, true] {
        let mut world = swarm(with_managers(3, 1, 4), 6)?;
        let leader = world.leader().unwrap();
        let node = NodeIndex(if is_manager { (leader.0 + 1) % 3 } else { 3 });

        world.cut(node, leader);
        world.run_while_connected(node, secs(20))?;
        world.scale("web", 12);
        world.run_until(secs(5), |world| world.running("web") == 12)?;

        assert_eq!(world.state().unwrap().tasks_on(node.node_id()).count(), 3);
    }
    Ok(())
}

/// In a large swarm, the gossip declares such a node dead again and again.
#[test(slow)]
fn a_node_that_reaches_no_other_node_than_a_follower_stays_ready() -> Result<(), Failure> {
    let mut world = swarm(with_managers(3, 1, 16), 6)?;
    let follower = NodeIndex((world.leader().unwrap().0 + 2) % 3);

    for node in (12..16).map(NodeIndex) {
        for other in world
            .nodes()
            .filter(|other| *other != node && *other != follower)
        {
            world.cut(node, other);
        }
        world.run_while_connected(node, secs(8))?;

        world.heal_network();
        world.settle(secs(30))?;
    }
    Ok(())
}

#[test(slow)]
fn a_node_finds_the_only_one_of_seven_managers_that_it_reaches() -> Result<(), Failure> {
    let mut world = swarm(with_managers(7, 1, 8), 6)?;
    let node = NodeIndex(7);

    for follower in (0..7).map(NodeIndex) {
        for other in world
            .nodes()
            .filter(|other| *other != node && *other != follower)
        {
            world.cut(node, other);
        }
        world.run_while_connected(node, secs(16))?;

        world.heal_network();
        world.settle(secs(30))?;
    }
    Ok(())
}

#[test(slow)]
fn random_faults_find_tasks_that_are_replaced_early() {
    let found = first_violation(Mutation::DeadDaemonLosesTasks);
    assert!(
        matches!(found, Violation::TasksReplacedEarly { .. }),
        "{found}"
    );
}

#[test(slow)]
fn random_faults_find_a_living_host_without_traffic() {
    let found = first_violation(Mutation::DeadDaemonLosesTraffic);
    assert!(
        matches!(found, Violation::LivingHostAvoided { .. }),
        "{found}"
    );
}

#[test(slow)]
fn random_faults_find_sessions_that_are_not_relayed() {
    let found = first_violation(Mutation::SessionsNotRelayed);
    assert!(
        matches!(found, Violation::ConnectedNodeDown { .. }),
        "{found}"
    );
}

fn first_violation(mutation: Mutation) -> Violation {
    for seed in 0..100 {
        let mut world = World::new(Config {
            managers: 3,
            mutation: Some(mutation),
            ..Config::new(seed, 5)
        });
        world.start();

        let result = FaultInjector::new(seed).run(&mut world, secs(12));
        if let Err(Failure::Violated { violation, .. }) = result {
            return violation;
        }
    }
    panic!("{mutation:?} is not detected");
}

/// The number of other nodes that send new connections to this one.
fn senders(world: &World, node: NodeIndex) -> usize {
    let others = world.nodes().filter(|other| *other != node);
    others
        .filter(|other| world.sends_traffic(*other, node))
        .count()
}

fn is_down(world: &World, node: NodeIndex) -> bool {
    let known = world.state().unwrap().node(node.node_id()).unwrap();
    known.status.state == NodeState::Down
}
