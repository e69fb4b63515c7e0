//! Changes of roles never cost the quorum.

use std::time::Duration;

use swarm_sim::{Config, Failure, Mutation, NodeIndex, Unsettled, World};

#[test]
fn a_voter_keeps_its_log_although_its_saved_assignment_is_that_of_a_worker() {
    restart_with_old_assignment(None).unwrap();

    let failure = restart_with_old_assignment(Some(Mutation::DemotionNotConfirmed)).unwrap_err();
    let Failure::Unsettled { what, .. } = failure else {
        panic!("{failure}");
    };
    assert_eq!(what, Unsettled::NoLeader);
}

/// The second manager cannot save the assignments of its promotion, and restarts as a voter.
fn restart_with_old_assignment(mutation: Option<Mutation>) -> Result<(), Failure> {
    let node = NodeIndex(1);
    let mut world = World::new(Config {
        mutation,
        ..Config::new(0, 2)
    });
    world.start();
    world.settle(LIMIT)?;

    world.set_disk_full(node, true);
    world.promote(node);
    world.run_for(Duration::from_secs(2))?;
    world.set_disk_full(node, false);
    world.run_until(LIMIT, |world| world.voters().contains(&node))?;

    world.crash_daemon(node);
    world.power_on(node);
    world.write();
    world.settle(LIMIT).map(drop)
}

const LIMIT: Duration = Duration::from_secs(30);
