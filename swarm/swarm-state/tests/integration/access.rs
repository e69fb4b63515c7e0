//! The labels of access policies.

use serde_json::{Value, json};
use swarm_state::{Operation, ServiceId, assignment};

use crate::support::{World, web};

#[test]
fn a_label_that_would_leave_a_service_open_is_rejected() {
    let labels = "/Labels";
    for (place, value, reason) in [
        (
            labels,
            json!({"allow-from": "api:http"}),
            "label allow-from: at character 5",
        ),
        (
            labels,
            json!({"allow-to": "example.com"}),
            "an example: 203.0.113.0/24",
        ),
        (labels, json!({"publish-from": ""}), "write none"),
        (labels, json!({"policy-mode": "log"}), "enforce audit"),
        (
            labels,
            json!({"allow_from": "api"}),
            "did you mean allow-from?",
        ),
        (
            labels,
            json!({"allow-form": "api"}),
            "did you mean allow-from?",
        ),
        (
            labels,
            json!({"Allow-To": "none"}),
            "did you mean allow-to?",
        ),
        (
            labels,
            json!({"allow–to": "none"}),
            "did you mean allow-to?",
        ),
        (
            labels,
            json!({"publishfrom": "none"}),
            "did you mean publish-from?",
        ),
        (
            "/TaskTemplate/ContainerSpec",
            json!({"Image": "hello", "Labels": {"allow-from": "api"}}),
            "deploy.labels",
        ),
        (
            "/TaskTemplate/Networks",
            json!([{"Target": "host"}]),
            "host network",
        ),
    ] {
        let mut spec = service(
            "db",
            &json!({"allow-to": "none", "allowed-users": "x"}),
            &[],
        );
        *spec.pointer_mut(place).unwrap() = value;

        let mut world = World::new(1);
        let id = ServiceId::from_random(world.bits());
        let spec = serde_json::from_value(spec).unwrap();
        let text = world.refused(Operation::CreateService { id, spec });
        assert!(text.contains(reason), "{text}");
    }
}

#[test]
fn a_name_means_the_service_of_the_own_stack_as_long_as_that_exists() {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "net"}));
    let labels = json!({"allow-from": "api:80", "com.docker.stack.namespace": "shop"});
    let db = world.create_service(service("shop_db", &labels, &["net"]));
    world.settle();
    let task = world.running(db)[0].id;

    let clients = |world: &World| {
        let assignment = assignment(&world.state, world.nodes[0]).unwrap();
        let policy = &assignment.task(task).unwrap().access;
        assert_eq!(*policy, assignment.service(db).unwrap().access);
        policy.allow_from.as_ref().unwrap().to_string()
    };
    assert_eq!(clients(&world), "api:80/tcp");
    assert_eq!(
        world
            .state
            .unknown_clients(world.state.service(db).unwrap()),
        ["api"]
    );

    let id = world.create_service(web("shop_api", 1, 0, &[]));
    assert_eq!(clients(&world), "shop_api:80/tcp");
    world.ok(Operation::RemoveService { id });
    assert_eq!(clients(&world), "api:80/tcp");

    world.update_service(db, |spec| {
        drop(spec.labels.insert("allow-from".into(), "none".into()))
    });
    world.settle();
    assert_eq!(world.running(db)[0].id, task);
    assert_eq!(clients(&world), "none");
}

#[test]
fn the_members_of_a_removed_service_keep_its_policy() {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "net", "Attachable": true}));
    let id = world.create_service(service(
        "db",
        &json!({"attachable": "true", "allow-to": "none"}),
        &["net"],
    ));

    let mut request = world.attach_request("db-1", "net");
    request.service = Some("db".to_owned());
    let member = world.attach(world.nodes[0], request).unwrap().id;
    world.ok(Operation::RemoveService { id });
    assert!(
        world.state.attachments()[&member]
            .former_access
            .as_ref()
            .unwrap()
            .allow_to
            .is_some()
    );

    world.create_service(service("db", &json!({"attachable": "true"}), &["net"]));
    assert_eq!(world.state.attachments()[&member].former_access, None);
}

fn service(name: &str, labels: &Value, networks: &[&str]) -> Value {
    let mut spec: Value = serde_json::from_str(&web(name, 1, 0, networks)).unwrap();
    spec["Labels"] = labels.clone();
    spec
}
