//! The ingress network gets keys once a service of an encrypted network publishes a port through it.

use std::time::Duration;

use serde_json::json;
use swarm_state::object::{Cipher, DataPlaneMode, Keyring};
use swarm_state::spec::{NodeRole, NodeState, ServiceSpec};
use swarm_state::{Operation, PlanStep, ServiceId, State, Version, assignment};

use crate::support::{World, web};

#[test]
fn other_services_and_refused_ones_leave_it_to_the_kernel() {
    let mut world = swarm();
    world.create_service(web("public", 1, 8080, &["plain"]));
    world.create_service(web("private", 1, 0, &["secret"]));
    let host_port = json!({"TargetPort": 80, "PublishedPort": 81, "PublishMode": "host"});
    let mut direct = json!(spec("direct", 0, &["secret"]));
    direct["EndpointSpec"]["Ports"] = json!([host_port]);
    world.create_service(direct);

    let id = ServiceId::from_random(world.bits());
    let spec = Box::new(spec("taken", 8080, &["secret"]));
    world.refused(Operation::CreateService { id, spec });

    world.settle();
    assert_eq!(keyring(&world), None);
}

#[test]
fn every_node_gets_the_keys_together_with_the_port() {
    let mut world = swarm();
    world.create_service(web("web", 0, 8080, &["plain", "secret"]));
    world.add_node(7);

    let keyring = keyring(&world).unwrap();
    assert_eq!(keyring.cipher, Cipher::Aes256Gcm);
    for &node in &world.nodes {
        let assignment = assignment(&world.state, node).unwrap();
        assert_eq!(assignment.services[0].ports.len(), 1);
        assert_eq!(assignment.networks[0].keyring.as_ref(), Some(&keyring));
        assert_eq!(assignment.networks[0].options["encrypted"], "aes-256-gcm");
    }

    let secret = world.state.find_network("secret").unwrap();
    assert_ne!(secret.keys.as_ref().unwrap().keyring.keys, keyring.keys);
}

#[test]
fn an_update_that_adds_the_port_or_the_network_brings_the_keys() {
    for (port, network) in [(0, "secret"), (8080, "plain")] {
        let mut world = swarm();
        let id = world.create_service(web("web", 1, port, &[network]));
        assert_eq!(keyring(&world), None);

        world.update_service(id, |current| *current = spec("web", 8080, &["secret"]));
        assert!(keyring(&world).is_some(), "{network}");
    }
}

#[test]
fn a_manual_or_automatic_rollback_brings_them_to_a_new_ingress_network() {
    let mut world = swarm();
    let id = world.create_service(web("web", 0, 8080, &["secret"]));
    world.update_service(id, |current| *current = spec("web", 0, &["secret"]));
    let former = keyring(&world).unwrap();
    replace_ingress(&mut world, &json!({}));
    assert_eq!(keyring(&world), None);

    let service = world.state.service(id).unwrap();
    let manual = Operation::UpdateService {
        id,
        version: service.meta.version,
        spec: Box::default(),
        rollback: true,
    };
    let rollback = PlanStep::Rollback {
        service: id,
        spec_version: service.spec_version,
        message: String::new(),
    };
    let steps = vec![rollback];

    for operation in [manual, Operation::Plan { steps }] {
        let mut world = world.clone();
        world.ok(operation);
        assert_ne!(keyring(&world).unwrap().keys, former.keys);
    }
}

#[test]
fn encryption_wins_over_the_kernel_data_plane_and_keeps_a_chosen_cipher() {
    for (options, cipher) in [
        (json!({"plane": "kernel"}), "aes-256-gcm"),
        (json!({"encrypted": "aes-128-gcm"}), "aes-128-gcm"),
    ] {
        let mut world = swarm();
        replace_ingress(&mut world, &options);
        world.create_service(web("web", 1, 8080, &["secret"]));

        let ingress = world.state.ingress().unwrap();
        assert_eq!(ingress.data_plane, DataPlaneMode::Auto);
        assert_eq!(json!(ingress.spec.options), json!({"encrypted": cipher}));
        assert_eq!(keyring(&world).unwrap().cipher.to_string(), cipher);
    }
}

#[test]
fn the_keys_outlast_the_service_and_a_snapshot_and_are_rotated() {
    let mut world = swarm();
    let id = world.create_service(web("web", 1, 8080, &["secret"]));
    let first = keyring(&world).unwrap();

    world.create_service(web("other", 1, 8081, &["secret"]));
    let other = world.state.find_service("other").unwrap().id;
    for id in [id, other] {
        world.ok(Operation::RemoveService { id });
    }
    world.state = State::from_json(&world.state.to_snapshot().to_json()).unwrap();
    assert_eq!(keyring(&world).unwrap(), first);

    world.run_for(Duration::from_secs(13 * 3600));
    assert_eq!(Vec::from_iter(keyring(&world).unwrap().keys.keys()), [&2]);
}

#[test]
fn an_upgraded_swarm_gets_them_from_whatever_raises_its_version() {
    let mut world = swarm();
    let worker = world.nodes[1];
    world.set_version_0_3();
    let old = json!({"release": [0, 3, 0], "oldest": [0, 3, 0]});
    world
        .register(worker, serde_json::from_value(old).unwrap())
        .unwrap();
    world.create_service(web("web", 1, 8080, &["secret"]));
    assert_eq!(keyring(&world), None, "a manager of 0.3 would disagree");

    let mut upgraded = world.clone();
    upgraded.register(worker, Version::current()).unwrap();
    assert!(keyring(&upgraded).is_some());

    let mut removed = world.clone();
    removed.set_node(worker, NodeState::Down);
    removed.ok(Operation::RemoveNode {
        id: worker,
        force: false,
    });
    assert!(keyring(&removed).is_some());

    // A manager that has not stated its version holds the cluster version back.
    let id = world.begin_join(NodeRole::Manager);
    world.register(worker, Version::current()).unwrap();
    assert_eq!(keyring(&world), None);
    world.ok(Operation::AbandonJoin { id });
    assert!(keyring(&world).is_some());
}

/// Two nodes, and the networks `plain` and `secret`.
fn swarm() -> World {
    let mut world = World::new(2);
    world.create_network(json!({"Name": "plain"}));
    world.create_network(json!({"Name": "secret", "Options": {"encrypted": "aes-256-gcm"}}));
    world
}

fn spec(name: &str, port: u16, networks: &[&str]) -> ServiceSpec {
    serde_json::from_str(&web(name, 0, port, networks)).unwrap()
}

fn replace_ingress(world: &mut World, options: &serde_json::Value) {
    let id = world.state.ingress().unwrap().id;
    world.ok(Operation::RemoveNetwork { id });
    world.create_network(json!({"Name": "mesh", "Ingress": true, "Options": options}));
}

fn keyring(world: &World) -> Option<Keyring> {
    let keys = world.state.ingress().unwrap().keys.as_ref()?;
    Some(keys.keyring.clone())
}
