//! Plans lead to the desired state, and are empty then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::{TaskState, TaskStatus};
use swarm_state::reconcile::parse_constraint;
use swarm_state::spec::{Availability, NodeState};
use swarm_state::{
    NodeId, Operation, ReplyValue, ServiceId, TaskStatusUpdate, assignment, reconcile,
};

use crate::support::{World, web};

#[test]
fn a_successor_waits_for_the_whole_grace_period() {
    for (mode, cause) in [
        ("Replicated", "drain"),
        ("Replicated", "scale"),
        ("ReplicatedJob", "update"),
    ] {
        let mut world = World::new(2);
        let service = world.create_service(json!({
            "Name": "db",
            "Mode": {mode: {}},
            "TaskTemplate": {"ContainerSpec": {"Image": "sleep", "StopGracePeriod": 600_000_000_000_u64}},
        }));
        world.settle();

        let node = world.running(service)[0].node_id.unwrap();
        match cause {
            "drain" => world.set_availability(node, Availability::Drain),
            "update" => world.update_service(service, |spec| spec.task_template.force_update += 1),
            _ => {
                world.scale(service, 0);
                world.plan();
                world.scale(service, 1);
            }
        }

        for (seconds, expected) in [
            (0, TaskState::Ready),
            (659, TaskState::Ready),
            (1, TaskState::Running),
        ] {
            world.now = world.now.plus(Duration::from_secs(seconds));
            world.plan();
            let successor = world.state.tasks_of(service).find(|task| task.should_run());
            assert_eq!(successor.unwrap().desired_state, expected, "{cause}");
        }
    }
}

#[test]
fn tasks_of_a_removed_node_move_without_their_restart_delay() {
    let mut world = World::new(2);
    let (policy, mode) = (
        json!({"Delay": 3_600_000_000_000_u64}),
        json!({"Replicated": {"Replicas": 2}}),
    );
    let service = crate::support::create(&mut world, "sleep", &policy, &mode);
    world.settle();
    world.ok(Operation::RemoveNode {
        id: world.nodes[1],
        force: true,
    });
    world.run_for(Duration::from_secs(10));
    assert_eq!(world.running(service).len(), 2);
}

#[test]
fn replicas_spread_and_scaling_keeps_the_balance() {
    let mut world = World::new(3);
    let service = world.create_service(web("web", 6, 0, &[]));
    world.settle();
    assert_eq!(per_node(&world, service), [2, 2, 2]);
    world.scale(service, 3);
    world.settle();
    assert_eq!(per_node(&world, service), [1, 1, 1]);
    assert_eq!(slots(&world, service), [1, 2, 3]);
    world.scale(service, 0);
    world.settle();
    assert_eq!(world.state.tasks_of(service).count(), 0);
    world.scale(service, 2);
    world.settle();
    assert_eq!(slots(&world, service), [1, 2]);
    let counts = world
        .state
        .task_counts(world.state.service(service).unwrap());
    assert_eq!((counts.running, counts.desired), (2, 2));
}

#[test]
fn a_global_service_has_a_task_on_each_node() {
    let mut world = World::new(2);
    let service = world.create_service(
        r#"{"Name":"glob","Mode":{"Global":{}},"TaskTemplate":{"ContainerSpec":{"Image":"i"}}}"#,
    );
    world.settle();
    assert_eq!(per_node(&world, service), [1, 1]);
    let late = world.add_node(2);
    world.settle();
    assert_eq!(per_node(&world, service), [1, 1, 1]);
    assert_eq!(
        world
            .running(service)
            .iter()
            .filter(|t| t.name == format!("glob.{late}"))
            .count(),
        1
    );
    world.set_availability(late, Availability::Drain);
    world.settle();
    assert_eq!(per_node(&world, service), [1, 1]);
    world.set_availability(late, Availability::Active);
    world.settle();
    assert_eq!(per_node(&world, service), [1, 1, 1]);
    world.set_node(late, NodeState::Down);
    world.settle();
    world.ok(Operation::RemoveNode {
        id: late,
        force: false,
    });
    world.settle();
    assert!(
        world
            .state
            .tasks()
            .values()
            .all(|task| task.node_id != Some(late))
    );
}

#[test]
fn a_failed_task_starts_again_after_its_delay() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 1, 0, &[]));
    world.settle();
    let first = world.running(service)[0].id;
    world.report(first, TaskState::Failed);
    world.settle();
    assert!(world.running(service).is_empty());
    let next = world
        .state
        .tasks_of(service)
        .find(|task| task.should_run())
        .unwrap();
    assert_eq!(
        (next.status.state, next.desired_state, next.slot),
        (TaskState::Ready, TaskState::Ready, 1)
    );
    let deadline = reconcile::next_deadline(&world.state, world.now).unwrap();
    assert_eq!(deadline.since(world.now), Duration::from_secs(5));
    world.run_for(Duration::from_secs(5));
    assert_eq!(world.running(service).len(), 1);
    assert_eq!(
        world.state.task(first).unwrap().desired_state,
        TaskState::Shutdown
    );
}

#[test]
fn a_leader_whose_clock_was_ahead_does_not_delay_restarts() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 1, 0, &[]));
    world.settle();
    let right = world.now;
    world.now = right.plus(Duration::from_secs(30 * 24 * 3600));
    world.ok(Operation::Tick {});
    world.now = right;
    let task = world.running(service)[0].id;
    world.report(task, TaskState::Failed);
    world.run_for(Duration::from_secs(6)); // the delay is 5 s
    assert_eq!(world.running(service).len(), 1);
    assert!(
        world.state.now() > world.now,
        "the time of the state does not go back"
    );
}

#[test]
fn restarts_end_with_the_policy() {
    for (policy, end, runs) in [
        (r#"{"Condition":"none"}"#, TaskState::Failed, 1),
        (
            r#"{"Condition":"on-failure","Delay":0}"#,
            TaskState::Complete,
            1,
        ),
        (
            r#"{"Condition":"on-failure","MaxAttempts":3}"#,
            TaskState::Failed,
            4,
        ),
        (r#"{"MaxAttempts":1,"Delay":0}"#, TaskState::Complete, 2),
    ] {
        let mut world = World::new(1);
        let body = web("web", 1, 0, &[]).replace(
            "\"TaskTemplate\":{",
            &format!("\"TaskTemplate\":{{\"RestartPolicy\":{policy},"),
        );
        let service = world.create_service(body);
        world.settle();
        let mut ran = BTreeSet::new();
        for _ in 0..8 {
            if let Some(task) = world.running(service).first().map(|task| task.id) {
                ran.insert(task);
                world.report(task, end);
            }
            world.run_for(Duration::from_secs(30));
        }
        assert_eq!(ran.len(), runs, "{policy}");
    }
}

#[test]
fn a_service_that_has_reached_its_restart_limit_stays_down_after_the_window() {
    let mut world = World::new(1);
    let service = world.create_service(service(
        "false",
        1,
        json!({"MaxAttempts": 2, "Delay": 1_000_000_000_u64, "Window": 30_000_000_000_u64}),
    ));
    world.run_for(Duration::from_secs(600));
    assert_eq!(
        (
            world.state.tasks_of(service).count(),
            world.running(service).len()
        ),
        (3, 0)
    );
}

#[test]
fn restarts_before_the_window_do_not_count() {
    let mut world = World::new(1);
    let service = world.create_service(service(
        "sleep",
        1,
        json!({"MaxAttempts": 1, "Delay": 0, "Window": 30_000_000_000_u64}),
    ));
    for _ in 0..5 {
        world.run_for(Duration::from_secs(31));
        let running = world.running(service)[0].id;
        world.report(running, TaskState::Failed);
    }
    world.settle();
    assert_eq!(world.running(service).len(), 1);
}

#[test]
fn keys_of_labels_are_case_sensitive_in_constraints() {
    let mut world = World::new(1);
    let node = world.nodes[0];
    world.update_node(node, |spec| {
        drop(spec.labels.insert("Zone".to_owned(), "a".to_owned()))
    });
    for (constraint, is_met) in [
        ("node.labels.Zone==a", true),
        ("Node.Labels.Zone==A", true),
        ("node.labels.zone==a", false),
        ("NODE.LABELS.zone!=a", true),
        ("Engine.Labels.x!=a", true),
        ("node.label.Zone==a", false),
    ] {
        let constraint = parse_constraint(constraint).unwrap();
        assert_eq!(
            constraint.admits(world.state.node(node).unwrap()),
            is_met,
            "{constraint:?}"
        );
    }
}

#[test]
fn five_tasks_of_a_slot_are_kept() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 1, 0, &[]));
    for _ in 0..9 {
        world.run_for(Duration::from_secs(6));
        let task = world.running(service)[0].id;
        world.report(task, TaskState::Failed);
    }
    world.run_for(Duration::from_secs(6));
    assert_eq!(world.state.tasks_of(service).count(), 5);
}

#[test]
fn tasks_of_a_failed_node_are_replaced_at_once_and_keep_their_addresses() {
    let mut world = World::new(3);
    let network = world.create_network(r#"{"Name":"n"}"#);
    let service = world.create_service(web("web", 3, 0, &["n"]));
    world.settle();
    let dead = world.nodes[2];
    let lost = world
        .running(service)
        .iter()
        .find(|task| task.node_id == Some(dead))
        .unwrap()
        .id;
    let addr = world
        .state
        .task(lost)
        .unwrap()
        .attachment(network)
        .unwrap()
        .addresses[0];
    world.set_node(dead, NodeState::Down);
    world.settle();
    assert_eq!(
        (world.running(service).len(), slots(&world, service)),
        (3, vec![1, 2, 3])
    );
    let task = world.state.task(lost).unwrap();
    assert_eq!(
        (task.status.state, task.desired_state),
        (TaskState::Running, TaskState::Shutdown)
    );
    assert_eq!(task.attachment(network).unwrap().addresses[0], addr);

    let mut back = world.clone();
    back.set_node(dead, NodeState::Ready);
    back.settle();
    assert_eq!(
        back.state.task(lost).unwrap().status.state,
        TaskState::Shutdown
    );

    world.run_for(Duration::from_secs(25 * 3600));
    assert_eq!(
        world.state.task(lost).unwrap().status.state,
        TaskState::Orphaned
    );
    assert!(world.state.task(lost).unwrap().networks.is_empty());
    assert_eq!(world.running(service).len(), 3);
}

#[test]
fn draining_moves_tasks_and_they_stay_there() {
    let mut world = World::new(2);
    let drained = world.nodes[1];
    let service = world.create_service(web("web", 4, 0, &[]));
    world.settle();
    world.set_availability(drained, Availability::Drain);
    world.settle();
    assert_eq!(per_node(&world, service), [4]);
    world.set_availability(drained, Availability::Active);
    world.settle();
    assert_eq!(per_node(&world, service), [4]);
}

#[test]
fn the_new_task_of_a_drained_node_waits_until_the_old_one_has_stopped() {
    let replicated = json!({"Replicated": {"Replicas": 1}});
    for (mode, policy) in [
        (&replicated, json!({})),
        (&replicated, json!({"Condition": "on-failure"})),
        (&json!({"ReplicatedJob": {}}), json!({})),
    ] {
        let mut world = World::new(2);
        let service = world.create_service(json!({
            "Name": "web", "Mode": mode,
            "TaskTemplate": {"ContainerSpec": {"Image": "sleep"}, "RestartPolicy": policy},
        }));
        world.settle();
        let old = world.running(service)[0].clone();
        world.set_availability(old.node_id.unwrap(), Availability::Drain);
        world.plan();
        let new = world
            .state
            .tasks_of(service)
            .find(|task| task.should_run())
            .unwrap()
            .clone();
        assert_eq!(
            (new.desired_state, new.node_id == old.node_id),
            (TaskState::Ready, false)
        );
        let mut late = world.clone();
        late.now = late.now.plus(Duration::from_secs(70));
        late.plan();
        assert_eq!(
            late.state.task(new.id).unwrap().desired_state,
            TaskState::Running,
            "one minute after the grace period"
        );
        world.settle();
        assert_eq!(world.running(service)[0].id, new.id);
    }
}

#[test]
fn tasks_without_a_node_are_removed_first() {
    let mut world = World::new(1); // has 2 processors
    let service = world.create_service(json!({
        "Name": "web", "Mode": {"Replicated": {"Replicas": 4}},
        "TaskTemplate": {"ContainerSpec": {"Image": "sleep"},
                         "Resources": {"Reservations": {"NanoCPUs": 1_000_000_000}}},
    }));
    world.settle();
    assert_eq!(slots(&world, service), [1, 2]);
    world.scale(service, 2);
    world.settle();
    assert_eq!(slots(&world, service), [1, 2]);
}

#[test]
fn a_program_that_runs_once_is_not_started_again_without_history() {
    let mut world = World::with(1, |cluster| {
        cluster.spec.orchestration.task_history_retention_limit = Some(0)
    });
    let service = world.create_service(service("true", 1, json!({"Condition": "none"})));
    world.settle();
    let first = world.state.tasks_of(service).next().unwrap().id;
    world.run_for(Duration::from_secs(60));
    assert_eq!(
        world
            .state
            .tasks_of(service)
            .map(|task| task.id)
            .collect::<Vec<_>>(),
        [first]
    );
}

#[test]
fn tasks_run_on_suitable_nodes_or_have_the_reason_in_their_status() {
    let mut world = World::new(3);
    let body = |constraint: &str| {
        let placement =
            format!("\"TaskTemplate\":{{\"Placement\":{{\"Constraints\":[\"{constraint}\"]}},");
        web("web", 2, 0, &[]).replace("\"TaskTemplate\":{", &placement)
    };
    let nowhere = world.create_service(body("node.labels.zone==moon"));
    world.settle();
    let errs: Vec<_> = world
        .state
        .tasks_of(nowhere)
        .map(|task| task.status.err.clone())
        .collect();
    let expected = "no suitable node (scheduling constraints not satisfied on 3 nodes)";
    assert_eq!(errs, [expected; 2]);
    world.ok(Operation::RemoveService { id: nowhere });
    let manager = world.create_service(body("node.role == manager"));
    world.settle();
    let here = world.nodes[0];
    assert!(
        world
            .running(manager)
            .iter()
            .all(|task| task.node_id == Some(here))
    );
    assert_eq!(world.running(manager).len(), 2);
    let greedy = web("big", 1, 0, &[]).replace(
        "\"TaskTemplate\":{",
        r#""TaskTemplate":{"Resources":{"Reservations":{"NanoCPUs":9000000000}},"#,
    );
    let greedy = world.create_service(greedy);
    world.settle();
    let err = &world.state.tasks_of(greedy).next().unwrap().status.err;
    assert_eq!(err, "no suitable node (insufficient resources on 3 nodes)");
}

#[test]
fn only_the_node_of_a_task_can_report_its_status_which_is_truncated() {
    let mut world = World::new(2);
    let service = world.create_service(web("web", 1, 0, &[]));
    world.settle();
    let task = world.running(service)[0].clone();
    let other = *world
        .nodes
        .iter()
        .find(|node| Some(**node) != task.node_id)
        .unwrap();
    let status = TaskStatus {
        state: TaskState::Failed,
        err: "x".repeat(1 << 20),
        ..task.status.clone()
    };
    let updates = vec![TaskStatusUpdate {
        task: task.id,
        status,
    }];
    let reply = world.ok(Operation::UpdateTaskStatuses {
        node: other,
        updates: updates.clone(),
    });
    assert_eq!(
        (reply.value, reply.changes.len()),
        (ReplyValue::SkippedCount(1), 0)
    );
    world.ok(Operation::UpdateTaskStatuses {
        node: task.node_id.unwrap(),
        updates,
    });
    let failed = world.state.task(task.id).unwrap();
    assert_eq!(
        (failed.status.state, failed.status.err.len()),
        (TaskState::Failed, 1024)
    );
}

#[test]
fn an_assignment_contains_everything_that_a_worker_needs() {
    let mut world = World::new(3);
    let network = world.create_network(r#"{"Name":"app"}"#);
    let web_service = world.create_service(web("web", 1, 8080, &["app"]));
    world.create_service(web("db", 1, 0, &["app"]));
    world.create_service(web("elsewhere", 1, 0, &[]));
    world.settle();
    let node = world.running(web_service)[0].node_id.unwrap();
    let work = assignment(&world.state, node).unwrap();
    assert_eq!(work.tasks.len(), 1);
    assert_eq!(
        (
            work.tasks[0].service_name.as_str(),
            work.tasks[0].task.networks.len()
        ),
        ("web", 2)
    );
    let names = |work: &swarm_state::Assignment| -> Vec<String> {
        let mut names: Vec<_> = work
            .services
            .iter()
            .map(|service| service.name.clone())
            .collect();
        names.sort();
        names
    };
    assert_eq!(names(&work), ["db", "web"]);
    let vnis: BTreeMap<_, _> = work
        .networks
        .iter()
        .map(|n| (n.name.as_str(), n.vni.get()))
        .collect();
    assert_eq!(vnis, BTreeMap::from([("app", 4097), ("ingress", 4096)]));
    assert!(work.addresses.contains_key(&network));
    assert_eq!((work.nodes.len(), work.managers.len()), (3, 1));
    assert_eq!(work.managers[0].1.to_string(), "192.168.99.100:2377");
    let other = world
        .nodes
        .iter()
        .find(|id| {
            world
                .state
                .tasks_on(**id)
                .all(|task| task.networks.is_empty())
        })
        .unwrap();
    assert_eq!(
        names(&assignment(&world.state, *other).unwrap()),
        ["web"],
        "every node carries published ports"
    );
    let json = serde_json::to_string(&work).unwrap();
    assert_eq!(
        serde_json::from_str::<swarm_state::Assignment>(&json).unwrap(),
        work
    );
}

#[test]
fn tasks_that_open_the_same_port_run_on_different_nodes() {
    // Without a published port, the node selects a free one for each task.
    for (mut port, running) in [
        (json!({"TargetPort": 80}), 3),
        (json!({"TargetPort": 80, "PublishedPort": 8080}), 2),
    ] {
        let mut world = World::new(2);
        port["PublishMode"] = json!("host");
        let service = world.create_service(json!({
            "Name": "web", "Mode": {"Replicated": {"Replicas": 3}},
            "TaskTemplate": {"ContainerSpec": {"Image": "sleep"}}, "EndpointSpec": {"Ports": [port]},
        }));
        world.settle();
        assert_eq!(world.running(service).len(), running);
    }
}

fn per_node(world: &World, service: ServiceId) -> Vec<usize> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for task in world.running(service) {
        *counts.entry(task.node_id.unwrap()).or_default() += 1;
    }
    counts.into_values().collect()
}

fn slots(world: &World, service: ServiceId) -> Vec<u64> {
    world
        .running(service)
        .iter()
        .map(|task| task.slot)
        .collect()
}

/// A service with a restart policy.
fn service(image: &str, replicas: u64, restart_policy: Value) -> Value {
    json!({
        "Name": "web", "Mode": {"Replicated": {"Replicas": replicas}},
        "TaskTemplate": {"ContainerSpec": {"Image": image}, "RestartPolicy": restart_policy},
    })
}
