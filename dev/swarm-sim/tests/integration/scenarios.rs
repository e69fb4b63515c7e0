//! Clusters recover from faults.

use std::time::Duration;

use swarm_sim::{Config, Failure, Link, NodeIndex, Processes, World};

use crate::common::{secs, swarm, with_managers};

#[test]
fn all_nodes_join_and_a_service_runs() -> Result<(), Failure> {
    for seed in 0..3 {
        let world = swarm(Config::new(seed, 5), 6)?;
        assert_eq!(world.state().unwrap().nodes().len(), 5);
        assert!(world.elapsed() < secs(8), "{:?}", world.elapsed());
    }
    Ok(())
}

#[test(slow)]
fn tasks_of_a_failed_worker_are_replaced_within_8_seconds() -> Result<(), Failure> {
    let mut worst = Duration::ZERO;
    for seed in 0..6 {
        let mut world = swarm(Config::new(seed, 4), 6)?;
        let victim = world.busiest().unwrap();
        world.power_off(victim);
        assert!(world.running("web") < 6, "{victim} ran something");
        worst = worst.max(world.run_until(secs(8), |world| world.running("web") == 6)?);
        world.settle(secs(30))?;
        world.power_on(victim);
        world.settle(secs(30))?;
    }
    println!("longest replacement: {worst:?}");
    Ok(())
}

#[test]
fn a_swarm_survives_the_loss_of_its_leader() -> Result<(), Failure> {
    for seed in 0..4 {
        let mut world = swarm(with_managers(3, seed, 5), 5)?;
        let leader = world.leader().unwrap();
        world.power_off(leader);
        world.run_until(secs(4), |world| world.leader().is_some())?;
        assert_ne!(world.leader(), Some(leader));
        world.run_until(secs(10), |world| world.running("web") == 5)?;
        world.scale("web", 7);
        world.settle(secs(30))?;
        assert_eq!(world.running("web"), 7);
        world.power_on(leader);
        world.settle(secs(30))?;
    }
    Ok(())
}

#[test(slow)]
fn a_partition_without_majority_has_no_leader_and_recovers() -> Result<(), Failure> {
    for seed in 0..4 {
        let mut world = swarm(with_managers(3, seed, 6), 6)?;
        let leader = world.leader().unwrap();
        world.partition(&[leader, NodeIndex(5)]);
        world.run_for(secs(12))?;
        assert_ne!(
            world.leader(),
            Some(leader),
            "the majority has another leader"
        );
        world.scale("web", 8);
        world.run_for(secs(5))?;
        world.heal_network();
        world.settle(secs(40))?;
        assert_eq!(world.running("web"), 8);
    }
    Ok(())
}

#[test]
fn a_power_failure_of_all_nodes_loses_no_entry() -> Result<(), Failure> {
    for seed in 0..3 {
        let mut world = swarm(with_managers(3, seed, 4), 4)?;
        world.scale("web", 6);
        world.run_for(Duration::from_millis(400))?;
        for node in world.nodes() {
            world.power_off(node);
        }
        world.run_for(secs(2))?;
        for node in world.nodes() {
            world.power_on(node);
        }
        world.settle(secs(60))?;
        assert_eq!(world.running("web"), 6);
    }
    Ok(())
}

#[test(slow)]
fn a_worker_that_can_send_but_not_receive_recovers() -> Result<(), Failure> {
    for seed in 0..3 {
        let mut world = swarm(Config::new(seed, 4), 4)?;
        for other in world.nodes().filter(|node| *node != NodeIndex(3)) {
            world.cut_one_way(other, NodeIndex(3));
        }
        world.run_for(secs(15))?;
        world.heal_network();
        world.settle(secs(40))?;
    }
    Ok(())
}

#[test(slow)]
fn a_service_recovers_from_failing_tasks_and_a_lossy_network() -> Result<(), Failure> {
    for seed in 0..2 {
        let processes = Processes {
            rejects: 0.1,
            fails: 0.5,
            ..Processes::calm()
        };
        let mut world = World::new(Config {
            processes,
            link: Link::rough(),
            ..with_managers(3, seed, 4)
        });
        world.start();
        let network = world.create_network("net");

        // With fewer replicas, some seeds let all of them survive.
        world.create_service("web", 8, &[network]);
        world.run_for(secs(40))?;
        let tasks = world.state().unwrap().tasks().len();
        assert!(
            tasks > 8,
            "nothing was replaced, although half of the tasks fail"
        );
        world.set_link(Link::calm());
        world.run_until(secs(60), |world| world.running("web") == 8)?;
    }
    Ok(())
}
