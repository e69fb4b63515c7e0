//! What the state says about nodes, workloads and revisions after a recovery, and which epoch a node follows.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use swarm_state::election::LEADER_TIMEOUT;
use swarm_state::epochs::{
    Decision, EpochChain, EpochStatus, LogPosition, Observer, RaftView, Role, Takeover,
};
use swarm_state::object::{Epoch, Hold, TaskState};
use swarm_state::returning::RunningWorkloads;
use swarm_state::spec::{Availability, NodeRole, NodeState};
use swarm_state::{
    AttachRequest, NewNode, NodeId, Operation, ReplyValue, ServiceId, Version, assignment,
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
fn an_update_that_is_newer_than_the_backup_is_rolled_back() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 1, 8080, &[]));
    world.settle();
    let backup = world.clone();

    world.update_service(service, |spec| image(spec, "newer"));
    world.run_for(Duration::from_secs(10));
    let running = workloads(&world, Vec::new());

    world.state = backup.state.clone();
    recover(&mut world);
    assert!(knows_all(&world, &running));
    world.register(world.nodes[0], Version::current()).unwrap();
    world.run_for(Duration::from_secs(10));
    assert_eq!(images(&world, service), images(&backup, service));
}

#[test]
fn a_newer_service_holds_its_node_until_an_operator_decides() {
    let mut world = World::new(1);
    let backup = world.state.clone();
    world.create_service(web("web", 1, 8080, &[]));
    world.settle();
    let running = workloads(&world, Vec::new());

    // The backup's drain was lifted before the task started.
    world.state = backup;
    world.set_availability(world.nodes[0], Availability::Drain);
    recover(&mut world);
    let mut node = world.state.node(world.nodes[0]).unwrap().clone();
    node.spec.labels.insert("zone".to_owned(), "a".to_owned());
    world.ok(Operation::UpdateNode {
        id: node.id,
        version: node.meta.version,
        spec: node.spec,
    });
    assert!(!knows_all(&world, &running));

    let [mut created, mut drained] = [world.clone(), world];
    created.create_service(web("web", 1, 8080, &[]));
    assert!(knows_all(&created, &running));
    drained.set_availability(drained.nodes[0], Availability::Drain);
    assert!(knows_all(&drained, &running));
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
fn a_returning_attachment_displaces_only_the_holder_of_its_mac_address() {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "app", "Attachable": true}));
    let [holder, _bystander] = ["holder", "bystander"].map(|name| {
        let request = world.attach_request(name, "app");
        world.attach(world.nodes[0], request).unwrap()
    });
    recover(&mut world);

    let mut request = world.attach_request("new", "app");
    request.mac = Some(holder.interface.mac);
    let running = workloads(&world, vec![request.clone()]);
    let operation = running.reattach(&world.state, world.nodes[0], &request);

    let Ok(Some(Operation::UpdateAttachments { detach, .. })) = operation else {
        panic!("{operation:?}");
    };
    assert_eq!(detach, [holder.id]);
}

#[test]
fn a_returning_attachment_takes_an_address_only_from_its_own_node() {
    for holder in [0, 1] {
        let mut world = World::new(2);
        world.create_network(json!({"Name": "app", "Attachable": true}));
        let request = world.attach_request("old", "app");
        let old = world.attach(world.nodes[holder], request).unwrap();
        let backup = world.state.clone();

        world.detach(old.id);
        world.run_for(Duration::from_secs(60));
        let mut request = world.attach_request("new", "app");
        request.addresses = vec![old.interface.addresses[0].addr()];
        let new = world.attach(world.nodes[0], request.clone()).unwrap();
        let running = workloads(&world, vec![request]);

        world.state = backup;
        recover(&mut world);
        assert!(
            !reattach(&mut world, &running),
            "it is in use, or in quarantine"
        );
        world.run_for(Duration::from_secs(60));
        assert_eq!(reattach(&mut world, &running), holder == 0);

        let winner = if holder == 0 { new } else { old };
        assert_eq!(
            world.state.attachments()[&winner.id].interface,
            winner.interface
        );
    }
}

#[test]
fn a_returning_worker_enters_no_private_network_and_creates_nothing() {
    let mut world = World::new(2);
    world.create_network(json!({"Name": "private"}));
    world.create_network(json!({"Name": "app", "Attachable": true}));
    world.create_service(web("db", 0, 8080, &["app"]));
    recover(&mut world);

    for (network, service) in [
        ("private", None),
        ("lost", None),
        ("app", Some("db")),
        ("app", Some("lost")),
    ] {
        let mut request = world.attach_request("claimed", network);
        request.service = service.map(str::to_owned);
        request.is_running = true;
        RunningWorkloads::default()
            .reattach(&world.state, world.nodes[1], &request)
            .unwrap_err();
    }
}

#[test]
fn a_state_that_was_rolled_back_never_catches_up_with_what_a_node_has_seen() {
    let mut world = World::new(2);
    let snapshot = world.state.clone();
    world.create_service(web("web", 1, 8080, &[]));
    world.settle();
    let seen = world.state.position();
    assert!(world.state.has_passed(seen));

    // A boot begins with the new leader's empty entry. A machine that resumes with its memory has none.
    let hold = Operation::HoldNode {
        node: world.nodes[1],
        hold: Hold::MissingHistory,
    };
    for (gap, first) in [(2, Operation::Tick {}), (1, hold)] {
        let mut state = snapshot.clone();
        let now = world.now.plus(Duration::from_secs(60));
        state.apply(state.index() + gap, &first.at(now)).unwrap();
        for _ in 0..100 {
            state
                .apply(state.index() + 1, &Operation::Tick {}.at(now))
                .unwrap();
            assert!(state.has_passed(snapshot.position()) && !state.has_passed(seen));
        }
    }
}

#[test]
fn a_node_that_has_missed_very_many_elections_is_not_held() {
    let mut world = World::new(1);
    let seen = world.state.position();
    for _ in 0..1000 {
        world.now = world.now.plus(Duration::from_secs(1));
        world
            .state
            .apply(world.state.index() + 2, &Operation::Tick {}.at(world.now))
            .unwrap();
        assert!(world.state.has_passed(seen));
    }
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
    world.ok(Operation::AbandonJoin { id });
    assert!(world.state.node(id).is_some());
}

#[test]
fn an_update_from_before_a_recovery_does_not_promote_a_lost_manager_again() {
    let mut world = World::new(2);
    let id = world.nodes[1];
    world.update_node(id, |spec| spec.role = NodeRole::Manager);
    let read = world.state.node(id).unwrap().clone();

    recover(&mut world);
    let text = world.refused(Operation::UpdateNode {
        id,
        version: read.meta.version,
        spec: read.spec,
    });
    assert!(text.contains("update out of sequence"), "{text}");
}

#[test]
fn a_replaced_manager_is_harmless_only_without_a_leader_or_further_entries() {
    let observer = Observer {
        status: &continued_epoch(),
        left: &[],
        refused: &[],
        role: Role::Worker { has_manager: true },
    };
    let replaced = NodeId::from_random([1; 16]);

    for (has_leader, index, expected) in [
        (false, 10, Decision::ExpectFollower),
        (true, 10, Decision::Refuse),
        (false, 11, Decision::Refuse),
    ] {
        let raft = RaftView {
            has_leader,
            committed: LogPosition { index, ..LOG_END },
        };
        assert_eq!(
            observer.decide(replaced, &EpochStatus::default(), raft),
            expected
        );
    }
}

#[test]
fn a_manager_follows_neither_a_removed_node_nor_an_epoch_that_it_has_left_or_refused() {
    let mut world = World::new(3);
    let (member, removed) = (world.nodes[1], world.nodes[2]);
    world.ok(Operation::RemoveNode {
        id: removed,
        force: true,
    });

    let status = EpochStatus {
        age: LEADER_TIMEOUT,
        ..EpochStatus::default()
    };
    let raft = RaftView {
        has_leader: false,
        committed: LOG_END,
    };
    let other = continued_epoch();
    let epoch = [other.chain.epoch];

    for (node, left, refused, expected) in [
        (member, &[][..], &[][..], Decision::Follow),
        (removed, &[], &[], Decision::Ignore),
        (member, &epoch, &[], Decision::Refuse),
        (member, &[], &epoch, Decision::Refuse),
    ] {
        let observer = Observer {
            status: &status,
            left,
            refused,
            role: Role::Manager {
                state: &world.state,
                raft,
            },
        };
        assert_eq!(observer.decide(node, &other, raft), expected);
    }
}

/// A recovery that has continued the first epoch's log from [`LOG_END`].
fn continued_epoch() -> EpochStatus {
    let epoch = "7".parse().unwrap();
    EpochStatus {
        chain: EpochChain::default().followed_by(epoch, Takeover::Continued(LOG_END)),
        ..EpochStatus::default()
    }
}

const LOG_END: LogPosition = LogPosition { term: 2, index: 10 };

fn recover(world: &mut World) {
    world.ok(Operation::ForceNewCluster {
        node: world.nodes[0],
        raft_id: 1,
        addr: "192.168.99.200:2377".parse().unwrap(),
        epoch: Epoch::from_random([1; 8]),
        rehearsal: None,
    });
}

fn workloads(world: &World, attachments: Vec<AttachRequest>) -> RunningWorkloads {
    let assignment = assignment(&world.state, world.nodes[0]).unwrap();
    RunningWorkloads::new(&assignment, &BTreeMap::new(), attachments)
}

fn knows_all(world: &World, running: &RunningWorkloads) -> bool {
    let node = world.state.node(world.nodes[0]).unwrap();
    running.unknown_services(&world.state, node).is_empty()
}

fn reattach(world: &mut World, running: &RunningWorkloads) -> bool {
    let operation = running.reattach(&world.state, world.nodes[0], &running.attachments[0]);
    world.ok(operation.unwrap().unwrap()).value == ReplyValue::Refused(Vec::new())
}

fn running(world: &World, service: ServiceId) -> u64 {
    let service = world.state.service(service).unwrap();
    world.state.task_counts(service).running
}
