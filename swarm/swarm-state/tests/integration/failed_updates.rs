//! Failures during an update: tolerated ones, pauses and rollbacks.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;
use swarm_state::object::{Task, TaskState, UpdateState};
use swarm_state::spec::Availability;
use swarm_state::{Operation, ServiceId};

use crate::support::{World, create, image, image_of, images, update_state, web};

#[test]
fn a_failing_update_pauses_or_rolls_back() {
    for (action, end) in [
        ("pause", UpdateState::Paused),
        ("rollback", UpdateState::RollbackCompleted),
    ] {
        let mut world = World::new(2);
        let service = world.create_service(web("web", 3, 0, &[]));
        world.settle();
        world.update_service(service, |spec| {
            let config = format!(r#"{{"Parallelism":1,"FailureAction":"{action}"}}"#);
            spec.update_config = serde_json::from_str(&config).unwrap();
            image(spec, "broken");
        });
        for _ in 0..20 {
            world.settle();
            fail(&mut world, service, |task| image_of(task) == "broken");
            world.now = world.now.plus(Duration::from_secs(1));
        }
        world.run_for(Duration::from_secs(30));
        assert_eq!(update_state(&world, service), Some(end), "{action}");
        let status = world
            .state
            .service(service)
            .unwrap()
            .update_status
            .clone()
            .unwrap();
        if action == "pause" {
            assert!(
                status
                    .message
                    .starts_with("update paused due to failure or early termination of task ")
            );
        } else {
            assert_eq!(world.running(service).len(), 3);
            assert_eq!(status.message, "rollback completed");
        }
    }
}

#[test]
fn a_quick_success_fails_an_update_only_if_it_was_not_expected() {
    use UpdateState::{Completed, Paused};

    for (versions, condition, delay_s, expected) in [
        (["true", "true", "true"], "none", 5, [Completed, Completed]),
        (
            ["true", "true", "true"],
            "on-failure",
            5,
            [Completed, Completed],
        ),
        (
            ["true", "true", "true"],
            "any",
            3600,
            [Completed, Completed],
        ),
        (["true", "false", "true"], "none", 5, [Paused, Completed]),
        (["sleep", "true", "true"], "any", 5, [Paused, Paused]),
        (["sleep", "true", "true"], "on-failure", 5, [Paused, Paused]),
    ] {
        for mode in [
            json!({"Replicated": {"Replicas": 1}}),
            json!({"Global": {}}),
        ] {
            let policy = json!({"Condition": condition, "Delay": delay_s * 1_000_000_000_u64});
            let mut world = World::new(3);
            let service = create(&mut world, versions[0], &policy, &mode);
            world.run_for(Duration::from_secs(1));

            for (version, state) in versions[1..].iter().zip(expected) {
                world.update_service(service, |spec| {
                    image(spec, version);
                    let container = spec.task_template.container_spec.as_mut().unwrap();
                    container.args.push("changed".to_owned());
                });
                world.run_for(Duration::from_secs(60));
                assert_eq!(
                    update_state(&world, service),
                    Some(state),
                    "{versions:?} {policy} {mode}"
                );
            }
        }
    }
}

#[test]
fn forcing_the_update_of_a_server_that_exits_at_once_fails_again() {
    for replicas in [1, 3] {
        let mut world = World::new(1);
        let policy = json!({"Condition": "on-failure"});
        let mode = json!({"Replicated": {"Replicas": replicas}});
        let service = create(&mut world, "sleep", &policy, &mode);
        world.run_for(Duration::from_secs(60));

        for attempt in 0..3 {
            world.update_service(service, |spec| {
                image(spec, "true");
                spec.task_template.force_update = attempt;

                // Without a delay, the next slot's turn comes as soon as the new task runs.
                let config = json!({"Parallelism": 1, "Delay": 5_000_000_000_u64});
                spec.update_config = serde_json::from_value(config).unwrap();
            });
            world.run_for(Duration::from_secs(60));
            assert_eq!(update_state(&world, service), Some(UpdateState::Paused));
            assert_eq!(world.running(service).len(), replicas - 1);
        }
    }
}

/// As in SwarmKit: the failures are tolerated, and no task is started any more.
#[test]
fn an_update_with_tolerated_failures_ends() {
    for mode in [
        json!({"Replicated": {"Replicas": 2}}),
        json!({"Global": {}}),
    ] {
        let mut world = World::new(2);
        let policy = json!({"Condition": "on-failure", "MaxAttempts": 2, "Delay": 0});
        let service = create(&mut world, "sleep", &policy, &mode);
        world.settle();
        world.update_service(service, |spec| {
            let config = json!({"Parallelism": 1, "FailureAction": "continue"});
            spec.update_config = serde_json::from_value(config).unwrap();
            image(spec, "false");
        });
        world.run_for(Duration::from_secs(60));
        assert_eq!(
            (world.running(service).len(), update_state(&world, service)),
            (0, Some(UpdateState::Completed))
        );
    }
}

/// A replica that crashes again and again counts as one failure, whatever is left of its tasks.
#[test(slow)]
fn tolerated_failures_do_not_stop_an_update() {
    for (config, history) in [
        (
            json!({"Parallelism": 1, "Delay": 60_000_000_000_u64, "FailureAction": "continue"}),
            5,
        ),
        (json!({"Parallelism": 1, "FailureAction": "continue"}), 0),
        (
            json!({"Parallelism": 1, "FailureAction": "pause", "MaxFailureRatio": 1}),
            1,
        ),
    ] {
        let mut world = World::with(2, |cluster| {
            cluster.spec.orchestration.task_history_retention_limit = Some(history);
        });
        let service = create(
            &mut world,
            "sleep",
            &json!({}),
            &json!({"Replicated": {"Replicas": 3}}),
        );
        world.settle();
        world.update_service(service, |spec| {
            spec.update_config = Some(serde_json::from_value(config.clone()).unwrap());
            image(spec, "false");
        });
        world.run_for(Duration::from_secs(300));
        assert_eq!(
            update_state(&world, service),
            Some(UpdateState::Completed),
            "{config}"
        );
        assert_eq!(images(&world, service), [""; 0], "{config}");
    }
}

#[test]
fn an_update_pauses_when_too_many_replicas_have_failed() {
    for (ratio, crashing, end) in [
        (0.2, vec![1], UpdateState::Paused),
        (0.4, vec![1], UpdateState::Completed),
        (0.4, vec![1, 3], UpdateState::Paused),
        (0.5, vec![1, 3], UpdateState::Completed),
    ] {
        let mut world = World::with(1, |cluster| {
            cluster.spec.orchestration.task_history_retention_limit = Some(1)
        });
        let service = create(
            &mut world,
            "sleep",
            &json!({}),
            &json!({"Replicated": {"Replicas": 4}}),
        );
        world.settle();
        world.update_service(service, |spec| {
            let config = json!({"Parallelism": 1, "MaxFailureRatio": ratio});
            spec.update_config = Some(serde_json::from_value(config).unwrap());
            image(spec, "new");
        });
        for _ in 0..30 {
            world.settle();
            fail(&mut world, service, |task| {
                crashing.contains(&task.slot) && image_of(task) == "new"
            });
            world.run_for(Duration::from_secs(1));
        }
        assert_eq!(
            update_state(&world, service),
            Some(end),
            "{ratio} {crashing:?}"
        );
    }
}

/// The old tasks stay. New ones are created by the restart policy, not by the update.
#[test(slow)]
fn start_first_continues_with_the_next_replica_after_a_failure() {
    for (config, tried, end) in [
        (
            json!({"FailureAction": "pause", "MaxFailureRatio": 0.2}),
            3,
            UpdateState::Paused,
        ),
        (
            json!({"FailureAction": "continue"}),
            10,
            UpdateState::Completed,
        ),
    ] {
        let mut world = World::with(2, |cluster| {
            cluster.spec.orchestration.task_history_retention_limit = Some(0)
        });
        let service = create(
            &mut world,
            "sleep",
            &json!({}),
            &json!({"Replicated": {"Replicas": 10}}),
        );
        world.settle();
        world.update_service(service, |spec| {
            let mut config = config.clone();
            config["Parallelism"] = json!(1);
            config["Order"] = json!("start-first");
            spec.update_config = Some(serde_json::from_value(config).unwrap());
            image(spec, "missing");
        });
        world.run_for(Duration::from_secs(300));
        let new = world
            .state
            .tasks_of(service)
            .filter(|task| image_of(task) == "missing");
        let slots: BTreeSet<u64> = new.map(|task| task.slot).collect();
        assert_eq!(
            (slots.len(), update_state(&world, service)),
            (tried, Some(end)),
            "{config}"
        );
        assert_eq!(images(&world, service), ["sleep"; 10], "{config}");

        world.update_service(service, |spec| spec.task_template.force_update += 1);
        world.run_for(Duration::from_secs(300));
        assert_eq!(
            images(&world, service),
            ["sleep"; 10],
            "the running tasks stay, {config}"
        );
    }
}

#[test]
fn start_first_updates_a_replica_whose_first_attempt_has_failed() {
    for history in [0, 5] {
        let mut world = World::with(1, |cluster| {
            cluster.spec.orchestration.task_history_retention_limit = Some(history)
        });
        let service = create(
            &mut world,
            "sleep",
            &json!({}),
            &json!({"Replicated": {"Replicas": 2}}),
        );
        world.settle();
        world.update_service(service, |spec| {
            let config =
                json!({"Parallelism": 1, "FailureAction": "continue", "Order": "start-first"});
            spec.update_config = Some(serde_json::from_value(config).unwrap());
            image(spec, "new");
        });
        world.plan();
        let first = world
            .state
            .tasks_of(service)
            .find(|task| image_of(task) == "new")
            .unwrap()
            .id;
        world.report(first, TaskState::Rejected);
        world.settle();
        assert_eq!(
            images(&world, service),
            ["new", "sleep", "sleep"],
            "history limit {history}"
        );
        world.run_for(Duration::from_secs(60));
        assert_eq!(
            images(&world, service),
            ["new", "new"],
            "history limit {history}"
        );
        assert_eq!(update_state(&world, service), Some(UpdateState::Completed));
    }
}

/// A plan of the former leader was committed first, so the next one creates no tasks.
#[test]
fn start_first_updates_a_replica_whose_restart_was_skipped() {
    let mut world = World::new(1);
    let service = create(
        &mut world,
        "sleep",
        &json!({}),
        &json!({"Replicated": {"Replicas": 1}}),
    );
    world.settle();
    world.update_service(service, |spec| {
        let config = json!({"FailureAction": "continue", "Order": "start-first"});
        spec.update_config = Some(serde_json::from_value(config).unwrap());
        image(spec, "new");
    });
    world.plan();
    let first = world
        .state
        .tasks_of(service)
        .find(|task| image_of(task) == "new")
        .unwrap()
        .id;
    world.report(first, TaskState::Rejected);
    let steps = world.next_steps();
    world.ok(Operation::Plan { steps: Vec::new() });
    world.ok(Operation::Plan { steps });
    world.run_for(Duration::from_secs(60));
    assert_eq!(images(&world, service), ["new"]);
}

#[test]
fn failures_before_a_paused_node_is_activated_do_not_undo_the_update() {
    let mut world = World::new(3);
    let service = create(
        &mut world,
        "sleep",
        &json!({"Delay": 0}),
        &json!({"Global": {}}),
    );
    world.settle();
    let paused = world.nodes[2];
    world.set_availability(paused, Availability::Pause);
    world.update_service(service, |spec| {
        let config = json!({"Parallelism": 1, "FailureAction": "rollback"});
        spec.update_config = Some(serde_json::from_value(config).unwrap());
        image(spec, "new");
    });
    world.run_for(Duration::from_secs(60));
    assert_eq!(update_state(&world, service), Some(UpdateState::Completed));
    let crash = |world: &mut World| {
        for _ in 0..2 {
            let first = world.nodes[0];
            fail(world, service, |task| task.node_id == Some(first));
            world.run_for(Duration::from_secs(1));
        }
    };
    crash(&mut world);
    world.set_availability(paused, Availability::Active);
    world.settle();
    crash(&mut world); // not caused by the update of the other node either
    world.run_for(Duration::from_secs(60));
    assert_eq!(update_state(&world, service), Some(UpdateState::Completed));
    assert_eq!(images(&world, service), ["new"; 3]);
}

/// The update is in progress, and its first task has failed. The next one has completed.
#[test]
fn a_completed_program_is_not_started_again_during_an_update() {
    for history in [0, 1] {
        let mut world = World::with(1, |cluster| {
            cluster.spec.orchestration.task_history_retention_limit = Some(history)
        });
        let policy = json!({"Condition": "on-failure", "Delay": 0});
        let service = create(
            &mut world,
            "sleep",
            &policy,
            &json!({"Replicated": {"Replicas": 2}}),
        );
        world.settle();
        world.update_service(service, |spec| {
            let config =
                json!({"Parallelism": 1, "Delay": 60_000_000_000_u64, "FailureAction": "continue"});
            spec.update_config = Some(serde_json::from_value(config).unwrap());
            image(spec, "new");
        });
        world.settle();
        fail(&mut world, service, |task| image_of(task) == "new");
        world.settle();
        assert_eq!(images(&world, service), ["new", "sleep"]);
        let new = world
            .running(service)
            .into_iter()
            .find(|task| image_of(task) == "new")
            .unwrap()
            .id;
        world.report(new, TaskState::Complete);
        world.run_for(Duration::from_secs(30));
        assert_eq!(update_state(&world, service), Some(UpdateState::Updating));
        assert_eq!(
            images(&world, service),
            ["sleep"],
            "history limit {history}"
        );
    }
}

#[test]
fn a_rollback_that_fails_pauses_or_continues() {
    for (action, end) in [
        ("pause", UpdateState::RollbackPaused),
        ("continue", UpdateState::RollbackCompleted),
    ] {
        let mut world = World::new(2);
        let service = create(
            &mut world,
            "sleep",
            &json!({}),
            &json!({"Replicated": {"Replicas": 3}}),
        );
        world.settle();
        world.update_service(service, |spec| {
            let config =
                |action| serde_json::from_value(json!({"Parallelism": 1, "FailureAction": action}));
            spec.update_config = Some(config("rollback").unwrap());
            spec.rollback_config = Some(config(action).unwrap());
        });
        world.update_service(service, |spec| image(spec, "false"));
        for _ in 0..30 {
            world.settle();
            let rollback = world.state.service(service).unwrap();
            let version = rollback
                .is_rollback_in_progress()
                .then_some(rollback.spec_version);
            fail(&mut world, service, |task| {
                Some(task.spec_version) == version
            });
            world.run_for(Duration::from_secs(1));
        }
        assert_eq!(update_state(&world, service), Some(end), "{action}");
    }
}

#[test]
fn an_automatic_rollback_cannot_be_rolled_back() {
    let mut world = World::new(1);
    let service = create(
        &mut world,
        "sleep",
        &json!({}),
        &json!({"Replicated": {"Replicas": 1}}),
    );
    world.settle();
    world.update_service(service, |spec| {
        let config = json!({"Parallelism": 1, "FailureAction": "rollback"});
        spec.update_config = Some(serde_json::from_value(config).unwrap());
        image(spec, "false");
    });
    world.run_for(Duration::from_secs(60));
    assert_eq!(
        update_state(&world, service),
        Some(UpdateState::RollbackCompleted)
    );
    let known = world.state.service(service).unwrap();
    let (version, spec) = (known.meta.version, Box::new(known.spec.clone()));
    let text = world.refused(Operation::UpdateService {
        id: service,
        version,
        spec,
        rollback: true,
    });
    assert!(text.ends_with("does not have a previous spec"), "{text}");
}

/// The programs of these running tasks end with an error.
fn fail(world: &mut World, service: ServiceId, is_failing: impl Fn(&Task) -> bool) {
    let failing: Vec<_> = world
        .running(service)
        .into_iter()
        .filter(|task| is_failing(task))
        .map(|task| task.id)
        .collect();
    for task in failing {
        world.report(task, TaskState::Failed);
    }
}
