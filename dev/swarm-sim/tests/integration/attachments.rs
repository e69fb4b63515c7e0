//! Attachments under faults. The world checks all the while that every call is answered, that no address is used
//! twice, and that each owner has what its last successful call has asked for.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use swarm_sim::{Config, Failure, Flaw, Mutation, NodeIndex, Sandbox, Violation, World};
use swarm_state::RequestErrorKind;

use crate::common::{secs, with_managers};

const MANAGER: NodeIndex = NodeIndex(0);
const WORKER: NodeIndex = NodeIndex(1);

#[test]
fn a_policy_changes_in_place_even_without_a_leader() {
    let mut world = swarm(Config::new(1, 2)).unwrap();
    call(&mut world, "job", Some(device(1))).unwrap();
    let (_, index) = world.interface(WORKER, "job").unwrap();

    for policy in 1..4 {
        let changed = Sandbox {
            policy,
            ..device(1)
        };
        call(&mut world, "job", Some(changed)).unwrap();
        assert_eq!(world.interface(WORKER, "job"), Some((changed, index)));
        world.crash_daemon(MANAGER);
    }
}

#[test]
fn a_failed_replacement_keeps_the_old_attachment() {
    let mut world = swarm(Config::new(1, 2)).unwrap();
    call(&mut world, "job", Some(device(1))).unwrap();

    for has_leader in [true, false] {
        for address in [None, "10.9.0.20".parse().ok()] {
            for flaw in [Flaw::Invalid, Flaw::Refused, Flaw::Unconnectable] {
                // Without a leader, a workload starts on a spare before anyone can refuse it.
                if has_leader || flaw != Flaw::Refused {
                    let flawed = Sandbox {
                        address,
                        flaw: Some(flaw),
                        ..device(2)
                    };
                    call(&mut world, "job", Some(flawed)).unwrap_err();
                    assert_eq!(
                        world.interface(WORKER, "job").unwrap().0,
                        device(1),
                        "{flawed:?}"
                    );
                }
            }
        }
        world.settle(secs(30)).ok();
        world.crash_daemon(MANAGER);
        world.run_for(secs(1)).unwrap();
    }

    world.end_faults();
    world.settle(secs(30)).unwrap();
}

#[test]
fn a_paused_data_plane_fails_attach_with_its_reason_and_does_not_hold_up_detach() {
    let mut world = pause_with(None).unwrap();
    let error = world
        .last_answer(WORKER, "new")
        .unwrap()
        .clone()
        .unwrap_err();
    assert!(error.message.contains("gossip port"), "{error}");

    call(&mut world, "job", None).unwrap();
    assert_eq!(world.interface(WORKER, "job"), None);
    world.end_faults();
    call(&mut world, "new", Some(device(1))).unwrap();
    world.settle(secs(30)).unwrap();

    let found = violation(pause_with(Some(Mutation::PausedCallsHang)));
    assert!(matches!(found, Violation::CallUnanswered { .. }), "{found}");
}

#[test]
fn a_detach_that_cannot_be_saved_fails_and_changes_nothing() {
    let world = detach_on_a_broken_disk(None).unwrap();
    assert_eq!(
        world
            .last_answer(WORKER, "job")
            .unwrap()
            .as_ref()
            .unwrap_err()
            .kind,
        RequestErrorKind::Host
    );
    assert_eq!(world.interface(WORKER, "job").unwrap().0, device(1));

    let found = violation(detach_on_a_broken_disk(Some(
        Mutation::FailedErasureIgnored,
    )));
    assert!(
        matches!(found, Violation::WrongAttachment { .. }),
        "{found}"
    );
}

#[test(slow)]
fn a_daemon_may_crash_at_every_step_of_every_call() {
    let unconnectable = Sandbox {
        flaw: Some(Flaw::Unconnectable),
        ..device(2)
    };
    let in_place = Sandbox {
        policy: 1,
        ..device(1)
    };
    for (before, after) in [
        (None, Some(device(1))),
        (Some(device(1)), Some(device(2))),
        (Some(device(1)), Some(in_place)),
        (Some(device(1)), Some(unconnectable)),
        (Some(device(1)), None),
    ] {
        let mut world = swarm(Config::new(1, 2)).unwrap();
        let mut crashes = 0;
        while crash_after(&mut world, crashes, before, after).unwrap() {
            crashes += 1;
            if after == Some(unconnectable) {
                assert_eq!(
                    world.interface(WORKER, "job").unwrap().0,
                    device(1),
                    "{crashes}"
                );
            }
        }
        assert!(
            crashes >= 6,
            "{before:?} to {after:?} has only {crashes} steps"
        );
    }
}

#[test(slow)]
fn erasing_the_old_record_too_early_is_detected() {
    let mutation = Some(Mutation::PredecessorErasedEarly);
    let mut world = swarm(Config {
        mutation,
        ..Config::new(1, 2)
    })
    .unwrap();
    call(&mut world, "job", Some(device(1))).unwrap();
    let flawed = Sandbox {
        flaw: Some(Flaw::Unconnectable),
        ..device(2)
    };
    call(&mut world, "job", Some(flawed)).unwrap_err();

    world.crash_daemon(WORKER);
    world.power_on(WORKER);
    let found = violation(world.run_for(secs(1)));
    assert!(
        matches!(found, Violation::WrongAttachment { .. }),
        "{found}"
    );
}

#[test(slow)]
fn attachments_survive_random_faults() {
    let mut starts_without_leader = 0;
    for seed in crate::random_faults::seeds() {
        let mut world = swarm(with_managers(if seed % 2 == 0 { 1 } else { 3 }, seed, 4)).unwrap();
        let result = run_with_faults(&mut world);
        if crate::random_faults::seeds().count() == 1 {
            println!("{}", world.trace().text());
        }
        starts_without_leader += result.unwrap();
    }
    assert!(starts_without_leader > 0);
}

#[test]
fn a_node_that_forgets_its_released_grants_is_detected() {
    reuse_a_released_address(None).unwrap();
    let found = violation(reuse_a_released_address(Some(Mutation::VoidGrantsNotSaved)));
    assert!(
        matches!(found, Violation::AddressUsedTwice { .. }),
        "{found}"
    );
}

fn swarm(config: Config) -> Result<World, Failure> {
    let mut world = World::new(config);
    world.start();
    world.create_attachable_network("10.9.0.0/26");
    world.settle(secs(30))?;
    Ok(world)
}

fn device(device: u8) -> Sandbox {
    Sandbox {
        device,
        ..Sandbox::default()
    }
}

/// Makes a call on the worker, and returns its answer.
fn call(
    world: &mut World,
    owner: &str,
    sandbox: Option<Sandbox>,
) -> Result<(), swarm_state::RequestError> {
    world.wish(WORKER, owner, sandbox);
    world
        .run_until(secs(61), |world| world.last_answer(WORKER, owner).is_some())
        .unwrap();
    world.last_answer(WORKER, owner).unwrap().clone()
}

fn violation<T>(result: Result<T, Failure>) -> Violation {
    match result.map(drop) {
        Err(Failure::Violated { violation, .. }) => violation,
        other => panic!("the mutation is not detected: {other:?}"),
    }
}

fn pause_with(mutation: Option<Mutation>) -> Result<World, Failure> {
    let mut world = swarm(Config {
        mutation,
        ..Config::new(1, 2)
    })?;
    call(&mut world, "job", Some(device(1))).unwrap();
    world.block_data_plane(WORKER, true);
    world.stop_daemon(WORKER);
    world.power_on(WORKER);

    world.wish(WORKER, "new", Some(device(1)));
    world.run_until(secs(62), |world| world.last_answer(WORKER, "new").is_some())?;
    Ok(world)
}

fn detach_on_a_broken_disk(mutation: Option<Mutation>) -> Result<World, Failure> {
    let mut world = swarm(Config {
        mutation,
        ..Config::new(1, 2)
    })?;
    call(&mut world, "job", Some(device(1))).unwrap();
    world.set_disk_full(WORKER, true);
    call(&mut world, "job", None).ok();

    world.crash_daemon(WORKER);
    world.end_faults();
    world.settle(secs(30))?;
    Ok(world)
}

/// Returns whether the crash has come before the answer. No step takes less than a millisecond.
fn crash_after(
    world: &mut World,
    millis: u64,
    before: Option<Sandbox>,
    after: Option<Sandbox>,
) -> Result<bool, Failure> {
    call(world, "job", before).unwrap();
    world.wish(WORKER, "job", after);
    world.run_for(Duration::from_millis(millis))?;
    let is_interrupted = world.last_answer(WORKER, "job").is_none();

    world.crash_daemon(WORKER);
    world.power_on(WORKER);
    world.settle(secs(30))?;
    Ok(is_interrupted)
}

/// The worker gives up a dormant grant, and restarts without a leader and with an assignment that still has it.
fn reuse_a_released_address(mutation: Option<Mutation>) -> Result<(), Failure> {
    let mut world = swarm(Config {
        mutation,
        ..Config::new(1, 2)
    })?;
    let fixed = Sandbox {
        address: "10.9.0.20".parse().ok(),
        ..device(1)
    };
    call(&mut world, "job", Some(fixed)).unwrap();
    call(&mut world, "job", None).unwrap();
    world.settle(secs(30))?;

    world.lag_saved_assignment(WORKER);
    world.wish(MANAGER, "other", Some(fixed));
    world.run_until(secs(10), |world| {
        world.interface(MANAGER, "other").is_some()
    })?;

    world.partition(&[WORKER]);
    world.power_off(WORKER);
    world.power_on(WORKER);
    world.wish(WORKER, "job", Some(fixed));
    world.run_for(secs(12))
}

/// Returns the number of attachments that were made while the swarm had no leader.
fn run_with_faults(world: &mut World) -> Result<usize, Failure> {
    let mut rng = StdRng::seed_from_u64(world.seed());
    let mut starts_without_leader = 0;

    for _ in 0..150 {
        let node = NodeIndex(rng.random_range(0..4));
        let owner = format!("job{}", rng.random_range(0..4));
        match rng.random_range(0..30) {
            0..16 => world.wish(node, &owner, random_sandbox(&mut rng)),
            16..18 => {
                world.crash_daemon(node);
                world.power_on(node);
            }
            18 => world.power_off(node),
            19..21 => world.crash_daemon(world.leader().unwrap_or(node)),
            21 => world.partition(&[node]),
            22 => world.block_data_plane(node, true),
            23 => world.lag_saved_assignment(node),
            24..26 => world.end_faults(),
            _ => world.run_for(Duration::from_millis(rng.random_range(0..3000)))?,
        }

        // Most pauses are shorter than a call, so that faults strike in the middle of one.
        world.run_for(Duration::from_millis(rng.random_range(0..20)))?;
        let is_attached = world.last_answer(node, &owner).is_some_and(Result::is_ok);
        starts_without_leader += usize::from(is_attached && world.leader().is_none());
    }

    world.end_faults();
    world.settle(secs(120))?;
    Ok(starts_without_leader)
}

fn random_sandbox(rng: &mut StdRng) -> Option<Sandbox> {
    let flaws = [Flaw::Invalid, Flaw::Refused, Flaw::Unconnectable];
    let sandbox = Sandbox {
        device: rng.random_range(0..2),
        policy: rng.random_range(0..3),
        address: None,
        flaw: flaws.get(rng.random_range(0..15)).copied(),
    };
    rng.random_ratio(2, 3).then_some(sandbox)
}
