//! Rolling updates and rollbacks.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;
use swarm_state::Operation;
use swarm_state::object::{TaskState, UpdateState};
use swarm_state::spec::{Availability, UpdateOrder};

use crate::support::{World, create, image, images, update_state, web};

#[test]
fn an_update_replaces_one_task_at_a_time() {
    let mut world = World::new(2);
    let service = world.create_service(web("web", 3, 0, &[]));
    world.settle();
    let before: BTreeSet<_> = world.running(service).iter().map(|task| task.id).collect();
    world.update_service(service, |spec| spec.task_template.force_update = 1);
    let mut fewest = usize::MAX;
    for _ in 0..200 {
        let moved = world.plan() > 0;
        if !world.work() && !moved {
            break;
        }
        fewest = fewest.min(world.running(service).len());
    }
    assert_eq!(fewest, 2);
    assert_eq!(update_state(&world, service), Some(UpdateState::Updating));
    world.run_for(Duration::from_secs(10));
    assert_eq!(update_state(&world, service), Some(UpdateState::Completed));
    assert_eq!(world.running(service).len(), before.len());
    assert!(
        world
            .running(service)
            .iter()
            .all(|task| !before.contains(&task.id))
    );
    assert!(
        world
            .running(service)
            .iter()
            .all(|task| world.state.is_up_to_date(task))
    );
}

#[test]
fn explicit_default_values_replace_no_task() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 2, 8080, &[]));
    world.settle();
    let before: Vec<_> = world.running(service).iter().map(|task| task.id).collect();
    world.update_service(service, |spec| {
        let template = &mut spec.task_template;
        template.runtime = "container".to_owned();
        template.restart_policy =
            serde_json::from_str(r#"{"Condition":"any","Delay":5000000000,"MaxAttempts":0}"#)
                .unwrap();
        template.placement = Some(Default::default());
        let container = template.container_spec.as_mut().unwrap();
        container.image = format!("docker.io/library/{}", container.image);
        container.isolation = "default".to_owned();
        container.privileges =
            serde_json::from_str(r#"{"CredentialSpec":null,"NoNewPrivileges":false}"#).unwrap();
        spec.endpoint_spec.as_mut().unwrap().ports[0].publish_mode = Some(Default::default());
        spec.update_config = serde_json::from_str(r#"{"Parallelism":2}"#).unwrap();
    });
    world.run_for(Duration::from_secs(20));
    assert_eq!(
        world
            .running(service)
            .iter()
            .map(|task| task.id)
            .collect::<Vec<_>>(),
        before
    );
    assert_eq!(update_state(&world, service), None);
}

#[test]
fn a_rollback_to_an_invalid_specification_pauses() {
    let mut world = World::new(1);
    let network = world.create_network(r#"{"Name":"old"}"#);
    let service = world.create_service(web("web", 1, 0, &["old"]));
    world.settle();
    world.update_service(service, |spec| {
        spec.task_template.networks.clear();
        spec.update_config =
            serde_json::from_str(r#"{"Parallelism":1,"FailureAction":"rollback"}"#).unwrap();
    });
    world.settle();
    world.ok(Operation::RemoveNetwork { id: network });
    let task = world.running(service)[0].id;
    world.report(task, TaskState::Failed);
    world.run_for(Duration::from_secs(30));
    let status = world
        .state
        .service(service)
        .unwrap()
        .update_status
        .clone()
        .unwrap();
    assert_eq!(status.state, UpdateState::Paused);
    assert!(
        status.message.contains("cannot be rolled back: network"),
        "{}",
        status.message
    );
}

#[test]
fn only_a_failure_within_the_monitor_time_pauses_an_update() {
    for (fails_after, expected) in [(20, UpdateState::Paused), (40, UpdateState::Completed)] {
        let mut world = World::new(1);
        let service = world.create_service(web("web", 2, 0, &[]));
        world.settle();
        world.update_service(service, |spec| {
            let config =
                json!({"Parallelism": 1, "Delay": 60_000_000_000_u64, "Monitor": 30_000_000_000_u64});
            spec.update_config = serde_json::from_value(config).unwrap();
            image(spec, "new");
        });
        world.run_for(Duration::from_secs(fails_after));
        let new = world
            .running(service)
            .into_iter()
            .find(|task| world.state.is_up_to_date(task))
            .unwrap()
            .id;
        world.report(new, TaskState::Failed);
        world.run_for(Duration::from_secs(300));
        assert_eq!(
            update_state(&world, service),
            Some(expected),
            "after {fails_after} s"
        );
    }
}

#[test]
fn start_first_never_has_fewer_tasks() {
    let mut world = World::new(2);
    let service = world.create_service(web("web", 2, 0, &[]));
    world.settle();
    world.update_service(service, |spec| {
        spec.update_config =
            serde_json::from_str(r#"{"Parallelism":0,"Order":"start-first"}"#).unwrap();
        image(spec, "new");
    });
    for _ in 0..200 {
        let moved = world.plan() > 0;
        if !world.work() && !moved {
            break;
        }
        assert!(world.running(service).len() >= 2);
    }
    world.run_for(Duration::from_secs(10));
    assert_eq!(
        (world.running(service).len(), update_state(&world, service)),
        (2, Some(UpdateState::Completed))
    );
}

#[test]
fn an_update_starts_services_that_are_not_restarted() {
    for (program, policy) in [
        ("false", json!({"Condition": "none"})),
        ("false", json!({"MaxAttempts": 1, "Delay": 0})),
        ("true", json!({"Condition": "on-failure"})),
    ] {
        for mode in [
            json!({"Replicated": {"Replicas": 3}}),
            json!({"Global": {}}),
        ] {
            let mut world = World::new(3);
            let service = create(&mut world, program, &policy, &mode);
            world.run_for(Duration::from_secs(60));
            assert_eq!(world.running(service).len(), 0);
            let ended = world.state.tasks().len();
            world.update_service(service, |spec| {
                spec.labels = [("a".to_owned(), "b".to_owned())].into()
            });
            world.run_for(Duration::from_secs(60));
            assert_eq!(
                world.state.tasks().len(),
                ended,
                "a new label starts no task"
            );

            world.update_service(service, |spec| spec.task_template.force_update += 1);
            world.run_for(Duration::from_secs(60));
            assert!(
                world.state.tasks().len() > ended,
                "`--force` starts the tasks again"
            );

            world.update_service(service, |spec| image(spec, "sleep"));
            world.run_for(Duration::from_secs(60));
            assert_eq!(world.running(service).len(), 3, "{program} {policy} {mode}");
            assert_eq!(update_state(&world, service), Some(UpdateState::Completed));
        }
    }
}

#[test]
fn a_rollback_starts_services_that_are_not_restarted() {
    for (policy, action) in [
        (json!({"Condition": "none"}), "pause"),
        (json!({"Condition": "none"}), "rollback"),
        (json!({"MaxAttempts": 1, "Delay": 0}), "pause"),
        (json!({"MaxAttempts": 1, "Delay": 0}), "rollback"),
    ] {
        let mut world = World::new(2);
        let service = create(
            &mut world,
            "sleep",
            &policy,
            &json!({"Replicated": {"Replicas": 2}}),
        );
        world.settle();
        world.update_service(service, |spec| {
            let config = json!({"Parallelism": 0, "FailureAction": action});
            spec.update_config = serde_json::from_value(config).unwrap();
            image(spec, "false");
        });
        world.run_for(Duration::from_secs(60));
        if action == "pause" {
            assert_eq!(update_state(&world, service), Some(UpdateState::Paused));
            let known = world.state.service(service).unwrap();
            let (version, spec) = (known.meta.version, Box::new(known.spec.clone()));
            world.ok(Operation::UpdateService {
                id: service,
                version,
                spec,
                rollback: true,
            });
            world.settle();
            assert_eq!(
                update_state(&world, service),
                Some(UpdateState::RollbackStarted)
            );
            world.run_for(Duration::from_secs(60));
        }
        assert_eq!(
            update_state(&world, service),
            Some(UpdateState::RollbackCompleted),
            "{policy} {action}"
        );
        assert_eq!(world.running(service).len(), 2, "{policy} {action}");
    }
}

#[test]
fn an_update_is_completed_when_all_replicas_run() {
    let mut world = World::new(1);
    let service = create(
        &mut world,
        "sleep",
        &json!({}),
        &json!({"Replicated": {"Replicas": 2}}),
    );
    world.settle();
    world.update_service(service, |spec| {
        let resources = json!({"Reservations": {"NanoCPUs": 1_500_000_000}});
        spec.task_template.resources = Some(serde_json::from_value(resources).unwrap());
    });
    world.run_for(Duration::from_secs(600));
    assert_eq!(
        (world.running(service).len(), update_state(&world, service)),
        (1, Some(UpdateState::Updating))
    );
    world.add_node(1);
    world.run_for(Duration::from_secs(60));
    assert_eq!(
        (world.running(service).len(), update_state(&world, service)),
        (2, Some(UpdateState::Completed))
    );
}

#[test]
fn a_new_constraint_ends_tasks_of_a_global_service() {
    for order in ["stop-first", "start-first"] {
        let mut world = World::new(2);
        let service = create(&mut world, "sleep", &json!({}), &json!({"Global": {}}));
        world.settle();
        world.update_service(service, |spec| {
            spec.update_config = Some(serde_json::from_value(json!({"Order": order})).unwrap());
            let placement = json!({"Constraints": ["node.hostname==n1"]});
            spec.task_template.placement = Some(serde_json::from_value(placement).unwrap());
        });
        world.run_for(Duration::from_secs(60));
        assert_eq!(world.running(service).len(), 1, "{order}");
    }
}

#[test]
fn an_update_of_a_global_service_skips_paused_nodes() {
    let mut world = World::new(3);
    let service = create(&mut world, "sleep", &json!({}), &json!({"Global": {}}));
    world.settle();
    let [_, paused, failing] = world.nodes[..] else {
        unreachable!()
    };
    world.set_availability(paused, Availability::Pause);
    world.set_availability(failing, Availability::Pause);
    let failed = world
        .running(service)
        .iter()
        .find(|task| task.node_id == Some(failing))
        .unwrap()
        .id;
    world.report(failed, TaskState::Failed);
    world.update_service(service, |spec| image(spec, "new"));
    world.run_for(Duration::from_secs(60));
    assert_eq!(update_state(&world, service), Some(UpdateState::Completed));
    assert_eq!(images(&world, service), ["new", "sleep"]);
    world.set_availability(paused, Availability::Active);
    world.set_availability(failing, Availability::Active);
    world.run_for(Duration::from_secs(60));
    assert_eq!(images(&world, service), ["new"; 3]);
}

#[test]
fn replicas_without_a_node_do_not_delay_the_update_of_the_others() {
    let mut world = World::new(2);
    let service = world.create_service(json!({
        "Name": "web", "Mode": {"Replicated": {"Replicas": 2}}, "UpdateConfig": {"Parallelism": 1},
        "TaskTemplate": {"ContainerSpec": {"Image": "sleep"}, "Placement": {"MaxReplicas": 1}},
    }));
    world.settle();
    world.update_service(service, |spec| {
        spec.mode = serde_json::from_value(json!({"Replicated": {"Replicas": 3}})).unwrap();
        image(spec, "new");
    });
    world.run_for(Duration::from_secs(60));
    assert_eq!(images(&world, service), ["new", "new"]);
}

#[test]
fn start_first_pauses_if_new_tasks_need_the_place_of_old_ones() {
    for (placement, ports, reason) in [
        (
            json!({"MaxReplicas": 1}),
            json!([]),
            "max replicas per node limit exceed",
        ),
        (
            json!({}),
            json!([{"TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"}]),
            "host-mode port already in use on 2 nodes",
        ),
    ] {
        let mut world = World::new(2);
        let service = world.create_service(json!({
            "Name": "web", "Mode": {"Replicated": {"Replicas": 2}},
            "TaskTemplate": {"ContainerSpec": {"Image": "sleep"}, "Placement": placement},
            "EndpointSpec": {"Ports": ports}, "UpdateConfig": {"Parallelism": 1, "Order": "start-first"},
        }));
        world.settle();
        world.update_service(service, |spec| image(spec, "new"));
        world.run_for(Duration::from_secs(60));
        let status = world
            .state
            .service(service)
            .unwrap()
            .update_status
            .clone()
            .unwrap();
        assert_eq!(status.state, UpdateState::Paused);
        assert!(status.message.contains(reason), "{}", status.message);
        assert!(
            status.message.ends_with("; use the order stop-first"),
            "{}",
            status.message
        );
        assert_eq!(world.running(service).len(), 2);

        world.update_service(service, |spec| {
            spec.update_config.as_mut().unwrap().order = Some(UpdateOrder::StopFirst);
        });
        world.run_for(Duration::from_secs(60));
        let updated = world.running(service);
        assert_eq!(
            (updated.len(), update_state(&world, service)),
            (2, Some(UpdateState::Completed))
        );
        assert!(
            updated
                .iter()
                .all(|task| task.spec.container_spec.as_ref().unwrap().image == "new")
        );
    }
}

#[test]
fn a_paused_update_leaves_no_additional_tasks_of_the_update_before_it() {
    let mut world = World::new(2);
    let service = world.create_service(web("web", 3, 0, &[]));
    world.settle();
    world.update_service(service, |spec| {
        spec.update_config =
            serde_json::from_str(r#"{"Parallelism":0,"Order":"start-first"}"#).unwrap();
        image(spec, "new");
    });
    world.plan();
    world.update_service(service, |spec| {
        spec.update_config =
            serde_json::from_str(r#"{"Parallelism":1,"Order":"start-first"}"#).unwrap();
        image(spec, "false");
    });
    world.run_for(Duration::from_secs(60));
    assert_eq!(update_state(&world, service), Some(UpdateState::Paused));
    assert_eq!(
        world
            .running(service)
            .iter()
            .filter(|task| task.slot == 3)
            .count(),
        1
    );
}

#[test]
fn start_first_uses_free_nodes() {
    let mut world = World::new(3);
    let service = world.create_service(json!({
        "Name": "web", "Mode": {"Replicated": {"Replicas": 2}},
        "TaskTemplate": {"ContainerSpec": {"Image": "sleep"}, "Placement": {"MaxReplicas": 1}},
        "UpdateConfig": {"Parallelism": 1, "Order": "start-first"},
    }));
    world.settle();
    world.update_service(service, |spec| image(spec, "new"));
    world.run_for(Duration::from_secs(60));
    assert_eq!(
        (world.running(service).len(), update_state(&world, service)),
        (2, Some(UpdateState::Completed))
    );
}
