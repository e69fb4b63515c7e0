//! Attachments: their addresses, their names and their services.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::json;
use swarm_state::object::{AttachmentGrant, AttachmentReport, Readiness};
use swarm_state::spec::{
    EndpointSpec, NetworkTarget, NodeState, PortConfig, Protocol, ServiceSpec,
};
use swarm_state::{
    AttachRequest, NetworkId, Operation, ReplyValue, RequestErrorKind, ServiceId, TaskId,
    assignment,
};

use crate::support::{World, web};

#[test]
fn all_nodes_of_a_network_learn_an_attachment_and_no_others() {
    let (mut world, app) = swarm();
    let db = attach(&mut world, 0, "db", |_| {});
    attach(&mut world, 1, "client", |_| {});

    let known = |node: usize| assignment(&world.state, world.nodes[node]).unwrap();
    assert!(known(1).attachment(db.id).is_some());
    assert_eq!(known(1).own_attachments().count(), 1);
    assert!(known(2).attachments.is_empty());

    let error = world.refused(Operation::RemoveNetwork { id: app });
    assert!(error.contains("attachment "), "{error}");
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases")]
fn a_refused_request_names_its_cause_and_changes_nothing() {
    let (mut world, _) = swarm();
    world.create_network(json!({"Name": "closed"}));
    world.create_network(json!({"Name": "other", "Attachable": true}));
    world.create_service(web("private", 0, 8081, &["app"]));
    create_web(&mut world);
    attach(&mut world, 0, "db", |request| {
        request.addresses = addrs(&["10.9.0.50"]);
        request.mac = "02:00:00:00:00:01".parse().ok();
    });

    type Change = fn(&mut AttachRequest);
    let cases: &[(Change, &str)] = &[
        (
            |request| request.network = "none".into(),
            "network none not found",
        ),
        (
            |request| request.network = "closed".into(),
            "not manually attachable",
        ),
        (
            |request| request.network = "ingress".into(),
            "not manually attachable",
        ),
        (
            |request| request.addresses = addrs(&["10.9.0.50"]),
            "in use by db",
        ),
        (
            |request| request.addresses = addrs(&["10.8.0.1"]),
            "10.8.0.1",
        ),
        (
            |request| request.addresses = addrs(&["10.9.0.8", "10.9.0.9"]),
            "at most one",
        ),
        (
            |request| request.mac = "02:00:00:00:00:01".parse().ok(),
            "in use by db",
        ),
        (
            |request| request.mac = "02:42:0a:09:00:63".parse().ok(),
            "belongs to the address 10.9.0.99",
        ),
        (
            |request| request.mac = "01:00:00:00:00:01".parse().ok(),
            "not a unicast",
        ),
        (
            |request| request.service = Some("none".into()),
            "service none not found",
        ),
        (
            |request| request.service = Some("private".into()),
            "attachable=true",
        ),
        (|request| request.name = "a b".into(), "not a valid name"),
        (
            |request| request.name = "WEB".into(),
            "belongs to service web",
        ),
        (
            |request| request.aliases = vec!["tasks.web".into()],
            "belongs to service web",
        ),
        (
            |request| request.aliases = vec!["1.web.app.".into()],
            "belongs to service web",
        ),
        (
            |request| request.aliases = vec!["web.1.x".into()],
            "belongs to service web",
        ),
        (
            |request| request.owner = "\u{1b}".into(),
            "control characters",
        ),
        (
            |request| {
                request.network = "other".into();
                request.service = Some("web".into());
            },
            "is not in network other",
        ),
    ];

    for (change, cause) in cases {
        let mut request = world.attach_request("box", "app");
        change(&mut request);
        assert_refused(&mut world, 1, request, cause);
    }
    attach(&mut world, 1, "web.example.com", |_| {});
}

#[test]
fn an_owner_gets_its_addresses_back_at_once_and_others_have_to_wait() {
    let (mut world, _) = swarm();
    attach(&mut world, 1, "bystander", |_| {});
    let first = attach(&mut world, 0, "db", |_| {});
    let addresses = addresses_of(&first);
    assert_eq!(addresses.len(), 2, "IPv4 and IPv6");
    world.detach(first.id);

    // The same name on another node is another owner.
    for (node, name) in [(0, "other"), (1, "db")] {
        let mut request = world.attach_request(name, "app");
        request.addresses.clone_from(&addresses);
        let error = world.attach(world.nodes[node], request).unwrap_err();
        assert_eq!(error.kind, RequestErrorKind::Unavailable, "{error}");
    }

    let second = attach(&mut world, 0, "db", |_| {});
    assert_eq!(addresses_of(&second), addresses);
    world.detach(second.id);

    // This is what `podman network reload` sends.
    let third = attach(&mut world, 0, "db", |request| {
        request.addresses.clone_from(&addresses);
        request.mac = Some(first.interface.mac);
    });
    assert_eq!(third.interface, first.interface);
}

#[test]
fn an_owner_does_not_get_an_address_that_another_has_had_since() {
    let (mut world, _) = swarm();
    let first = attach(&mut world, 0, "db", |_| {});
    world.detach(first.id);
    world.acknowledge();

    let other = attach(&mut world, 1, "other", |request| {
        request.addresses = addresses_of(&first)
    });
    world.detach(other.id);

    let second = attach(&mut world, 0, "db", |_| {});
    assert_ne!(addresses_of(&second)[0], addresses_of(&first)[0]);
}

#[test]
fn a_replacement_is_complete_or_does_not_happen() {
    let (mut world, _) = swarm();
    let taken = attach(&mut world, 1, "taken", |_| {});
    let first = attach(&mut world, 0, "db", |_| {});

    let mut request = world.attach_request("db", "app");
    request.replaces = Some(first.id);
    request.addresses = addresses_of(&taken);
    assert_refused(&mut world, 0, request, "in use by taken");

    let second = attach(&mut world, 0, "db", |request| {
        request.replaces = Some(first.id)
    });
    assert_eq!(addresses_of(&second), addresses_of(&first));
    assert!(!world.state.attachments().contains_key(&first.id));
}

#[test]
fn the_error_for_a_taken_address_names_its_node_and_how_to_free_it() {
    let (mut world, _) = swarm();
    let mac = "06:00:00:00:00:04".parse().ok();
    let taken = attach(&mut world, 1, "taken", |request| request.mac = mac);

    let mut same_mac = world.attach_request("db", "app");
    same_mac.mac = mac;
    let mut same_address = world.attach_request("db", "app");
    same_address.addresses = addresses_of(&taken);

    let id = world.nodes[1];
    let name = world.state.nodes()[&id].display_name().to_owned();
    for state in [NodeState::Ready, NodeState::Down] {
        world.set_node(id, state);
        for request in [same_mac.clone(), same_address.clone()] {
            let error = world.attach(world.nodes[0], request).unwrap_err().message;
            let holder = format!("in use by taken on node {name}");
            assert!(error.contains(&holder), "{error}");

            let has_command = error.contains(&format!("docker node rm {id}"));
            assert_eq!(has_command, state == NodeState::Down, "{error}");
        }
    }
}

#[test]
fn a_node_cannot_touch_the_attachments_of_another() {
    let (mut world, _) = swarm();
    let victim = attach(&mut world, 0, "db", |_| {});

    world.ok(Operation::UpdateAttachments {
        node: world.nodes[1],
        detach: vec![victim.id],
        attach: vec![AttachRequest::new(victim.id, "thief", "app")],
    });
    attach(&mut world, 1, "db", |request| {
        request.replaces = Some(victim.id)
    });

    assert_eq!(world.state.attachments()[&victim.id], victim);
}

#[test]
fn members_follow_the_changes_of_their_service() {
    let (mut world, _) = swarm();
    let service = create_web(&mut world);
    let id = attach(&mut world, 0, "web-1", |request| {
        request.service = Some("web".into())
    })
    .id;
    let membership = |world: &World| {
        let member = &world.state.attachments()[&id];
        (member.service_id, member.ingress.is_some())
    };
    assert_eq!(membership(&world), (Some(service), false));

    world.update_service(service, |spec| spec.endpoint_spec = Some(port_8080()));
    assert_eq!(membership(&world), (Some(service), true));
    let elsewhere = assignment(&world.state, world.nodes[2]).unwrap();
    assert!(
        elsewhere.attachment(id).is_some(),
        "every node serves the port"
    );

    world.update_service(service, |spec| spec.task_template.networks.clear());
    assert_eq!(membership(&world), (None, false));

    world.ok(Operation::RemoveService { id: service });
    let impostor = world.create_service(web("web", 0, 8080, &["app"]));
    assert_eq!(membership(&world), (None, false));

    world.ok(Operation::RemoveService { id: impostor });
    let again = create_web(&mut world);
    assert_eq!(membership(&world), (Some(again), false));
    assert_eq!(world.state.audit(), Vec::<String>::new());
}

#[test]
fn an_attachment_keeps_the_names_that_it_had_first() {
    let (mut world, _) = swarm();
    let ledger = attach(&mut world, 1, "ledger", |request| {
        request.aliases = vec!["DB".into()]
    });

    let error = refused_service(&mut world, &web("db", 0, 0, &["app"]));
    assert!(error.contains("ledger (network app, node n2)"), "{error}");

    world.detach(ledger.id);
    world.create_service(web("db", 0, 0, &["app"]));
}

#[test]
fn an_alias_is_shared_in_either_order_and_gives_no_membership() {
    let (mut world, _) = swarm();
    let before = attach(&mut world, 1, "blog", |request| {
        request.aliases = vec!["db".into()]
    });

    let mut spec: ServiceSpec = serde_json::from_str(&web("shop_db", 0, 0, &["app"])).unwrap();
    spec.labels.insert("attachable".into(), "true".into());
    spec.task_template.networks[0].aliases = vec!["db".to_owned()];
    world.create_service(json!(spec));
    let after = attach(&mut world, 1, "wiki", |request| {
        request.aliases = vec!["db".into()]
    });

    for id in [before.id, after.id] {
        let attachment = &world.state.attachments()[&id];
        assert_eq!(attachment.interface.aliases[1..], ["db"]);
        assert_eq!(attachment.service_id, None);
    }
}

#[test]
fn an_optional_alias_never_gets_the_name_or_the_membership_of_a_service() {
    let (mut world, _) = swarm();
    let service = create_web(&mut world);

    let wiki = attach(&mut world, 1, "wiki", |request| {
        request.aliases = vec!["web".into(), "docs".into()];
        request.aliases_are_optional = true;
    });
    assert_eq!(wiki.interface.aliases, ["wiki", "docs"]);
    assert_eq!(wiki.service_id, None);

    world.ok(Operation::RemoveService { id: service });
    assert_eq!(world.state.attachments()[&wiki.id], wiki);
    create_web(&mut world);
}

#[test]
fn an_attachment_keeps_the_host_ports_that_it_had_first() {
    let (mut world, _) = swarm();
    let id = attach(&mut world, 1, "shop", |_| {}).id;
    let ports: BTreeSet<_> = [8080, 30_000, 30_001]
        .map(|port| (Protocol::Tcp, port))
        .into();
    let with_ports = AttachmentReport::new(ports, Readiness::Ready);
    assert_eq!(with_ports.host_ports.len(), 2);

    // Only its own node can report them.
    report(&mut world, 0, id, with_ports.clone());
    assert!(world.state.attachments()[&id].report.host_ports.is_empty());
    report(&mut world, 1, id, with_ports);

    let error = refused_service(&mut world, &web("blog", 0, 8080, &[]));
    assert!(error.contains("shop (network app, node n2)"), "{error}");

    let agent = json!({
        "Name": "agent", "Mode": {"Global": {}}, "TaskTemplate": {"ContainerSpec": {"Image": "hello"}},
        "EndpointSpec": {"Ports": [{"PublishMode": "host", "PublishedPort": 8080, "TargetPort": 80}]},
    });
    let error = refused_service(&mut world, &agent.to_string());
    assert!(error.contains("shop (network app, node n2)"), "{error}");

    let blog = world.create_service(web("blog", 0, 8081, &[]));
    world.update_service(blog, |spec| {
        spec.endpoint_spec.as_mut().unwrap().ports[0].published_port = 0;
    });
    let selected = &world.state.service(blog).unwrap().endpoint.ports[0];
    assert_eq!(selected.published_port, 30_002);
    assert_eq!(world.state.audit(), Vec::<String>::new());
}

#[test]
fn only_members_that_receive_connections_count_as_running() {
    let (mut world, _) = swarm();
    let service = create_web(&mut world);
    let ids = [0, 1, 2].map(|node| {
        attach(&mut world, node, "box", |request| {
            request.service = Some("web".into())
        })
        .id
    });

    let silent = AttachmentReport::new(BTreeSet::new(), Readiness::NotListening);
    report(&mut world, 1, ids[1], silent);
    world.set_node(world.nodes[2], NodeState::Down);

    let state = &world.state;
    let obstacles = ids.map(|id| state.member_obstacle(&state.attachments()[&id]));
    let expected = [
        None,
        Some("not listening on its ports"),
        Some("its node is down"),
    ];
    assert_eq!(obstacles, expected);

    let counts = state.replica_counts(state.service(service).unwrap());
    assert_eq!((counts.running, counts.desired), (1, 3));
}

#[test]
fn names_that_include_the_network_of_a_service_cannot_be_taken_anywhere() {
    let (mut world, _) = swarm();
    world.create_network(json!({"Name": "back"}));
    let service = world.create_service(web("shop_db", 0, 0, &["back"]));
    world.update_service(service, |spec| {
        spec.task_template.networks[0].aliases = vec!["db".to_owned()];
    });

    for name in ["shop_db.back", "db.back", "tasks.DB.back"] {
        let request = world.attach_request(name, "app");
        assert_refused(&mut world, 1, request, "belongs to service shop_db");
    }
    attach(&mut world, 1, "db", |_| {});
}

#[test]
fn a_name_is_reserved_only_in_the_networks_of_its_service_once_all_nodes_are_upgraded() {
    let (mut world, _) = swarm();
    world.create_network(json!({"Name": "back"}));
    world.create_service(web("redis", 0, 0, &["back"]));

    let mut mixed = world.clone();
    mixed.set_version_0_3();
    let request = mixed.attach_request("redis", "app");
    assert_refused(&mut mixed, 1, request, "belongs to service redis");

    let own = attach(&mut world, 1, "redis", |request| {
        request.aliases = vec!["tasks.redis".into()];
    });
    assert_eq!(own.interface.aliases, ["redis", "tasks.redis"]);
}

#[test]
fn a_later_service_shares_the_name_of_a_container_until_it_joins_that_network() {
    let (mut world, _) = swarm();
    world.create_network(json!({"Name": "back"}));
    let own = attach(&mut world, 1, "redis", |_| {});

    let id = world.create_service(web("redis", 0, 0, &["back"]));
    assert_eq!(world.state.attachments()[&own.id], own);

    let service = world.state.service(id).unwrap().clone();
    let mut spec = Box::new(service.spec);
    spec.task_template.networks.push(NetworkTarget::new("app"));
    let error = world.refused(Operation::UpdateService {
        id,
        version: service.meta.version,
        spec,
        rollback: false,
    });
    assert!(error.contains("in use by redis (network app"), "{error}");
}

#[test]
fn a_service_without_an_image_gets_no_tasks() {
    let (mut world, _) = swarm();
    let id = create_web(&mut world);

    let service = world.state.service(id).unwrap().clone();
    let mut spec = Box::new(service.spec);
    spec.mode = serde_json::from_value(json!({"Replicated": {"Replicas": 1}})).unwrap();
    let error = world.refused(Operation::UpdateService {
        id,
        version: service.meta.version,
        spec,
        rollback: false,
    });
    assert!(error.contains("has no image"), "{error}");
}

#[test]
fn a_full_subnet_is_refused_and_a_removed_node_frees_it() {
    let (mut world, _) = swarm();
    let ipam = json!({"Config": [{"Subnet": "10.7.0.0/29"}]});
    world.create_network(json!({"Name": "small", "Attachable": true, "IPAM": ipam}));
    for name in ["a", "b", "c", "d"] {
        attach(&mut world, 1, name, |request| {
            request.network = "small".into()
        });
    }

    let request = world.attach_request("e", "small");
    assert_refused(
        &mut world,
        1,
        request,
        "network small has no free IPv4 address",
    );

    let id = world.nodes[1];
    world.ok(Operation::RemoveNode { id, force: true });
    assert!(world.state.attachments().is_empty());
    assert_eq!(world.state.audit(), Vec::<String>::new());
}

#[test(slow)]
fn a_node_has_at_most_4096_attachments_with_ordinary_names() {
    let mut world = large_swarm();
    let (count, error) = fill_node(&mut world, 4, 40);
    assert_eq!(count, 4096);
    assert!(error.contains("4096 attachments"), "{error}");
}

#[test]
fn the_names_of_a_nodes_attachments_are_limited_in_bytes() {
    for (alias_len, expected) in [(253, 100..120), (30, 500..600), (2, 900..1000)] {
        let mut world = large_swarm();
        let (count, error) = fill_node(&mut world, 64, alias_len);
        assert!(expected.contains(&count), "{count} with {alias_len} bytes");
        assert!(error.contains("names and aliases"), "{error}");

        attach(&mut world, 1, "neighbour", |_| {});
    }
}

#[test]
fn the_host_ports_of_a_nodes_attachments_are_limited() {
    let mut world = large_swarm();
    let ports = BTreeSet::from_iter((1..=128).map(|number| (Protocol::Tcp, 2 * number)));
    let scattered = AttachmentReport::new(ports, Readiness::Ready);
    for number in 0..150 {
        let id = attach(&mut world, 0, &format!("w{number}"), |_| {}).id;
        report(&mut world, 0, id, scattered.clone());
    }

    let attachments = world.state.attachments().values();
    let ranges = attachments.map(|attachment| attachment.report.host_ports.len());
    assert_eq!(ranges.sum::<usize>(), 16_384);
}

fn large_swarm() -> World {
    let mut world = World::new(2);
    let ipam = json!({"Config": [{"Subnet": "10.9.0.0/16"}]});
    world.create_network(json!({"Name": "app", "Attachable": true, "IPAM": ipam}));
    world
}

/// Attaches workloads to the first node until one is refused. Returns their number and the reason.
fn fill_node(world: &mut World, aliases: usize, alias_len: usize) -> (usize, String) {
    loop {
        let mut attach = Vec::new();
        for _ in 0..AttachRequest::MAX_PER_OPERATION {
            let id = TaskId::from_random(world.bits());
            let mut request = AttachRequest::new(id, id.as_str(), "app");
            request.aliases =
                Vec::from_iter((0..aliases).map(|alias| format!("{alias:0alias_len$}")));
            attach.push(request);
        }

        let update = Operation::UpdateAttachments {
            node: world.nodes[0],
            detach: Vec::new(),
            attach,
        };
        if let ReplyValue::Refused(refused) = world.ok(update).value
            && let Some((_, error)) = refused.first()
        {
            return (world.state.attachments().len(), error.message.clone());
        }
    }
}

/// Three nodes, and the network `app` with IPv4 and IPv6.
fn swarm() -> (World, NetworkId) {
    let mut world = World::new(3);
    let ipam = json!({"Config": [{"Subnet": "10.9.0.0/24"}, {"Subnet": "fd00:9::/64"}]});
    let spec = json!({"Name": "app", "Attachable": true, "EnableIPv6": true, "IPAM": ipam});
    let app = world.create_network(spec);
    (world, app)
}

fn report(world: &mut World, node: usize, id: TaskId, report: AttachmentReport) {
    world.ok(Operation::ReportAttachments {
        node: world.nodes[node],
        reports: vec![(id, report)],
    });
}

fn refused_service(world: &mut World, spec: &str) -> String {
    let id = ServiceId::from_random(world.bits());
    let spec = serde_json::from_str(spec).unwrap();
    world.refused(Operation::CreateService { id, spec })
}

fn create_web(world: &mut World) -> ServiceId {
    let mut spec = ServiceSpec::without_tasks("web");
    spec.task_template.networks.push(NetworkTarget::new("app"));
    world.create_service(serde_json::to_string(&spec).unwrap())
}

fn port_8080() -> EndpointSpec {
    let mut port = PortConfig::default();
    port.published_port = 8080;
    port.target_port = 80;
    EndpointSpec {
        ports: vec![port],
        ..EndpointSpec::default()
    }
}

fn attach(
    world: &mut World,
    node: usize,
    name: &str,
    change: impl FnOnce(&mut AttachRequest),
) -> AttachmentGrant {
    let mut request = world.attach_request(name, "app");
    change(&mut request);
    world.attach(world.nodes[node], request).unwrap()
}

fn assert_refused(world: &mut World, node: usize, request: AttachRequest, cause: &str) {
    let before = world.state.clone();
    let error = world.attach(world.nodes[node], request).unwrap_err();

    assert!(error.message.contains(cause), "{cause:?} is not in {error}");
    assert_eq!(world.state.attachments(), before.attachments(), "{cause}");
    assert_eq!(world.state.nodes(), before.nodes(), "{cause}");
    assert_eq!(
        world.state.ipam().release_seq(),
        before.ipam().release_seq(),
        "{cause}"
    );
    assert_eq!(world.state.audit(), Vec::<String>::new(), "{cause}");
}

fn addresses_of(attachment: &AttachmentGrant) -> Vec<IpAddr> {
    attachment
        .interface
        .addresses
        .iter()
        .map(|address| address.addr())
        .collect()
}

fn addrs(texts: &[&str]) -> Vec<IpAddr> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}
