//! Replicas return to the node whose disk has their data.

use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::{Task, TaskState, UpdateState};
use swarm_state::spec::{Availability, ContainerEngine, NodeState};
use swarm_state::{NodeId, Operation, ServiceId, State};

use crate::support::{World, image, images, update_state};

#[test]
fn only_data_on_the_nodes_own_disk_brings_a_replica_back() {
    let volume = |driver: &str, options: Value| {
        let driver = json!({"Name": driver, "Options": options});
        json!({"Type": "volume", "Source": "data", "VolumeOptions": {"DriverConfig": driver}})
    };
    for (mount, returns) in [
        (volume("", json!({})), true),
        (
            volume("local", json!({"type": "none", "device": "/srv"})),
            true,
        ),
        (json!({"Type": "bind", "Source": "/srv"}), true),
        (
            volume("local", json!({"type": "nfs", "device": ":/db"})),
            false,
        ),
        (
            volume("local", json!({"type": "cifs", "device": "//nas/db"})),
            false,
        ),
        (
            volume("local", json!({"type": "tmpfs", "device": "tmpfs"})),
            false,
        ),
        (volume("rexray", json!({})), false),
        (json!({"Type": "volume"}), false),
        (
            json!({"Type": "bind", "Source": "/srv", "ReadOnly": true}),
            false,
        ),
    ] {
        let spec = json!({"TaskTemplate": {"ContainerSpec": {"Mounts": [mount]}}});
        let (mut world, service) = database(spec);
        world.update_service(service, |spec| image(spec, "v2"));
        world.run_for(SECOND * 30);
        assert_eq!(place(&world, service) == world.nodes[0], returns, "{mount}");
    }
}

#[test]
fn a_replica_returns_after_each_kind_of_replacement_whatever_its_predecessor_holds() {
    let host_port = json!({"PublishMode": "host", "PublishedPort": 80, "TargetPort": 80});
    let whole_node = json!({"Reservations": {"NanoCPUs": 2_000_000_000}});
    let spread = json!([{"Spread": {"SpreadDescriptor": "node.labels.rack"}}]);
    for needs in [
        json!({}),
        json!({"EndpointSpec": {"Ports": [host_port]}}),
        json!({"TaskTemplate": {"Resources": whole_node}}),
        json!({"TaskTemplate": {"Placement": {"MaxReplicas": 1}}}),
        json!({"TaskTemplate": {"Placement": {"Preferences": spread}}}),
    ] {
        for (order, has_engines) in [
            ("stop-first", false),
            ("stop-first", true),
            ("start-first", true),
        ] {
            let mut spec = needs.clone();
            spec["UpdateConfig"] = json!({"Order": order});
            spec["RollbackConfig"] = json!({"Order": order});
            let (mut world, service) = database(spec);
            world.update_node(world.nodes[1], |spec| {
                spec.labels.insert("rack".into(), "2".into());
            });
            if has_engines {
                set_engines(&mut world);
            }

            for (name, replace) in REPLACEMENTS {
                let before = task(&world, service).id;
                replace(&mut world, service);
                world.run_for(SECOND * 30);

                let case = format!("{name}, {order}, {has_engines}, {needs}");
                assert_ne!(task(&world, service).id, before, "{case}");
                assert_eq!(place(&world, service), world.nodes[0], "{case}");
                assert!(!world.state.service(service).unwrap().is_paused(), "{case}");
            }
        }
    }
}

#[test]
fn neither_a_crash_loop_nor_a_short_history_nor_a_snapshot_loses_the_node() {
    for limit in [0, 1, 5] {
        let (mut world, service) = database(json!({}));
        set_history_limit(&mut world, limit);
        assert!(world.state.history_limit() <= Some(limit.max(1)));

        for program in ["false", "missing", "v2"] {
            world.update_service(service, |spec| image(spec, program));
            world.run_for(SECOND * 60);
            world.state = State::from_json(&world.state.to_snapshot().to_json()).unwrap();
            assert_eq!(world.state.tasks_on(world.nodes[1]).count(), 0, "{limit}");
        }
        assert_eq!(images(&world, service), ["v2"]);
    }
}

#[test]
fn each_of_several_replicas_returns_to_its_own_node() {
    let placement = json!({"Placement": {"MaxReplicas": 2}});
    let (mut world, service) = database(json!({"TaskTemplate": placement}));
    world.scale(service, 3);
    world.run_for(SECOND * 30);
    let places =
        |world: &World| Vec::from_iter(world.running(service).iter().map(|task| task.node_id));
    let before = places(&world);
    assert_eq!(before.len(), 3);

    world.add_node(2);
    world.update_service(service, |spec| {
        spec.update_config = serde_json::from_value(json!({"Parallelism": 0})).unwrap();
        image(spec, "v2");
    });
    world.run_for(SECOND * 30);
    assert_eq!(images(&world, service), ["v2"; 3]);
    assert_eq!(places(&world), before);
}

#[test]
fn a_pending_task_of_another_service_does_not_take_its_room() {
    let whole_node = json!({"Reservations": {"NanoCPUs": 2_000_000_000}});
    let (mut world, service) = database(json!({"TaskTemplate": {"Resources": whole_node}}));
    let rival = world.create_service(json!({"Name": "rival", "TaskTemplate": {
        "ContainerSpec": {"Image": "hello"}, "Resources": whole_node,
        "Placement": {"Constraints": ["node.hostname==n1"]},
    }}));

    for (name, replace) in &REPLACEMENTS[..3] {
        world.run_for(SECOND * 30);
        replace(&mut world, service);
        world.run_for(SECOND * 30);
        assert_eq!(place(&world, service), world.nodes[0], "{name}");
        assert!(world.running(rival).is_empty(), "{name}");
    }
}

#[test]
fn it_moves_if_its_node_cannot_take_it_and_then_stays_with_the_new_volume() {
    let reasons: [fn(&mut World, ServiceId); 4] = [
        |world, _| world.set_availability(world.nodes[0], Availability::Drain),
        |world, _| world.set_node(world.nodes[0], NodeState::Down),
        |world, service| {
            world.update_service(service, |spec| spec.task_template.placement = elsewhere())
        },
        |world, service| {
            world.set_availability(world.nodes[0], Availability::Pause);
            crash(world, service);
        },
    ];
    for (number, reason) in reasons.iter().enumerate() {
        let (mut world, service) = database(json!({}));
        reason(&mut world, service);
        world.run_for(SECOND * 20);
        assert_eq!(place(&world, service), world.nodes[1], "{number}");

        world.run_for(SECOND * 60);
        world.set_availability(world.nodes[0], Availability::Active);
        world.set_node(world.nodes[0], NodeState::Ready);
        let third = world.add_node(2);
        world.update_service(service, |spec| {
            spec.task_template.placement = None;
            image(spec, "v2");
        });
        world.run_for(SECOND * 30);
        assert_eq!(place(&world, service), world.nodes[1], "{number}, {third}");
    }
}

#[test]
fn the_rollback_of_an_update_that_failed_on_another_node_finds_the_data() {
    let (mut world, service) = database(json!({"UpdateConfig": {"FailureAction": "rollback"}}));
    world.update_service(service, |spec| {
        spec.task_template.placement = elsewhere();
        image(spec, "false");
    });
    world.run_for(SECOND * 60);

    assert_eq!(
        update_state(&world, service),
        Some(UpdateState::RollbackCompleted)
    );
    assert_eq!(place(&world, service), world.nodes[0]);
}

#[test]
fn only_a_replica_without_a_volume_leaves_a_node_that_cannot_start_it() {
    for limit in [0, 1, 5, 20] {
        for (source, end, moves) in [
            ("/logs", TaskState::Rejected, true),
            ("/logs", TaskState::Failed, true),
            ("data", TaskState::Rejected, false),
            ("data", TaskState::Failed, false),
        ] {
            let (mut world, service) = database(mounting("db", source));
            set_history_limit(&mut world, limit);

            crash(&mut world, service);
            for _ in 0..10 {
                fail_next_start(&mut world, service, end);
            }
            world.run_for(SECOND * 30);

            let has_moved = place(&world, service) == world.nodes[1];
            assert_eq!(has_moved, moves, "{limit}, {source}, {end}");
        }
    }
}

#[test]
fn a_bind_mount_stays_through_crashes_and_a_few_rejections() {
    let (mut world, service) = database(mounting("db", "/srv"));
    for _ in 0..10 {
        crash(&mut world, service);
        world.run_for(SECOND * 10);
        assert_eq!(place(&world, service), world.nodes[0]);
    }

    crash(&mut world, service);
    for _ in 0..2 {
        fail_next_start(&mut world, service, TaskState::Rejected);
    }
    world.run_for(SECOND * 30);
    assert_eq!(place(&world, service), world.nodes[0]);
}

#[test]
fn a_bind_mount_returns_once_a_mistyped_image_is_corrected() {
    for seconds in (30..90).step_by(10) {
        let (mut world, service) = database(mounting("db", "/srv"));
        world.update_service(service, |spec| image(spec, "missing"));
        world.run_for(SECOND * seconds);

        world.update_service(service, |spec| image(spec, "v2"));
        world.run_for(SECOND * 30);
        assert_eq!(place(&world, service), world.nodes[0], "{seconds}");
    }
}

#[test]
fn it_waits_five_minutes_for_a_reboot() {
    let (mut waiting, service) = database(json!({}));
    let node = waiting.nodes[0];
    waiting.describe(node, |description| description.is_shutting_down = true);
    waiting.run_for(SECOND * 10);
    waiting.set_node(node, NodeState::Down);
    waiting.run_for(SECOND * 299);

    let pending = waiting
        .state
        .tasks_of(service)
        .find(|task| task.should_run());
    assert_eq!(
        pending.unwrap().status.err,
        "waiting for n1, which has its data"
    );

    let mut world = waiting.clone();
    world.describe(node, |description| description.is_shutting_down = false);
    world.settle();
    assert_eq!(place(&world, service), node);

    let mut world = waiting.clone();
    world.set_availability(node, Availability::Drain);
    world.settle();
    assert_eq!(place(&world, service), world.nodes[1]);

    waiting.run_for(SECOND);
    assert_eq!(place(&waiting, service), waiting.nodes[1]);
}

#[test]
fn a_bind_mount_does_not_wait_for_a_reboot() {
    let mounts = json!({"Mounts": [{"Type": "bind", "Source": "/mnt/shared"}]});
    let (mut world, service) = database(json!({"TaskTemplate": {"ContainerSpec": mounts}}));
    world.describe(world.nodes[0], |description| {
        description.is_shutting_down = true
    });
    world.settle();
    assert_eq!(place(&world, service), world.nodes[1]);
}

#[test]
fn it_waits_a_minute_for_the_engine() {
    for (seconds, expected) in [(59, 0), (60, 1)] {
        let (mut world, service) = database(json!({}));
        set_engines(&mut world);
        world.describe(world.nodes[0], |description| {
            description.container_engine.as_mut().unwrap().failure = Some("no answer".into());
        });
        world.report_lost(task(&world, service).id);
        world.run_for(SECOND * seconds);

        set_engines(&mut world);
        world.run_for(SECOND * 10);
        assert_eq!(place(&world, service), world.nodes[expected], "{seconds}");
    }
}

#[test]
fn an_update_during_a_short_outage_waits_for_the_node() {
    let (mut world, service) = database(json!({}));
    world.set_node(world.nodes[0], NodeState::Down);
    world.update_service(service, |spec| image(spec, "v2"));
    world.run_for(SECOND * 19);

    world.set_node(world.nodes[0], NodeState::Ready);
    world.run_for(SECOND * 10);
    assert_eq!(images(&world, service), ["v2"]);
    assert_eq!(place(&world, service), world.nodes[0]);
}

#[test]
fn a_new_service_finds_the_data_of_a_removed_one_by_its_name_or_its_volume() {
    for (old, name, new, returns) in [
        ("data", "db", "data", true),
        ("/srv", "db", "/srv", true),
        ("data", "postgres", "data", true),
        ("data", "postgres", "other", false),
        (OWN_VOLUME, "postgres", OWN_VOLUME, false),
        (OWN_VOLUME, "postgres", "db-data", true),
        ("postgres-data", "postgres", OWN_VOLUME, true),
        ("{{.Task.Slot}}", "postgres", "{{ .Task.Slot }}", true),
        ("{{.Task.ID}}", "postgres", "{{.Task.ID}}", false),
    ] {
        let (mut world, service) = database(mounting("db", old));
        world.ok(Operation::RemoveService { id: service });
        world.run_for(SECOND * 3600);
        world.state = State::from_json(&world.state.to_snapshot().to_json()).unwrap();

        let service = world.create_service(mounting(name, new));
        world.run_for(SECOND * 30);
        let has_returned = place(&world, service) == world.nodes[0];
        assert_eq!(has_returned, returns, "{name}, {new}");
    }
}

#[test]
fn a_new_service_waits_until_the_removed_one_has_stopped_writing() {
    let (mut world, old) = database(json!({}));
    world.ok(Operation::RemoveService { id: old });
    let service = world.create_service(mounting("db", "data"));

    // The nodes do not act, so the old task keeps running.
    while world.plan() > 0 {}
    let waiting = world.state.tasks_of(service).next().unwrap();
    assert_eq!(waiting.status.err, "waiting for n1, which has its data");

    world.settle();
    assert_eq!(place(&world, service), world.nodes[0]);
}

#[test]
fn a_new_service_waits_only_for_a_volume_whose_filled_name_it_shares() {
    let by_id = "{{.Service.ID}}";
    let by_node = "{{.Node.ID}}";
    for (old, new, waits) in [
        (OWN_VOLUME, "db-data", true),
        (by_node, by_node, true),
        (by_id, by_id, false),
    ] {
        let (mut world, removed) = database(mounting("db", old));
        world.ok(Operation::RemoveService { id: removed });
        let service = world.create_service(mounting("db", new));

        while world.plan() > 0 {}
        let task = world.state.tasks_of(service).next().unwrap();
        assert_eq!(task.node_id.is_none(), waits, "{old}, {new}");
    }
}

#[test]
fn the_records_wait_for_the_cluster_version() {
    for is_upgraded in [false, true] {
        let (mut world, service) = database(json!({}));
        if !is_upgraded {
            world.set_version_0_3();
        }
        let has_record = |world: &World, field: &str| {
            let snapshot: Value = serde_json::from_slice(&world.state.to_json()).unwrap();
            snapshot.get(field).is_some()
        };

        crash(&mut world, service);
        world.run_for(SECOND * 10);
        assert_eq!(has_record(&world, "data_nodes"), is_upgraded);

        world.ok(Operation::RemoveService { id: service });
        world.settle();
        assert!(!has_record(&world, "data_nodes"));
        assert_eq!(has_record(&world, "left_data"), is_upgraded);
    }
}

/// Runs a replica with a volume on a busy node, and then adds an idle node that the scheduler would prefer.
fn database(mut spec: Value) -> (World, ServiceId) {
    spec["Name"] = "db".into();
    let container = &mut spec["TaskTemplate"]["ContainerSpec"];
    container["Image"] = "v1".into();
    if container["Mounts"].is_null() {
        container["Mounts"] = json!([{"Type": "volume", "Source": "data"}]);
    }

    let mut world = World::new(1);
    world.create_service(crate::support::web("web", 3, 0, &[]));
    let service = world.create_service(spec);
    world.run_for(SECOND * 100);
    world.add_node(1);
    (world, service)
}

fn mounting(name: &str, source: &str) -> Value {
    let kind = if source.starts_with('/') {
        "bind"
    } else {
        "volume"
    };
    let container = json!({"Image": "v1", "Mounts": [{"Type": kind, "Source": source}]});
    json!({"Name": name, "TaskTemplate": {"ContainerSpec": container}})
}

fn crash(world: &mut World, service: ServiceId) {
    world.report(task(world, service).id, TaskState::Failed);
}

/// Ends the replica's next task before its program runs, if that task is assigned to the first node.
fn fail_next_start(world: &mut World, service: ServiceId, end: TaskState) {
    world.now = world.now.plus(SECOND * 5);
    while world.plan() > 0 {}

    let next = world
        .state
        .tasks_of(service)
        .find(|task| task.should_run() && !task.has_ended());
    if let Some(task) = next.filter(|task| task.node_id == Some(world.nodes[0])) {
        world.report(task.id, end);
    }
}

fn set_history_limit(world: &mut World, limit: usize) {
    world.edit(|state| {
        state["cluster"]["spec"]["Orchestration"]["TaskHistoryRetentionLimit"] = limit.into();
    });
}

fn roll_back(world: &mut World, id: ServiceId) {
    let service = world.state.service(id).unwrap();
    world.ok(Operation::UpdateService {
        id,
        version: service.meta.version,
        spec: Box::new(service.spec.clone()),
        rollback: true,
    });
}

fn set_engines(world: &mut World) {
    for node in world.nodes.clone() {
        world.describe(node, |description| {
            description.container_engine = Some(ContainerEngine::default());
        });
    }
}

fn elsewhere() -> Option<swarm_state::spec::Placement> {
    serde_json::from_value(json!({"Constraints": ["node.hostname!=n1"]})).unwrap()
}

fn task(world: &World, service: ServiceId) -> &Task {
    let running = world.running(service);
    assert_eq!(running.len(), 1);
    running[0]
}

fn place(world: &World, service: ServiceId) -> NodeId {
    task(world, service).node_id.unwrap()
}

type Replace = fn(&mut World, ServiceId);

const REPLACEMENTS: [(&str, Replace); 5] = [
    ("update", |world, service| {
        world.update_service(service, |spec| image(spec, "v2"))
    }),
    ("rollback", roll_back),
    ("crash", crash),
    ("scaled to zero", |world, service| {
        world.scale(service, 0);
        world.run_for(SECOND * 60);
        world.scale(service, 1);
    }),
    ("scaled up while it stops", |world, service| {
        world.scale(service, 0);
        world.plan();
        world.scale(service, 1);
    }),
];
const OWN_VOLUME: &str = "{{.Service.Name}}-data";
const SECOND: Duration = Duration::from_secs(1);
