//! The labels of access policies.

use std::{collections::BTreeSet, time::Duration};

use serde_json::{Value, json};
use swarm_state::object::{AttachmentReport, NetworkAttachment};
use swarm_state::spec::{NodeRole, PolicyDefault};
use swarm_state::{Operation, ServiceId, Version, assignment};

use crate::support::{World, web};

#[test]
fn a_label_that_looks_like_ours_works_or_is_rejected() {
    let ours = "allow-from=api policy-mode=audit publish-on=lo virtual-ip=10.5.0.9 loopback-only= \
        audit-allow-from=api audit-allow-to=none audit-publish-from=none";
    let misspelled = "publish_on=lo Publish-On=lo published-on=lo allowed-from=api allowFrom=api allow:from=api \
        published-from=none deny-from=api swarm.allow-from=api com.docker.swarm.allow_to=none \
        policy.allow-to=none allow-from:api= allow-from.2=api virtual_ip=x task-address=10.0.0.9 \
        lb_policy=x lb-polcy=prefer-local policy_mode=audit policy=audit \
        default-policy=closed policy_default=closed default-deny=true policy=closed closed=true \
        policy-default=deny policy-default= audit_allow_to=none audit-allow-from=./api \
        allow-from-audit=api audit-from=api publish-from.audit=none audit-allow-to=api:http";
    let foreign = "team=shop db-policy=daily backup-policy=daily published-on=2025-01-31 vip=true \
        caddy.reverse_proxy.lb_policy=first traefik.allow-from=x allowed-users=x mode=audit \
        com.docker.stack.namespace=shop com.docker.compose.service=api service=api \
        audit=true audit-to=ops@example.com";

    let mut world = World::new(1);
    world.create_network(json!({"Name": "net", "IPAM": {"Config": [{"Subnet": "10.5.0.0/24"}]}}));
    let id = world.create_service(service("db", &json!({}), &["net"]));
    let version = world.state.service(id).unwrap().meta.version;
    for (labels, expected) in [
        (ours, [true, false, false]),
        (
            "policy-default=closed policy-default=open",
            [false, false, true],
        ),
        (misspelled, [false; 3]),
        (foreign, [true; 3]),
    ] {
        for label in labels.split(' ') {
            let (key, value) = label.split_once('=').unwrap();
            let update = |pointer| {
                let mut spec = service("db", &json!({}), &["net"]);
                spec.pointer_mut(pointer).unwrap()["Labels"][key] = json!(value);
                let spec = serde_json::from_value(spec).unwrap();
                Operation::UpdateService {
                    id,
                    version,
                    spec,
                    rollback: false,
                }
            };
            let network = Operation::CreateNetwork {
                id: swarm_state::NetworkId::from_random(world.bits()),
                spec: serde_json::from_value(json!({"Name": "new", "Labels": {key: value}}))
                    .unwrap(),
            };

            let operations = [update(""), update("/TaskTemplate/ContainerSpec"), network];
            let accepted = operations.map(|operation| world.clone().apply(operation).is_ok());
            assert_eq!(accepted, expected, "{label}");
        }
    }
}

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
fn the_policy_stays_closed_when_a_client_is_removed_while_a_manager_is_joining() {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "net"}));
    let mut labels = json!({"com.docker.stack.namespace": "shop"});
    let own = world.create_service(service("shop_api", &labels, &["net"]));
    world.create_service(web("api", 1, 0, &["net"]));
    labels["allow-from"] = json!("api:80");
    let db = world.create_service(service("shop_db", &labels, &["net"]));
    world.settle();

    let manager = world.begin_join(NodeRole::Manager);
    world.ok(Operation::RemoveService { id: own });
    assert_eq!(assigned_clients(&world, db), "shop_api:80/tcp");

    let stopping = assignment(&world.state, world.nodes[0]).unwrap();
    assert_eq!(stopping.service(own).unwrap().virtual_ips.len(), 1);

    world.register(manager, Version::current()).unwrap();
    world.settle();
    assert_eq!(assigned_clients(&world, db), "shop_api:80/tcp");
}

#[test]
fn a_name_means_the_same_whichever_services_come_and_go() {
    for order in [["api", "shop_api"], ["shop_api", "api"]] {
        let mut world = World::new(1);
        world.create_network(json!({"Name": "net"}));
        let labels = json!({"allow-from": "api:80, /api:81", "com.docker.stack.namespace": "shop"});
        let db = world.create_service(service("shop_db", &labels, &["net"]));
        world.settle();
        let task = world.running(db)[0].id;

        let meaning = "shop_api:80/tcp, api:81/tcp";
        assert_eq!(assigned_clients(&world, db), meaning);

        let mut clients = Vec::new();
        for name in order {
            clients.push(world.create_service(web(name, 1, 0, &["net"])));
            world.settle();
            assert_eq!(assigned_clients(&world, db), meaning);
        }

        for id in clients {
            assert_eq!(clients_after(&mut world, db, "none", false), "none");
            world.ok(Operation::RemoveService { id });
            assert_eq!(clients_after(&mut world, db, "none", true), meaning);
        }
        assert_eq!(world.running(db)[0].id, task);
    }
}

#[test]
fn lists_to_audit_reach_the_nodes_with_full_names() {
    let mut world = World::new(1);
    let labels = json!({
        "com.docker.stack.namespace": "shop", "allow-from": "api", "audit-allow-from": "api:80",
    });
    world.create_service(service("shop_db", &labels, &[]));
    world.settle();

    let task = assignment(&world.state, world.nodes[0]).unwrap().tasks[0].clone();
    let sent = serde_json::to_value(&task).unwrap();
    assert_eq!(sent["access"]["allow_from"], "shop_api");
    assert_eq!(sent["access"]["audit_allow_from"], "shop_api:80/tcp");
    assert_eq!(serde_json::from_value(sent).ok(), Some(task));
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

#[test]
fn the_tasks_of_a_removed_service_stay_known_until_they_have_exited() {
    let mut world = World::new(2);
    world.create_network(json!({"Name": "net"}));
    world.create_service(web("db", 2, 0, &["net"]));
    let id = world.create_service(web("api", 1, 8080, &["net"]));
    world.settle();

    world.ok(Operation::RemoveService { id });
    for node in &world.nodes {
        let assignment = assignment(&world.state, *node).unwrap();
        let api = assignment.service(id).unwrap();
        assert_eq!((api.name.as_str(), api.tasks.len()), ("api", 1));
        assert!(api.is_removed && api.ports.is_empty());
        assert!(!api.virtual_ips.is_empty());
    }

    world.settle();
    assert_eq!(
        assignment(&world.state, world.nodes[0])
            .unwrap()
            .service(id),
        None
    );
}

#[test]
fn a_suggested_name_admits_exactly_the_client_that_was_observed() {
    let mut world = World::new(1);
    world.create_network(json!({"Name": "net"}));
    let in_stack = |stack| json!({"com.docker.stack.namespace": stack});
    let db = world.create_service(service("shop_db", &in_stack("shop"), &["net"]));
    let plain = world.create_service(service("api", &json!({}), &[]));
    for (name, stack) in [
        ("shop_api", "shop"),
        ("shop_none", "shop"),
        ("edge_proxy", "edge"),
        ("shop_edge_proxy", "shop_edge"),
    ] {
        world.create_service(service(name, &in_stack(stack), &[]));
    }

    for (client, entry) in [
        ("shop_api", "api"),
        ("api", "/api"),
        ("shop_none", "/shop_none"),
        ("edge_proxy", "/edge_proxy"),
        ("shop_edge_proxy", "/shop_edge_proxy"),
        ("swarm.host", "swarm.host"),
    ] {
        let state = &world.state;
        let suggested = [db, plain].map(|id| state.name_for_policy(&state.services()[&id], client));
        assert_eq!(suggested, [entry, client]);
        assert_eq!(clients_after(&mut world, db, entry, false), client);
    }
}

#[test]
fn a_name_in_the_own_stack_never_admits_another_stacks_service() {
    let in_stack = |stack| json!({"com.docker.stack.namespace": stack});
    for entry in ["edge_proxy", "./edge_proxy"] {
        let mut world = World::new(1);
        let mut labels = in_stack("shop");
        labels["allow-from"] = json!(entry);
        let db = world.create_service(service("shop_db", &labels, &[]));

        let clients = |world: &World| {
            let assignment = assignment(&world.state, world.nodes[0]).unwrap();
            let policy = &assignment.task(world.running(db)[0].id).unwrap().access;
            policy.allow_from.as_ref().unwrap().to_string()
        };

        for (stack, expected) in [("shop", "shop_edge_proxy"), ("shop_edge", "none")].repeat(2) {
            let id = world.create_service(service("shop_edge_proxy", &in_stack(stack), &[]));
            world.settle();
            assert_eq!(clients(&world), expected, "{entry} with {stack}");

            world.ok(Operation::RemoveService { id });
            assert_eq!(clients(&world), expected, "{entry} while {stack} stops");
            world.settle();
        }
    }
}

#[test]
fn the_removal_of_a_network_waits_only_for_tasks_that_are_stopping() {
    let mut world = World::new(1);
    let network = world.create_network(json!({"Name": "net"}));
    let id = world.create_service(web("api", 1, 0, &["net"]));
    world.settle();
    assert_eq!(world.state.grace_period_in(network), None);

    world.ok(Operation::RemoveService { id });
    assert_eq!(
        world.state.grace_period_in(network),
        Some(Duration::from_secs(10))
    );
    world.settle();
    assert_eq!(world.state.grace_period_in(network), None);
}

#[test]
fn a_reused_address_has_a_new_mac_address_where_policies_rely_on_it() {
    for (labels, distinct) in [(json!({}), 1), (json!({"allow-from": "api"}), 3)] {
        let mut world = World::new(1);
        let ipam = json!({"Config": [{"Subnet": "10.5.0.0/24"}]});
        world.create_network(json!({"Name": "net", "Attachable": true, "IPAM": ipam}));
        world.create_service(service("db", &labels, &["net"]));

        let mut macs = BTreeSet::new();
        for name in ["api", "intruder"] {
            let id = world.create_service(service(
                name,
                &json!({"task-addresses": "10.5.0.99"}),
                &["net"],
            ));
            world.settle();
            macs.insert(world.running(id)[0].networks[0].mac);

            // No node acknowledges the release, so the quarantine simply expires.
            world.ok(Operation::RemoveService { id });
            world.run_for(Duration::from_secs(3600));
        }

        let mut request = world.attach_request("container", "net");
        request.addresses.push([10, 5, 0, 99].into());
        macs.insert(world.attach(world.nodes[0], request).unwrap().interface.mac);

        assert_eq!(macs.len(), distinct, "{labels}");
        assert!(
            macs.iter()
                .all(|mac| NetworkAttachment::is_generated_mac(*mac, [10, 5, 0, 99].into()))
        );
    }
}

#[test]
fn an_update_or_a_rollback_that_lifts_a_policy_says_so() {
    let mut world = World::new(1);
    let id = world.create_service(service("db", &json!({}), &[]));

    for (labels, rollback, lifted) in [
        (json!({"allow-from": "api"}), false, None),
        (json!({"allow-from": "api"}), true, Some("allow-from")),
        (
            json!({"allow-from": "api", "allow-to": "none"}),
            false,
            None,
        ),
        (json!({"allow-from": "web"}), false, Some("allow-to")),
        (
            json!({"allow-from": "web", "policy-mode": "audit"}),
            false,
            Some("allow-from"),
        ),
    ] {
        let version = world.state.service(id).unwrap().meta.version;
        let spec = serde_json::from_value(service("db", &labels, &[])).unwrap();
        let reply = world.ok(Operation::UpdateService {
            id,
            version,
            spec,
            rollback,
        });

        let expected = lifted.map_or("Done".to_owned(), |label| format!("restricted by {label};"));
        assert!(
            format!("{:?}", reply.value).contains(&expected),
            "{reply:?}"
        );
        assert_eq!(reply.changes[0].details[0].0, "policy");
    }
}

#[test]
fn mac_addresses_also_protect_the_policy_of_an_attachment() {
    let mut world = World::new(1);
    let node = world.nodes[0];
    world.create_network(json!({"Name": "net", "Attachable": true}));

    let has_bound_mac = |world: &mut World, name: &str| {
        let id = world.create_service(web(name, 1, 0, &["net"]));
        world.settle();
        !world.running(id)[0].networks[0]
            .mac
            .to_string()
            .starts_with("02:42")
    };

    // A member keeps the policy of its removed service.
    let labels = json!({"attachable": "true", "allow-from": "api"});
    let db = world.create_service(service("db", &labels, &["net"]));
    let mut request = world.attach_request("member", "net");
    request.service = Some("db".to_owned());
    let member = world.attach(node, request).unwrap().id;
    world.ok(Operation::RemoveService { id: db });
    assert!(has_bound_mac(&mut world, "first"));

    world.ok(Operation::UpdateAttachments {
        node,
        detach: vec![member],
        attach: Vec::new(),
    });
    let request = world.attach_request("standalone", "net");
    let id = world.attach(node, request).unwrap().id;
    assert!(!has_bound_mac(&mut world, "second"));

    let report = AttachmentReport {
        has_allow_from: true,
        ..AttachmentReport::default()
    };
    world.ok(Operation::ReportAttachments {
        node,
        reports: vec![(id, report)],
    });
    assert!(has_bound_mac(&mut world, "third"));

    world.ok(Operation::Reserve {
        node,
        dormant: vec![id],
        spares: Vec::new(),
    });
    assert!(has_bound_mac(&mut world, "fourth"));
}

#[test]
fn groups_and_the_host_get_no_prefix_in_a_stack() {
    let mut world = World::new(1);
    let list = "/api, ./api, ./*, edge/*, swarm.host, *";
    let labels = json!({"allow-from": list, "com.docker.stack.namespace": "shop"});
    let db = world.create_service(service("shop_db", &labels, &[]));
    world.create_service(web("shop_api", 1, 0, &[]));

    let db = world.state.service(db).unwrap();
    let clients = world.state.access_of(db).allow_from.unwrap();
    assert_eq!(
        clients.to_string(),
        "api, shop_api, shop/*, edge/*, swarm.host, *"
    );
    assert_eq!(world.state.unknown_clients(db), ["api", "edge/*"]);
}

fn clients_after(world: &mut World, id: ServiceId, list: &str, rollback: bool) -> String {
    let known = world.state.service(id).unwrap();
    let (version, mut spec) = (known.meta.version, Box::new(known.spec.clone()));
    spec.labels.insert("allow-from".into(), list.into());
    world.ok(Operation::UpdateService {
        id,
        version,
        spec,
        rollback,
    });
    world.settle();
    assigned_clients(world, id)
}

/// The `allow-from` that the first node enforces for a service.
fn assigned_clients(world: &World, id: ServiceId) -> String {
    let assignment = assignment(&world.state, world.nodes[0]).unwrap();
    let policy = &assignment.task(world.running(id)[0].id).unwrap().access;
    assert_eq!(*policy, assignment.service(id).unwrap().access);
    policy.allow_from.as_ref().unwrap().to_string()
}

#[test]
fn an_audited_service_is_never_passed_off_as_closed() {
    let mut world = World::new(1);
    let labels = json!({"com.docker.stack.namespace": "shop"});
    let network = world.create_network(json!({"Name": "net", "Labels": labels}));
    let audit = json!({"policy-mode": "audit"});
    world.create_service(service("audited", &audit, &["net"]));
    world.create_service(service("plain", &json!({}), &["net"]));

    let reply = world.ok(Operation::SetPolicyDefault {
        id: network,
        default: PolicyDefault::Closed,
    });
    for expected in ["audited admits everyone", "all others: plain", "stack file"] {
        assert!(format!("{:?}", reply.value).contains(expected), "{reply:?}");
    }

    let id = ServiceId::from_random(world.bits());
    let spec = serde_json::from_value(service("new", &audit, &["net"])).unwrap();
    let reply = world.ok(Operation::CreateService { id, spec });
    assert!(format!("{:?}", reply.value).contains("new admits everyone"));
}

#[test]
fn a_closed_network_closes_its_services_and_says_when_that_ends() {
    let mut world = World::new(1);
    let network =
        world.create_network(json!({"Name": "net", "Labels": {"policy-default": "closed"}}));
    world.create_network(json!({"Name": "other"}));
    let id = world.create_service(service("db", &json!({}), &["net", "other"]));

    let neighbour = world.create_service(web("neighbour", 1, 0, &["other"]));
    world.settle();
    assert_eq!(
        world.running(neighbour)[0].networks[0].mac.octets()[0],
        0x0e
    );

    for (labels, network, expected) in [
        (json!({"allow-from": "api"}), "net", "Done"),
        (json!({}), "net", "admits nobody"),
        (json!({}), "other", "restricted by a closed network"),
        (json!({}), "net", "Done"),
        (
            json!({"policy-mode": "audit"}),
            "net",
            "restricted by a closed network",
        ),
        (json!({}), "other", "no longer audited"),
        (json!({"policy-mode": "audit"}), "net", "admits everyone"),
        (json!({}), "net", "Done"),
    ] {
        let reply = world.ok(Operation::UpdateService {
            id,
            version: world.state.service(id).unwrap().meta.version,
            spec: serde_json::from_value(service("db", &labels, &[network])).unwrap(),
            rollback: false,
        });
        assert!(format!("{:?}", reply.value).contains(expected), "{reply:?}");
    }

    let reply = world.ok(Operation::SetPolicyDefault {
        id: network,
        default: PolicyDefault::Open,
    });
    assert!(reply.changes[1].policy_warning().is_some());
}

fn service(name: &str, labels: &Value, networks: &[&str]) -> Value {
    let mut spec: Value = serde_json::from_str(&web(name, 1, 0, networks)).unwrap();
    spec["Labels"] = labels.clone();
    spec
}
