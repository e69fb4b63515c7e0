//! The comparisons with which a worker skips the parts of an assignment that have not changed.

use serde_json::json;
use swarm_state::{Assignment, assignment};

use crate::support::{World, web};

#[test]
fn only_the_ignored_parts_of_equal_assignments_may_differ() {
    let mut world = World::new(2);
    world.create_network(json!({"Name": "net", "Attachable": true}));
    world.create_service(web("web", 2, 80, &["net"]));
    for (node, name) in world.nodes.clone().into_iter().zip(["own", "other"]) {
        let request = world.attach_request(name, "net");
        world.attach(node, request).unwrap();
    }
    world.settle();

    let node = world.nodes[0];
    let before = assignment(&world.state, node).unwrap();
    let compare = |change: &dyn Fn(&mut Assignment)| {
        let mut after = before.clone();
        change(&mut after);
        [
            before.eq_ignore_endpoints(&after),
            before.eq_ignore_other_nodes(&after),
        ]
    };

    assert_eq!(compare(&|_| {}), [true; 2]);
    assert_eq!(compare(&|next| next.services.clear()), [true; 2]);
    assert_eq!(
        compare(&|next| next.attachments.retain(|grant| grant.node_id == node)),
        [true; 2]
    );
    assert_eq!(
        compare(&|next| next.nodes.retain(|peer| peer.id == node)),
        [false, true]
    );

    assert_eq!(compare(&|next| next.nodes.clear()), [false; 2]);
    assert_eq!(compare(&|next| next.attachments.clear()), [false; 2]);
    assert_eq!(compare(&|next| next.tasks.clear()), [false; 2]);
    assert_eq!(compare(&|next| next.networks.clear()), [false; 2]);
    assert_eq!(compare(&|next| next.managers.clear()), [false; 2]);
    assert_eq!(compare(&|next| next.data_path_port += 1), [false; 2]);
    assert_eq!(compare(&|next| next.release_seq = Some(99)), [true; 2]);
}
