//! The service label `lb-policy`.

use serde_json::{Value, json};
use swarm_state::spec::LbPolicy;
use swarm_state::{Operation, ServiceId, TaskId, assignment};

use crate::support::{World, web};

#[test]
fn a_new_policy_reaches_the_nodes_and_restarts_no_task() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 2, 8080, &[]));
    world.settle();
    let before = running(&world, service);

    world.update_service(service, |spec| {
        spec.labels
            .insert("lb-policy".into(), "client-address".into());
    });
    world.settle();

    assert_eq!(running(&world, service), before);
    let assignment = assignment(&world.state, world.nodes[0]).unwrap();
    assert_eq!(assignment.services[0].lb_policy, LbPolicy::ClientAddress);
}

#[test]
fn a_policy_that_cannot_be_honoured_is_refused_with_the_reason() {
    let ports: Vec<Value> = (8000..8033)
        .map(|port| json!({"TargetPort": port, "PublishedPort": port}))
        .collect();

    for (field, value, reason) in [
        ("Labels", json!({"lb-policy": "sticky"}), "client-address"),
        (
            "EndpointSpec",
            json!({"Mode": "dnsrr"}),
            "endpoint mode vip",
        ),
        ("EndpointSpec", json!({"Ports": ports}), "at most 32 ports"),
        (
            "Mode",
            json!({"Replicated": {"Replicas": 501}}),
            "at most 500 replicas",
        ),
    ] {
        let mut spec: Value = serde_json::from_str(&web("web", 1, 0, &[])).unwrap();
        spec["Labels"] = json!({"lb-policy": "client-address"});
        spec[field] = value;

        let mut world = World::new(1);
        let id = ServiceId::from_random(world.bits());
        let spec = serde_json::from_value(spec).unwrap();
        let text = world.refused(Operation::CreateService { id, spec });
        assert!(
            text.contains("label lb-policy") && text.contains(reason),
            "{text}"
        );
    }
}

fn running(world: &World, service: ServiceId) -> Vec<TaskId> {
    world.running(service).iter().map(|task| task.id).collect()
}
