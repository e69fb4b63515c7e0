//! The random faults find the bugs about addresses and identities when they are put back.

use std::time::Duration;

use swarm_sim::{Config, Failure, FaultInjector, Mutation, NodeIndex, Violation, World};

#[test(slow)]
fn managers_that_take_addresses_for_identities_are_detected() {
    expect_failure(Mutation::PeersFoundByAddress, |failure| {
        matches!(failure, Failure::Unsettled { .. })
    });
}

#[test(slow)]
fn obeying_a_former_manager_is_detected() {
    expect_failure(Mutation::FormerManagersObeyed, |failure| {
        matches!(
            violation(failure),
            Some(Violation::FormerManagerObeyed { .. })
        )
    });
}

#[test(slow)]
fn a_recovery_that_takes_over_a_working_cluster_is_detected() {
    expect_failure(Mutation::RecoveriesObeyed, |failure| {
        matches!(
            violation(failure),
            Some(Violation::WorkingClusterLeft { .. })
        )
    });
}

#[test]
fn lost_managers_need_an_operator_only_if_they_return_with_a_quorum() {
    for (pause, strays) in [(20, 0), (0, 2)] {
        let mut world = World::new(Config {
            managers: 3,
            ..Config::new(1, 4)
        });
        world.start();
        world.settle(Duration::from_secs(30)).unwrap();

        world.power_off(NodeIndex(0));
        world.power_off(NodeIndex(1));
        world.force_new_cluster(NodeIndex(2));
        world.run_for(Duration::from_secs(5)).unwrap();

        world.power_on(NodeIndex(0));
        world.run_for(Duration::from_secs(pause)).unwrap();
        world.power_on(NodeIndex(1));
        world.run_for(Duration::from_secs(20)).unwrap();

        assert_eq!(world.resolve_conflict(), strays);
        world.settle(Duration::from_secs(60)).unwrap();
    }
}

#[test(slow)]
fn an_admitted_clone_is_detected() {
    expect_failure(Mutation::ClonesAdmitted, |failure| {
        matches!(violation(failure), Some(Violation::CloneAdmitted { .. }))
    });
}

/// Finds a seed that fails in the expected way with the mutation, and passes without it.
fn expect_failure(mutation: Mutation, is_expected: impl Fn(&Failure) -> bool) {
    let fails = |seed: &u64| run(*seed, Some(mutation)).is_err_and(|failure| is_expected(&failure));
    let Some(seed) = (0..300).find(fails) else {
        panic!("{mutation:?} is not detected");
    };
    run(seed, None).unwrap();
}

fn run(seed: u64, mutation: Option<Mutation>) -> Result<(), Failure> {
    let mut world = World::new(Config {
        managers: 3,
        mutation,
        ..Config::new(seed, 4)
    });
    world.start();
    world.settle(Duration::from_secs(30))?;

    FaultInjector::new(seed).run(&mut world, Duration::from_secs(2))?;
    world.settle(Duration::from_secs(120)).map(drop)
}

fn violation(failure: &Failure) -> Option<&Violation> {
    let Failure::Violated { violation, .. } = failure else {
        return None;
    };
    Some(violation)
}
