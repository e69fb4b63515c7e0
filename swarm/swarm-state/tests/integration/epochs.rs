//! What the state says about nodes, workloads and revisions after a recovery.

use std::time::Duration;

use serde_json::json;
use swarm_state::object::{Epoch, TaskState};
use swarm_state::spec::{Availability, NodeRole, NodeState};
use swarm_state::{
    NewNode, NodeId, Operation, ReplyValue, ServiceId, Survivor, TaskId, Version, assignment,
};

use crate::support::{World, image, images, web};

#[test]
fn nodes_and_their_tasks_are_unconfirmed_until_they_register() {
    let mut world = World::new(3);
    let service = world.create_service(web("web", 3, 8080, &[]));
    world.settle();
    let (returning, lost) = (world.nodes[1], world.nodes[2]);

    recover(&mut world);
    let node = world.state.node(returning).unwrap().clone();
    assert_eq!(node.status.state, NodeState::Unknown);
    assert_eq!(running(&world, service), 0);
    assert_eq!(world.plan(), 0, "no task is replaced");

    world.ok(Operation::RegisterNode {
        id: returning,
        description: Box::new(node.description),
        addr: node.status.addr.unwrap(),
        data_path_addr: None,
    });
    assert_eq!(running(&world, service), 1);

    world.set_node(lost, NodeState::Down);
    let task = world.state.tasks_on(lost).next().unwrap();
    assert_eq!(world.state.known_state(task), TaskState::Assigned);
}

#[test]
fn a_task_that_is_newer_than_the_backup_takes_the_slot_of_its_predecessor() {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "app"}));
    let service = world.create_service(web("web", 1, 8080, &["app"]));
    world.settle();
    let backup = world.state.clone();

    world.report(world.running(service)[0].id, TaskState::Failed);
    world.run_for(Duration::from_secs(10));
    let task = world.running(service)[0].clone();
    let survivor = surviving_task(&world, task.id);

    world.state = backup;
    let mut replaced = world.clone();
    return_with(&mut world, survivor.clone());
    let [kept] = world.running(service)[..] else {
        panic!("the service has one replica");
    };
    assert_eq!((kept.id, &kept.networks[1]), (task.id, &task.networks[1]));

    // This time, another node runs a replacement first.
    recover(&mut replaced);
    replaced.add_node(2);
    replaced.set_node(replaced.nodes[0], NodeState::Down);
    replaced.run_for(Duration::from_secs(10));
    assert!(salvage(&mut replaced, survivor));
    assert!(!replaced.state.knows_workload(task.id));
}

#[test]
fn an_update_that_is_newer_than_the_backup_is_rolled_back() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 1, 8080, &[]));
    world.settle();
    let backup = world.clone();

    world.update_service(service, |spec| image(spec, "newer"));
    world.run_for(Duration::from_secs(10));
    let survivor = surviving_task(&world, world.running(service)[0].id);

    world.state = backup.state.clone();
    return_with(&mut world, survivor);
    assert_eq!(images(&world, service), images(&backup, service));
}

#[test]
fn a_lost_service_runs_until_an_operator_decides() {
    let mut world = World::new(1);
    let backup = world.state.clone();
    let network = world.create_network(json!({"Name": "app"}));
    let id = world.create_service(web("web", 1, 8080, &["app"]));
    world.settle();
    let mut vips = world
        .state
        .service(id)
        .unwrap()
        .endpoint
        .virtual_ips
        .clone();
    vips.retain(|vip| vip.network == network);
    let survivor = surviving_task(&world, world.running(id)[0].id);

    world.state = backup;
    let mut too_late = world.clone();
    world.set_availability(world.nodes[0], Availability::Drain);
    return_with(&mut world, survivor.clone());
    assert_eq!(world.state.lost_service("web"), Some(id));
    let assigned = assignment(&world.state, world.nodes[0]).unwrap();
    assert_eq!(assigned.service(id).unwrap().virtual_ips, vips);
    assert_eq!(assigned.service(id).unwrap().ports, []);

    let [mut created, mut removed, mut drained] = [(); 3].map(|()| world.clone());
    created.create_service(web("web", 1, 8080, &["app"]));
    removed.ok(Operation::RemoveService { id });
    drained.set_availability(world.nodes[0], Availability::Active);
    drained.set_availability(world.nodes[0], Availability::Drain);
    for mut decided in [created, removed, drained] {
        decided.settle();
        assert_eq!(decided.state.tasks_of(id).count(), 0);
    }

    recover(&mut too_late);
    too_late.now = too_late.now.plus(Duration::from_secs(8 * 24 * 3600));
    assert!(
        salvage(&mut too_late.clone(), survivor.clone()),
        "the clock has only jumped"
    );
    too_late.run_for(Duration::from_secs(8 * 24 * 3600));
    assert!(!salvage(&mut too_late, survivor));
    assert!(too_late.state.network(network).is_none());
}

#[test]
fn each_recovery_from_a_backup_outranks_the_certificates_issued_since() {
    let mut world = World::new(2);
    let backup = world.state.clone();
    let mut lost = 1000;
    for _ in 0..2 {
        world.state = backup.clone();
        world.now = world.now.plus(Duration::from_secs(60));
        recover(&mut world);
        let issued = world.state.node(world.nodes[1]).unwrap().renewal.issued;
        assert!(issued > lost);
        lost = issued + 1000;
    }
}

#[test]
fn an_address_goes_to_its_later_holder_unless_the_earlier_one_has_returned() {
    let mut world = World::new(2);
    world.create_network(json!({"Name": "app", "Attachable": true}));
    let request = world.attach_request("old", "app");
    let old = world.attach(world.nodes[1], request).unwrap();
    let backup = world.state.clone();

    world.detach(old.id);
    world.now = world.now.plus(Duration::from_secs(3600));
    let mut request = world.attach_request("new", "app");
    request.addresses = vec![old.interface.addresses[0].addr()];
    let new = world.attach(world.nodes[0], request.clone()).unwrap();
    let assigned = assignment(&world.state, world.nodes[0]).unwrap();
    let survivor = assigned.surviving_attachment(request).unwrap();

    world.state = backup;
    recover(&mut world);
    let mut returned = world.clone();
    assert!(salvage(&mut world, survivor.clone()));
    assert_eq!(
        world.state.attachments().get(&new.id).unwrap().interface,
        new.interface
    );

    returned
        .register(returned.nodes[1], Version::current())
        .unwrap();
    assert!(!salvage(&mut returned, survivor));
}

#[test]
fn revisions_pass_those_of_a_returning_node_whatever_the_clock_says() {
    let mut world = World::new(2);
    recover(&mut world);
    let node = world.nodes[1];

    let revision = world.state.store().revision() * 2;
    world.ok(Operation::FinishReturn { node, revision });
    let raised = world.state.store().revision();
    assert!(raised > revision);

    // A node can do that only once, and cannot use up the revisions.
    let revision = u64::MAX;
    world.ok(Operation::FinishReturn { node, revision });
    assert_eq!(world.state.store().revision(), raised);
    world.ok(Operation::FinishReturn {
        node: world.nodes[0],
        revision,
    });
    assert!(world.state.store().revision() < u64::MAX / 2);
}

#[test]
fn a_readmitted_node_is_not_taken_for_a_failed_join() {
    let mut world = World::new(1);
    recover(&mut world);
    let id = NodeId::from_random(world.bits());
    let node = NewNode {
        id,
        role: NodeRole::Worker,
        availability: Availability::Active,
        hostname: String::new(),
        addr: Some([192, 0, 2, 1].into()),
        networks: Box::default(),
    };

    world.ok(Operation::ReadmitNode { node });
    world.ok(Operation::FinishReturn {
        node: id,
        revision: 0,
    });
    world.ok(Operation::AbandonJoin { id });
    assert!(world.state.node(id).is_some());
}

fn recover(world: &mut World) {
    world.ok(Operation::ForceNewCluster {
        node: world.nodes[0],
        raft_id: 1,
        addr: "192.168.99.200:2377".parse().unwrap(),
        epoch: Epoch::from_random([1; 8]),
        rehearsal: None,
    });
}

fn surviving_task(world: &World, id: TaskId) -> Survivor {
    assignment(&world.state, world.nodes[0])
        .unwrap()
        .surviving_task(id)
        .unwrap()
}

fn salvage(world: &mut World, survivor: Survivor) -> bool {
    let reply = world.ok(Operation::Salvage {
        node: world.nodes[0],
        survivor: Box::new(survivor),
    });
    reply.value == ReplyValue::Refused(Vec::new())
}

fn return_with(world: &mut World, survivor: Survivor) {
    recover(world);
    assert!(salvage(world, survivor));
    world.register(world.nodes[0], Version::current()).unwrap();
    world.run_for(Duration::from_secs(10));
}

fn running(world: &World, service: ServiceId) -> u64 {
    let service = world.state.service(service).unwrap();
    world.state.task_counts(service).running
}
