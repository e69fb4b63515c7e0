//! Requests that would make the nodes hold too much.

use serde_json::{Value, json};
use swarm_state::object::UpdateState;
use swarm_state::spec::{ConfigSpec, IpamConfig, ServiceMode, ServiceSpec};
use swarm_state::{ConfigId, NetworkId, Operation, PlanStep, ServiceId};

use crate::support::{World, update_state, web};

#[test]
fn a_service_has_a_limited_number_of_tasks_in_every_mode() {
    let mut world = World::new(1);
    for (mode, is_accepted) in [
        (json!({"Replicated": {"Replicas": 50_000}}), true),
        (json!({"Replicated": {"Replicas": 50_001}}), false),
        (json!({"Replicated": {"Replicas": u64::MAX}}), false),
        (
            json!({"ReplicatedJob": {"TotalCompletions": 50_001}}),
            false,
        ),
        (json!({"ReplicatedJob": {"MaxConcurrent": 50_001}}), false),
        (
            json!({"ReplicatedJob": {"MaxConcurrent": u64::MAX, "TotalCompletions": 5}}),
            true,
        ),
    ] {
        let mut spec = service(1, &[]);
        spec["Mode"] = mode;
        let create = create(&mut world, &spec);

        let expected = (!is_accepted).then_some(50_000);
        assert_eq!(exceeded_limit(&world, &create), expected, "{spec}");
    }
}

#[test]
fn services_below_their_own_limits_count_together() {
    let mut world = World::new(1);
    for name in ["a", "b", "c", "d"] {
        world.create_service(web(name, 49_000, 0, &[]));
    }
    let fits = create(&mut world, &service(4000, &[]));
    assert_eq!(exceeded_limit(&world, &fits), None);

    // Both requests pass the check if they arrive at the same time.
    world.create_service(web("concurrent", 1, 0, &[]));
    assert_eq!(exceeded_limit(&world, &fits), Some(200_000));
    assert!(world.refused(fits).ends_with("the limit is 200000"));
}

#[test]
fn the_swarms_total_follows_updates_removals_and_global_services() {
    let mut world = World::new(2);
    let ids = ["a", "b", "c", "d", "e"].map(|name| world.create_service(web(name, 39_999, 0, &[])));
    let mut global = service(1, &[]);
    global["Name"] = "global".into();
    global["Mode"] = json!({"Global": {}});
    world.create_service(global);

    // There is room for three more tasks. The service's present ones must count only once.
    let too_many = update(&world, ids[0], |spec| spec.mode = replicated(40_003));
    assert_eq!(exceeded_limit(&world, &too_many), Some(200_000));
    world.update_service(ids[0], |spec| spec.mode = replicated(40_002));

    let another = create(&mut world, &service(1, &[]));
    assert_eq!(exceeded_limit(&world, &another), Some(200_000));
    world.ok(Operation::RemoveService { id: ids[1] });
    assert_eq!(exceeded_limit(&world, &another), None);
}

#[test]
fn networks_multiply_the_tasks() {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "net"}));

    for (replicas, networks, limit) in [
        (50_000, 10, None),
        (50_000, 11, Some(500_000)),
        (1, 4096, Some(4095)),
    ] {
        let create = create(&mut world, &service(replicas, &vec!["net"; networks]));
        assert_eq!(exceeded_limit(&world, &create), limit);
    }
}

#[test]
fn the_size_of_a_service_and_of_its_networks_counts_for_each_task() {
    let mut world = World::new(1);
    let large = json!({"text": "x".repeat(100_000)});
    world.create_network(json!({"Name": "large", "Labels": large}));

    let in_large_network = create(&mut world, &service(2000, &["large"]));
    assert_eq!(exceeded_limit(&world, &in_large_network), Some(128));

    let mut spec = service(1300, &[]);
    spec["Labels"] = large;
    for name in ["a", "b", "c", "d"] {
        spec["Name"] = name.into();
        let create = create(&mut world, &spec);
        assert_eq!(exceeded_limit(&world, &create), None);
        world.ok(create);
    }
    let fifth = create(&mut world, &spec);
    assert_eq!(exceeded_limit(&world, &fifth), Some(512));
}

#[test]
fn a_config_counts_for_each_of_its_paths() {
    let mut world = World::new(1);
    let id = ConfigId::from_random(world.bits());
    let config = json!({"Name": "large", "Data": "AAAA".repeat(300_000)});
    let spec: ConfigSpec = serde_json::from_value(config).unwrap();
    world.ok(Operation::CreateConfig { id, spec });

    for (paths, limit) in [(298, None), (299, Some(256))] {
        let mut spec = service(1, &[]);
        spec["TaskTemplate"]["ContainerSpec"]["Configs"] =
            vec![json!({"ConfigID": id}); paths].into();
        let create = create(&mut world, &spec);
        assert_eq!(exceeded_limit(&world, &create), limit);
    }
}

#[test]
fn a_network_has_a_limited_number_of_subnets() {
    let mut world = World::new(1);
    let id = NetworkId::from_random(world.bits());
    let with_subnets = |count: usize| {
        let spec = json!({"Name": "net", "IPAM": {"Config": vec![json!({}); count]}});
        let spec = serde_json::from_value(spec).unwrap();
        Operation::CreateNetwork { id, spec }
    };
    assert_eq!(exceeded_limit(&world, &with_subnets(257)), Some(256));
    assert_eq!(exceeded_limit(&world, &with_subnets(256)), None);
    world.ok(with_subnets(256));

    for (subnet, limit) in [
        ("10.9.0.0/24", Some(256)),
        ("0.0.0.0/0", Some(256)),
        ("10.1.0.0/23", None),
    ] {
        let subnet: Box<IpamConfig> = serde_json::from_value(json!({"Subnet": subnet})).unwrap();
        let grow = Operation::GrowNetwork { id, subnet };
        assert_eq!(exceeded_limit(&world, &grow), limit);
    }
}

#[test]
fn the_history_and_the_address_pools_are_limited() {
    let world = World::new(1);
    let (_, init) = world.log[0].clone();
    let Operation::InitCluster {
        mut cluster,
        node,
        ingress,
    } = init.operation
    else {
        panic!("{init:?}");
    };

    for (history, limit) in [(10_000, None), (10_001, Some(10_000)), (-1, None)] {
        let mut spec = Box::new(cluster.spec.clone());
        spec.orchestration.task_history_retention_limit = Some(history);
        let update = Operation::UpdateCluster {
            version: 0,
            spec,
            tokens: None,
        };
        assert_eq!(exceeded_limit(&world, &update), limit);
    }

    cluster.default_pools = vec!["10.0.0.0/8".parse().unwrap(); 1025];
    let init = Operation::InitCluster {
        cluster,
        node,
        ingress,
    };
    assert_eq!(exceeded_limit(&world, &init), Some(1024));
}

#[test]
fn a_service_of_version_0_3_above_the_limits_can_change_but_not_grow() {
    let mut world = World::new(1);
    world.set_version_0_3();
    let id = world.create_service(web("web", 100_000_000, 0, &[]));
    world.edit(|state| state["cluster"]["version"] = json!([0, 4]));

    let grow = update(&world, id, |spec| {
        spec.mode = ServiceMode::replicated(100_000_001)
    });
    assert_eq!(exceeded_limit(&world, &grow), Some(50_000));

    let changes: [fn(&mut ServiceSpec); 3] = [
        |spec| drop(spec.labels.insert("owner".to_owned(), "shop".to_owned())),
        |spec| spec.mode = ServiceMode::replicated(1_000_000),
        |spec| spec.mode = ServiceMode::replicated(2),
    ];
    for change in changes {
        let update = update(&world, id, change);
        assert_eq!(exceeded_limit(&world, &update), None);
        world.ok(update);
    }

    // Neither the user nor a failed update can go back.
    let known = world.state.service(id).unwrap().clone();
    let rollback = Operation::UpdateService {
        id,
        version: known.meta.version,
        spec: Box::default(),
        rollback: true,
    };
    assert_eq!(exceeded_limit(&world, &rollback), Some(50_000));

    let steps = vec![PlanStep::Rollback {
        service: id,
        spec_version: known.spec_version,
        message: String::new(),
    }];
    world.ok(Operation::Plan { steps });
    assert_eq!(update_state(&world, id), Some(UpdateState::Paused));
}

/// The limit that the error message states, if the operation is rejected.
fn exceeded_limit(world: &World, operation: &Operation) -> Option<u64> {
    let message = world.state.check_limits(operation).err()?.message;
    let (_, limit) = message.split_once("the limit is ").unwrap();
    Some(limit.parse().unwrap())
}

fn service(replicas: u64, networks: &[&str]) -> Value {
    serde_json::from_str(&web("web", replicas, 0, networks)).unwrap()
}

fn replicated(replicas: u64) -> ServiceMode {
    serde_json::from_value(json!({"Replicated": {"Replicas": replicas}})).unwrap()
}

fn create(world: &mut World, spec: &Value) -> Operation {
    Operation::CreateService {
        id: ServiceId::from_random(world.bits()),
        spec: serde_json::from_value(spec.clone()).unwrap(),
    }
}

fn update(world: &World, id: ServiceId, change: fn(&mut ServiceSpec)) -> Operation {
    let service = world.state.service(id).unwrap();
    let mut spec = Box::new(service.spec.clone());
    change(&mut spec);
    Operation::UpdateService {
        id,
        version: service.meta.version,
        spec,
        rollback: false,
    }
}
