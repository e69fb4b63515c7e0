//! The checks detect deliberate bugs.

use std::time::Duration;

use swarm_sim::{Config, Failure, Mutation, NodeIndex, Unsettled, Violation, World};

/// Power failures and scaling with a deliberate bug.
fn run_with(mutation: Option<Mutation>) -> Result<(), Failure> {
    let mut world = World::new(Config {
        managers: 3,
        mutation,
        ..Config::new(11, 4)
    });
    world.start();
    let network = world.create_network("net");
    world.create_service("web", 4, &[network]);
    world.settle(Duration::from_secs(30))?;
    world.scale("web", 2);
    world.settle(Duration::from_secs(30))?;
    for node in world.nodes() {
        world.power_off(node);
    }
    for node in world.nodes() {
        world.power_on(node);
    }
    world.scale("web", 5);
    world.settle(Duration::from_secs(60))?;
    let victim = world.busiest().unwrap();
    world.power_off(victim);
    world.settle(Duration::from_secs(30))?;
    Ok(())
}

fn violation(mutation: Mutation) -> Violation {
    match run_with(Some(mutation)) {
        Err(Failure::Violated { violation, .. }) => violation,
        other => panic!("{mutation:?} is not detected: {other:?}"),
    }
}

#[test]
fn there_is_no_violation_without_a_mutation() {
    run_with(None).unwrap();
}

#[test]
fn lost_writes_are_detected() {
    let found = violation(Mutation::DiskLosesWrites);
    let lost = matches!(
        found,
        Violation::EntryLost { .. } | Violation::EntryChanged { .. }
    );
    assert!(lost, "{found}");
}

#[test]
fn an_address_of_two_tasks_is_detected() {
    let found = violation(Mutation::DuplicateAddress);
    assert!(
        matches!(found, Violation::AddressAllocatedTwice { .. }),
        "{found}"
    );
}

#[test(slow)]
fn a_decreasing_task_state_is_detected() {
    let found = violation(Mutation::TaskStateDecreases);
    assert!(
        matches!(found, Violation::TaskStateDecreased { .. }),
        "{found}"
    );
}

#[test(slow)]
fn a_reappearing_endpoint_is_detected() {
    let found = violation(Mutation::EndpointsReappear);
    assert!(
        matches!(found, Violation::EndpointReappeared { .. }),
        "{found}"
    );
}

#[test(slow)]
fn an_endpoint_that_is_not_withdrawn_is_detected() {
    // Each node keeps a task of the network. A node that leaves the network deletes all its
    // records.
    let mut world = World::new(Config {
        mutation: Some(Mutation::EndpointsNotWithdrawn),
        ..Config::new(11, 2)
    });
    world.start();
    let network = world.create_network("net");
    world.create_service("web", 6, &[network]);
    world.settle(Duration::from_secs(30)).unwrap();
    world.scale("web", 4);
    let found = world.settle(Duration::from_secs(30));
    let stays = matches!(
        &found,
        Err(Failure::Unsettled {
            what: Unsettled::Table { .. },
            ..
        })
    );
    assert!(stays, "{found:?}");
}

#[test(slow)]
fn a_leader_that_ignores_failures_is_detected() {
    let found = run_with(Some(Mutation::FailuresIgnored));
    let alive = matches!(
        &found,
        Err(Failure::Unsettled {
            what: Unsettled::NodeState { .. },
            ..
        })
    );
    assert!(alive, "{found:?}");
}

#[test(slow)]
fn a_leader_that_sends_no_new_assignments_is_detected() {
    let found = run_with(Some(Mutation::AssignmentsNotUpdated));
    let waits = matches!(
        &found,
        Err(Failure::Unsettled {
            what: Unsettled::Replicas { .. },
            ..
        })
    );
    assert!(waits, "{found:?}");
}

/// The leader fails while the tasks of a service start.
fn lose_leader(mutation: Option<Mutation>) -> Result<(), Failure> {
    let mut world = World::new(Config {
        managers: 3,
        mutation,
        ..Config::new(11, 5)
    });
    world.start();
    world.settle(Duration::from_secs(30))?;
    world.create_service("web", 10, &[]);
    world.run_until(Duration::from_secs(5), |world| world.running("web") > 0)?;
    let leader = world.leader().unwrap();
    world.power_off(leader);
    world.settle(Duration::from_secs(60))?;
    Ok(())
}

#[test(slow)]
fn task_states_that_a_new_leader_does_not_get_are_detected() {
    lose_leader(None).unwrap();
    let found = lose_leader(Some(Mutation::StatesNotRepeated));
    let waits = matches!(
        &found,
        Err(Failure::Unsettled {
            what: Unsettled::Replicas { .. },
            ..
        })
    );
    assert!(waits, "{found:?}");
}

/// Clients write and read, and nodes change, while there are faults.
fn run_with_clients(mutation: Option<Mutation>) -> Result<(), Failure> {
    let limit = Duration::from_secs(40);
    let mut world = World::new(Config {
        managers: 3,
        mutation,
        ..Config::new(11, 5)
    });
    world.start();
    world.settle(limit)?;
    let follower = NodeIndex(u8::from(world.leader() == Some(NodeIndex(0))));
    world.partition(&[follower]);
    write(&mut world)?;
    world.read(follower);
    world.heal_network();
    world.settle(limit)?;

    let leader = world.leader().unwrap();
    world.partition(&[leader]);
    world.write();
    world.run_for(Duration::from_millis(50))?;
    world.run_until(limit, |world| {
        world.leader().is_some_and(|present| present != leader)
    })?;
    world.heal_network();
    world.settle(limit)?;

    write(&mut world)?;
    restart_all_nodes(&mut world);
    world.settle(limit)?;

    world
        .nodes()
        .for_each(|node| world.set_disk_full(node, true));
    world.write();
    world.run_for(Duration::from_millis(300))?;
    world
        .nodes()
        .for_each(|node| world.set_disk_full(node, false));
    restart_all_nodes(&mut world);
    world.settle(limit)?;

    for _ in 0..70 {
        world.write(); // more than the entries between two snapshots
    }
    world.settle(limit)?;
    restart_all_nodes(&mut world);
    world.settle(limit)?;

    world.set_clock(NodeIndex(1), Duration::from_secs(3600), true);
    world.create_service("web", 3, &[]);
    world.settle(limit)?;

    let (worker, manager) = (NodeIndex(4), NodeIndex(2));
    world.change_address(worker);
    world.settle(limit)?;
    world.demote(manager);
    world.promote(NodeIndex(3));
    world.settle(limit)?;
    world.power_off(worker);
    world.settle(limit)?;
    world.remove_node(worker);
    world.run_for(Duration::from_secs(1))?;
    world.power_on(worker);
    world.settle(limit)?;
    Ok(())
}

/// Returns at the moment of the confirmation.
fn write(world: &mut World) -> Result<(), Failure> {
    let before = world.confirmed_writes();
    world.write();
    while world.confirmed_writes() == before {
        world.run_for(Duration::from_micros(100))?;
    }
    Ok(())
}

fn restart_all_nodes(world: &mut World) {
    world.nodes().for_each(|node| world.power_off(node));
    world.nodes().for_each(|node| world.power_on(node));
}

#[test(slow)]
fn bugs_that_clients_and_operators_notice_are_detected() {
    run_with_clients(None).unwrap();
    let bugs = [
        (Mutation::StaleReads, "a read through"),
        (Mutation::ConfirmsBeforeCommit, "does not exist any more"),
        (Mutation::ConfirmsBeforeWriting, ""),
        (Mutation::FullDiskIgnored, ""),
        (Mutation::SnapshotsIncomplete, ""),
        (Mutation::LocalClockInApply, ""),
        (Mutation::DemotionsIgnored, "should be a Worker and is not"),
        (Mutation::OldAddressReported, "have the address"),
        (Mutation::RemovalsNotReported, "does not know it"),
    ];
    for (mutation, expected) in bugs {
        let found =
            run_with_clients(Some(mutation)).expect_err(&format!("{mutation:?} is not detected"));
        println!("{mutation:?}: {found}");
        assert!(
            found.to_string().contains(expected),
            "{mutation:?}: {found}"
        );
    }
}
