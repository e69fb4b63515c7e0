//! The host names and addresses that nodes report for themselves.

use serde_json::{from_value, json};
use swarm_state::object::Node;
use swarm_state::reconcile::parse_constraint;
use swarm_state::spec::NodeState;
use swarm_state::{Operation, SecretId, assignment};

use crate::support::World;

#[test]
fn a_node_cannot_change_to_the_name_or_address_of_a_running_one() {
    let mut world = World::new(2);
    let [owner, thief] = nodes(&world);
    let [taken, own] = [&owner, &thief].map(|node| node.status.addr.unwrap());
    let name = &thief.description.hostname;
    let claims = [
        (&owner.description.hostname.to_uppercase(), own, own),
        (name, taken, own),
        (name, own, taken),
        (name, format!("::ffff:{taken}").parse().unwrap(), own),
    ];

    // Without a name, it would count as new again.
    world
        .state
        .check_claims(thief.id, "", own, own, None)
        .unwrap_err();

    // A host that really has the address now can prove that.
    world
        .state
        .check_claims(thief.id, name, taken, taken, Some(taken))
        .unwrap();

    for state in [NodeState::Ready, NodeState::Down] {
        world.set_node(owner.id, state);
        for (name, addr, data_path_addr) in claims {
            for source in [Some(own), None] {
                let result = world
                    .state
                    .check_claims(thief.id, name, addr, data_path_addr, source);
                assert_eq!(result.is_ok(), state == NodeState::Down, "{result:?}");
            }
        }
    }
}

#[test]
fn a_second_node_of_one_name_attracts_no_pinned_task_while_the_first_one_runs() {
    let mut world = World::new(2);
    let [first, second] = nodes(&world);
    let admitted = |world: &World, operator| {
        let text = format!("node.hostname{operator}{}", first.description.hostname);
        nodes(world).map(|node| parse_constraint(&text).unwrap().admits(&node))
    };

    for node in [&second, &first, &second] {
        world.ok(Operation::RegisterNode {
            id: node.id,
            description: Box::new(first.description.clone()),
            addr: node.status.addr.unwrap(),
            data_path_addr: None,
        });
        assert_eq!(admitted(&world, "=="), [true, false]);
        assert_eq!(admitted(&world, "!="), [false, false]);
    }

    world.set_node(first.id, NodeState::Down);
    assert_eq!(admitted(&world, "=="), [true, true]);
}

#[test]
fn a_worker_cannot_describe_itself_into_a_confined_secret() {
    let mut world = World::new(2);
    let [mut manager, mut worker] = nodes(&world);
    manager
        .spec
        .labels
        .insert("zone".to_owned(), "safe".to_owned());
    worker.description.engine.labels = manager.spec.labels.clone();
    worker.description.hostname = manager.id.to_string();
    world.ok(Operation::UpdateNode {
        id: manager.id,
        version: manager.meta.version,
        spec: manager.spec,
    });
    world.ok(Operation::RegisterNode {
        id: worker.id,
        description: Box::new(worker.description),
        addr: worker.status.addr.unwrap(),
        data_path_addr: None,
    });

    let id = SecretId::from_random(world.bits());
    let spec = from_value(json!({"Name": "password", "Data": "eA=="})).unwrap();
    world.ok(Operation::CreateSecret { id, spec });
    let secret = json!({"SecretID": id, "SecretName": "password", "File": {"Name": "password"}});
    let by_id = format!("node.id=={}", manager.id);
    for (name, constraint) in [
        ("a", &*by_id),
        ("b", "node.role==manager"),
        ("c", "node.labels.zone==safe"),
    ] {
        let template = json!({
            "ContainerSpec": {"Image": "hello", "Secrets": [secret]},
            "Placement": {"Constraints": [constraint]},
        });
        world.create_service(
            json!({"Name": name, "Mode": {"Global": {}}, "TaskTemplate": template}),
        );
    }
    world.settle();

    let secrets = |node| assignment(&world.state, node).unwrap().secrets.len();
    assert_eq!([manager.id, worker.id].map(secrets), [1, 0]);
}

fn nodes(world: &World) -> [Node; 2] {
    [0, 1].map(|index| world.state.node(world.nodes[index]).unwrap().clone())
}
