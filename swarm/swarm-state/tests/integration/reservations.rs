//! The addresses that nodes hold for workloads that start without a leader.

use std::time::{Duration, Instant};

use serde_json::json;
use swarm_state::object::{AttachmentGrant, Reservation};
use swarm_state::spec::{NetworkTarget, ServiceSpec};
use swarm_state::worker::{GrantChange, Grants};
use swarm_state::{
    Assignment, AttachRequest, NetworkId, NodeId, Operation, RequestErrorKind, ServiceId, State,
    TaskId, assignment,
};

use crate::support::{World, web};

#[test]
fn a_stopped_member_is_no_member_and_gets_everything_back() {
    let (mut world, _) = swarm("10.9.0.0/24");
    let service = create_web(&mut world);
    let mut request = world.attach_request("web-1", "app");
    request.service = Some("web".into());
    let member = world.attach(world.nodes[1], request.clone()).unwrap();

    sync(&mut world, 1, &[]);
    let web = world.state.service(service).unwrap();
    assert_eq!(world.state.members_of(web).count(), 0);
    assert_eq!(
        State::from_json(&world.state.to_json()).unwrap(),
        world.state
    );

    // Quadlet starts a new container with the same name, which needs the membership too.
    let known = known(&world, 1);
    let mut successor = request.clone();
    successor.owner = "another".into();
    let grants = Grants::default();
    assert_eq!(
        grants.previous(&known, &request, |_| false),
        Some(member.id)
    );
    assert_eq!(grants.previous(&known, &successor, |_| false), None);
    assert_eq!(
        grants.substitute(&known, &successor, |_| false),
        Some(member.id)
    );

    let again = world.attach(world.nodes[1], request).unwrap();
    assert_eq!(
        AttachmentGrant {
            meta: member.meta,
            ..again
        },
        member
    );
}

#[test]
fn a_dormant_attachment_cannot_take_the_traffic_of_a_later_service() {
    let (mut world, _) = swarm("10.9.0.0/24");
    let service = create_web(&mut world);
    let mut request = world.attach_request("box", "app");
    request.service = Some("web".into());
    request.aliases = vec!["db".into()];
    let id = world.attach(world.nodes[1], request.clone()).unwrap().id;
    sync(&mut world, 1, &[]);

    world.ok(Operation::RemoveService { id: service });
    world.create_service(web("web", 0, 0, &["app"]));
    world.create_service(web("db", 0, 0, &["app"]));
    let dormant = &world.state.reservations()[&id];
    assert_eq!(dormant.service_id, None);
    assert_eq!(dormant.interface.aliases, ["box"]);

    world.attach(world.nodes[1], request.clone()).unwrap_err();
    assert!(world.state.attachments().is_empty());

    // A workload that is running already keeps its address, and the node learns what it lacks.
    request.is_running = true;
    world.attach(world.nodes[1], request).unwrap_err();
    let running = &world.state.attachments()[&id];
    assert_eq!(running.service_id, None);
    assert_eq!(running.interface.aliases, ["box"]);
}

#[test]
fn a_reserved_address_is_free_only_after_its_node_has_released_it() {
    let (mut world, _) = swarm("10.9.0.0/24");
    let stopped = attach(&mut world, 1, "stopped");
    sync(&mut world, 1, &[]);

    let mut request = world.attach_request("other", "app");
    request.addresses = vec![stopped.interface.addresses[0].addr()];
    world.run_for(Duration::from_secs(600));
    let error = world.attach(world.nodes[2], request.clone()).unwrap_err();
    assert_eq!(error.kind, RequestErrorKind::Unavailable);
    assert!(error.message.contains("reserved by node n2"), "{error}");

    // Another node can neither release it nor start on it.
    send(&mut world, 2, GrantChange::Release(stopped.id));
    let theft = AttachRequest::new(stopped.id, "thief", "app");
    world.attach(world.nodes[2], theft).unwrap_err();
    assert!(world.state.reservations().contains_key(&stopped.id));

    sync(&mut world, 1, &[]);
    world.acknowledge();
    world.attach(world.nodes[2], request).unwrap();
}

#[test]
fn workloads_can_use_all_addresses_of_a_subnet() {
    let (mut world, _) = swarm("10.9.0.0/27");
    attach(&mut world, 1, "stopped");
    sync(&mut world, 1, &[]);
    assert_eq!(world.state.reservations().len(), 5);

    // The subnet has 30 hosts, one of which is the gateway and another one the node.
    for number in 0..28 {
        attach(&mut world, 2, &format!("box{number}"));
        sync(&mut world, 1, &[]);
        world.acknowledge();
    }
}

#[test]
fn reservations_end_with_their_node_their_network_or_their_time() {
    let (mut world, app) = swarm("10.9.0.0/24");
    attach(&mut world, 1, "stopped");
    sync(&mut world, 1, &[]);
    assert_eq!(world.state.reservations().len(), 5);

    let endings: [&dyn Fn(&mut World); 3] = [
        &|world| {
            let id = world.nodes[1];
            world.ok(Operation::RemoveNode { id, force: true });
        },
        &|world| drop(world.ok(Operation::RemoveNetwork { id: app })),
        &|world| {
            let mut grants = Grants::default();
            for hours in [0, 23, 25] {
                assert_eq!(world.state.reservations().len(), 5);
                let now = Instant::now() + Duration::from_secs(hours * 3600);
                for change in plan(&mut grants, now, &known(world, 1), &[]) {
                    send(world, 1, change);
                }
            }
        },
    ];
    for end in endings {
        let mut world = world.clone();
        end(&mut world);
        assert!(world.state.reservations().is_empty());
        assert!(
            world
                .state
                .nodes()
                .values()
                .all(|node| node.address(app).is_none())
        );
    }
}

#[test]
fn a_node_gets_few_spares_and_only_in_its_own_networks() {
    let (mut world, app) = swarm("10.9.0.0/24");
    attach(&mut world, 1, "box");
    send(&mut world, 1, GrantChange::Spares(app, 30));
    send(&mut world, 2, GrantChange::Spares(app, 30));

    let holders: Vec<NodeId> = world
        .state
        .reservations()
        .values()
        .map(|spare| spare.node_id)
        .collect();
    assert_eq!(holders, [world.nodes[1]; Reservation::SPARES_PER_NETWORK]);
}

#[test]
fn a_node_asks_for_nothing_once_its_spares_are_complete() {
    let (mut world, _) = swarm("10.9.0.0/24");
    let workloads = [world.attach_request("box", "app")];
    world.attach(world.nodes[1], workloads[0].clone()).unwrap();
    sync(&mut world, 1, &workloads);

    let known = known(&world, 1);
    let changes = plan(&mut Grants::default(), Instant::now(), &known, &workloads);
    assert_eq!(changes, []);
}

#[test]
fn reservations_stay_while_a_new_manager_has_not_described_itself() {
    let (mut world, _) = swarm("10.9.0.0/24");
    attach(&mut world, 1, "stopped");
    sync(&mut world, 1, &[]);

    let manager = world.state.node(world.nodes[0]).unwrap().clone();
    world.ok(Operation::RegisterNode {
        id: manager.id,
        description: Box::default(),
        addr: manager.status.addr.unwrap(),
        data_path_addr: None,
    });
    sync(&mut world, 1, &[]);
    assert_eq!(world.state.reservations().len(), 5);
}

#[test]
fn a_container_that_keeps_crashing_does_not_displace_the_grant_of_another() {
    let (mut world, _) = swarm("10.9.0.0/22");
    let db = attach(&mut world, 1, "db").id;

    for start in 0..150 {
        sync(&mut world, 1, &[]);
        let mut request = world.attach_request("crashing", "app");
        request.owner = format!("container-{start}");
        world.attach(world.nodes[1], request).unwrap();
    }
    assert!(world.state.reservations().contains_key(&db));
}

#[test]
fn dormant_grants_make_room_for_spares() {
    let (mut world, app) = swarm("10.9.0.0/26");
    for number in 0..60 {
        attach(&mut world, 1, &format!("job{number}"));
        sync(&mut world, 1, &[]);
        world.acknowledge();
    }

    attach(&mut world, 2, "box");
    assert!(world.state.has_room_for_spare(world.nodes[2], app));
}

/// Three nodes and the network `app`.
fn swarm(subnet: &str) -> (World, NetworkId) {
    let mut world = World::new(3);
    let ipam = json!({"Config": [{"Subnet": subnet}]});
    let app = world.create_network(json!({"Name": "app", "Attachable": true, "IPAM": ipam}));
    (world, app)
}

fn create_web(world: &mut World) -> ServiceId {
    let mut spec = ServiceSpec::without_tasks("web");
    spec.task_template.networks.push(NetworkTarget::new("app"));
    let ports = json!({"Ports": [{"PublishedPort": 8080, "TargetPort": 80}]});
    spec.endpoint_spec = serde_json::from_value(ports).unwrap();
    world.create_service(serde_json::to_string(&spec).unwrap())
}

fn attach(world: &mut World, node: usize, name: &str) -> AttachmentGrant {
    let request = world.attach_request(name, "app");
    world.attach(world.nodes[node], request).unwrap()
}

fn known(world: &World, node: usize) -> Assignment {
    assignment(&world.state, world.nodes[node]).unwrap()
}

/// Carries out what a node with these workloads asks for.
fn sync(world: &mut World, node: usize, workloads: &[AttachRequest]) {
    let known = known(world, node);
    for change in plan(&mut Grants::default(), Instant::now(), &known, workloads) {
        send(world, node, change);
    }
}

fn plan(
    grants: &mut Grants,
    now: Instant,
    known: &Assignment,
    workloads: &[AttachRequest],
) -> Vec<GrantChange> {
    let is_in_use = |id| workloads.iter().any(|workload| workload.id == id);
    let idle = known.own_attachments().filter(|grant| !is_in_use(grant.id));

    let mut changes = grants.plan(
        now,
        known,
        &Vec::from_iter(workloads),
        idle.map(|grant| &**grant),
    );
    changes.extend(grants.plan_spares(known, is_in_use));
    changes
}

fn send(world: &mut World, node: usize, change: GrantChange) {
    let node = world.nodes[node];
    let operation = match change {
        GrantChange::Release(id) => Operation::UpdateAttachments {
            node,
            detach: vec![id],
            attach: Vec::new(),
        },
        GrantChange::Attach(request) => Operation::UpdateAttachments {
            node,
            detach: Vec::new(),
            attach: vec![*request],
        },
        GrantChange::Keep(id) => Operation::Reserve {
            node,
            dormant: vec![id],
            spares: Vec::new(),
        },
        GrantChange::Spares(network, count) => Operation::Reserve {
            node,
            dormant: Vec::new(),
            spares: (0..count)
                .map(|_| (TaskId::from_random(world.bits()), network))
                .collect(),
        },
    };
    world.ok(operation);
}
