//! A node behind a slow link is not given up, and one behind a fast link is not waited for.

use std::time::Duration;

use swarm_sim::{Config, Failure, Link, Mutation, NodeIndex, Violation, World};

use crate::common::{secs, swarm, tasks, with_managers};

#[test]
fn a_worker_keeps_its_tasks_after_a_sudden_delay_and_gets_new_ones() -> Result<(), Failure> {
    let mut world = swarm(with_managers(1, 1, 3), 3)?;
    let node = NodeIndex(2);
    expect_calm(&mut world, node, secs(4), secs(0))?;

    world.scale("web", 6);
    world.run_until(secs(30), |world| world.running("web") == 6)?;
    assert_eq!(world.state().unwrap().tasks_on(node.node_id()).count(), 2);
    Ok(())
}

#[test(slow)]
fn any_node_may_become_slow_in_either_direction() -> Result<(), Failure> {
    for (managers, nodes, up, down) in [(1, 2, 0, 4), (1, 4, 1, 0), (3, 3, 2, 2)] {
        for after_leader in [0, 1] {
            let mut world = swarm(with_managers(managers, 1, nodes), nodes.into())?;
            let node = NodeIndex((world.leader().unwrap().0 + after_leader) % nodes);
            expect_calm(&mut world, node, secs(up), secs(down))?;
        }
    }
    Ok(())
}

#[test(slow)]
fn a_queue_may_grow_and_drain_on_a_lossy_link() -> Result<(), Failure> {
    let mut world = swarm(with_managers(3, 1, 4), 4)?;
    let node = NodeIndex(3);
    let before = tasks(&world);
    world.set_link(Link {
        loss: 0.05,
        ..Link::calm()
    });

    for step in (0..=20).cycle().take(64) {
        world.set_delay(node, secs(step) / 5, secs(0));
        world.run_while_connected(node, secs(1))?;
    }

    world.settle(secs(30))?;
    assert_eq!(tasks(&world), before);
    Ok(())
}

#[test]
fn longer_timeouts_apply_only_to_a_link_that_is_still_slow() -> Result<(), Failure> {
    let mut world = swarm(with_managers(1, 1, 6), 6)?;
    let [manager, recovered, slow] = [0, 1, 2].map(NodeIndex);
    expect_calm(&mut world, recovered, secs(2), secs(0))?;
    world.set_delay(recovered, secs(0), secs(0));
    expect_calm(&mut world, slow, secs(2), secs(0))?;

    for (node, limit) in [(recovered, 3), (slow, 30)] {
        world.power_off(node);
        world.run_until(secs(limit), |world| !world.sends_traffic(manager, node))?;
    }
    Ok(())
}

#[test]
fn a_slow_node_is_given_up_if_late_echoes_do_not_count() -> Result<(), Failure> {
    let config = Config {
        mutation: Some(Mutation::LateEchoesIgnored),
        ..Config::new(1, 3)
    };

    let result = expect_calm(&mut swarm(config, 3)?, NodeIndex(2), secs(2), secs(0));
    let Err(Failure::Violated { violation, .. }) = result else {
        panic!("{result:?}");
    };
    assert!(
        matches!(
            violation,
            Violation::ConnectedNodeDown { .. } | Violation::LivingHostAvoided { .. }
        ),
        "{violation}"
    );
    Ok(())
}

fn expect_calm(
    world: &mut World,
    node: NodeIndex,
    up: Duration,
    down: Duration,
) -> Result<(), Failure> {
    let before = tasks(world);
    world.set_delay(node, up, down);
    world.run_while_connected(node, secs(45))?;

    assert_eq!(tasks(world), before, "{node}: {up:?} up, {down:?} down");
    for other in world.nodes() {
        assert!(world.sends_traffic(other, node) && world.sends_traffic(node, other));
    }
    Ok(())
}
