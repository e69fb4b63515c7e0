//! Random faults of disks and links find managers that stop working because of them.

use std::time::Duration;

use swarm_sim::{Config, DiskSpeed, Failure, Mutation, Violation, World, half_fail_managers};

#[test(slow)]
fn managers_keep_working_without_a_mutation() {
    assert_eq!(first_violation(None), None);
}

#[test(slow)]
fn a_leader_that_stays_with_a_hanging_disk_is_found() {
    let found = first_violation(Some(Mutation::NoHandover));
    let stays = matches!(
        found,
        Some(Violation::LeaderCannotWrite { .. } | Violation::NoCommit { .. })
    );
    assert!(stays, "{found:?}");
}

#[test(slow)]
fn timeouts_that_ignore_slow_disks_are_found() {
    for mutation in [Mutation::HeartbeatsWaitForDisk, Mutation::LateVotesIgnored] {
        let found = first_violation(Some(mutation));
        let is_stuck = matches!(
            found,
            Some(Violation::NoCommit { .. } | Violation::LeadershipBounces { .. })
        );
        assert!(is_stuck, "{mutation:?}: {found:?}");
    }
}

#[test(slow)]
fn a_follower_that_needs_a_link_to_the_leader_is_found() {
    let found = first_violation(Some(Mutation::RaftNotRelayed));
    assert!(
        matches!(found, Some(Violation::NoCommit { .. })),
        "{found:?}"
    );
}

#[test]
fn a_leader_with_a_hanging_disk_can_be_demoted_by_its_successor() -> Result<(), Failure> {
    let mut world = World::new(Config {
        managers: 3,
        ..Config::new(1, 3)
    });
    let limit = Duration::from_secs(30);
    world.start();
    world.settle(limit)?;

    let stuck = world.leader().unwrap();
    world.set_disk_speed(stuck, DiskSpeed::Hanging);
    world.write();
    world.run_until(limit, |world| {
        world.leader().is_some_and(|leader| leader != stuck)
    })?;
    world.run_for(Duration::from_secs(2))?;

    world.demote(stuck);
    world.run_until(limit, |world| world.voters().len() == 2)?;
    assert!(!world.voters().contains(&stuck));
    Ok(())
}

fn first_violation(mutation: Option<Mutation>) -> Option<Violation> {
    (0..24).find_map(|seed| {
        let mut world = World::new(Config {
            managers: 3,
            mutation,
            ..Config::new(seed, 3)
        });
        world.start();
        world.settle(Duration::from_secs(30)).unwrap();

        match half_fail_managers(&mut world) {
            Ok(()) => None,
            Err(Failure::Violated { violation, .. }) => Some(violation),
            Err(other) => panic!("{other}"),
        }
    })
}
