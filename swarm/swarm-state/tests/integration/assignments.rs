//! The changes of assignments, which must be as small as what has changed.

use std::time::Instant;

use serde_json::json;
use swarm_state::{
    Assignment, Operation, assignment,
    leader::{AssignmentUpdate, Leader, SessionOutput},
};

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
        before.eq_ignore_other_nodes(&after)
    };

    assert!(compare(&|_| {}));
    assert!(compare(&|next| next.services.clear()));
    assert!(compare(&|next| {
        next.attachments.retain(|grant| grant.node_id == node);
    }));
    assert!(compare(&|next| next.nodes.retain(|peer| peer.id == node)));
    assert!(compare(&|next| next.release_seq = Some(99)));

    assert!(!compare(&|next| next.nodes.clear()));
    assert!(!compare(&|next| next.attachments.clear()));
    assert!(!compare(&|next| next.tasks.clear()));
    assert!(!compare(&|next| next.networks.clear()));
    assert!(!compare(&|next| next.addresses.clear()));
    assert!(!compare(&|next| next.managers.clear()));
    assert!(!compare(&|next| next.data_path_port += 1));
}

#[test]
fn the_messages_of_a_job_do_not_grow_with_the_networks_of_its_node() {
    let [alone, beside] = [0, 100].map(|networks| bytes_sent_for_a_job(World::new(1), networks));
    assert!(beside < alone + alone / 10, "{alone} and {beside} bytes");
}

#[test]
fn a_node_of_version_0_3_gets_all_its_addresses_with_each_change_of_them() {
    let [alone, beside] = [0, 100].map(|networks| {
        let mut world = World::new(1);
        world.set_version_0_3();
        bytes_sent_for_a_job(world, networks)
    });
    assert!(beside > alone + 100 * 25, "{alone} and {beside} bytes");
}

fn bytes_sent_for_a_job(mut world: World, other_networks: usize) -> usize {
    let node = world.nodes[0];
    let start_job = |world: &mut World, name: &str| {
        let network = world.create_network(json!({"Name": name, "Attachable": true}));
        let request = world.attach_request(name, name);
        let grant = request.id;
        world.attach(node, request).unwrap();
        (network, grant)
    };
    for number in 0..other_networks {
        start_job(&mut world, &format!("other{number}"));
    }

    let now = Instant::now();
    let mut leader = Leader::new(node, now);
    let session = leader.open_session(now, node);
    let mut known: Option<Assignment> = None;
    let mut poll = |world: &World| {
        let SessionOutput::Send {
            assignment: Some(update),
            ..
        } = leader.poll_session(now, session, &world.state)
        else {
            panic!("the assignment has changed");
        };
        let len = match &update {
            AssignmentUpdate::Complete(_) => 0,
            AssignmentUpdate::Changes(changes) => serde_json::to_vec(changes).unwrap().len(),
        };

        // Releases wait for the next heartbeat.
        let next = update.apply(known.as_ref()).unwrap();
        let expected = assignment(&world.state, node).unwrap();
        assert_eq!(expected.changes_since(&next), Default::default());
        known = Some(next);
        len
    };
    poll(&world);

    let (id, grant) = start_job(&mut world, "job");
    let started = poll(&world);

    let detach = Operation::UpdateAttachments {
        node,
        detach: vec![grant],
        attach: Vec::new(),
    };
    world.apply(detach).unwrap();
    world.apply(Operation::RemoveNetwork { id }).unwrap();
    started + poll(&world)
}
