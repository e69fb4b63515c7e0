//! Errors have Docker's texts, and change no object.

use std::time::Duration;

use swarm_state::object::Cluster;
use swarm_state::spec::{NodeRole, NodeState};
use swarm_state::{
    ClusterId, ConfigId, NetworkId, NewNode, NodeId, Operation, RequestErrorKind, SecretId,
    ServiceId, State, Timestamp,
};

use crate::support::{World, web};

#[test]
fn networks() {
    let mut world = World::new(1);
    let ingress = world.state.ingress().unwrap().id;
    let hello = world.create_network(r#"{"Name":"helloNet","Driver":"overlay"}"#);
    let mut refused = |body: &str| {
        let before = world.state.clone();
        let error = world.create_network_or(body).unwrap_err();
        assert_eq!(world.state.networks(), before.networks());
        error.message
    };
    assert_eq!(
        refused(r#"{"Name":"helloNet"}"#),
        "network with name helloNet already exists"
    );
    assert_eq!(
        refused(r#"{"Name":"bad/name"}"#),
        "rpc error: code = InvalidArgument desc = name must be valid as a DNS name component"
    );
    assert_eq!(
        refused(r#"{"Name":"my-ingress","Ingress":true}"#),
        format!(
            "rpc error: code = AlreadyExists desc = ingress network ({ingress}) is already present"
        )
    );
    assert_eq!(
        refused(r#"{"Name":"bad","IPAM":{"Config":[{"Subnet":"10.0.16.0/40"}]}}"#),
        "Invalid subnet 10.0.16.0/40 : invalid CIDR address: 10.0.16.0/40"
    );
    assert_eq!(
        refused(r#"{"Name":"overlap","IPAM":{"Config":[{"Subnet":"10.0.1.128/25"}]}}"#),
        "invalid pool request: Pool overlaps with other one on this address space: \
         10.0.1.128/25 overlaps 10.0.1.0/24 of network helloNet; 10.0.2.0/25 is free"
    );
    assert_eq!(
        refused(
            r#"{"Name":"gw","IPAM":{"Config":[{"Subnet":"10.9.0.0/24","Gateway":"10.8.0.1"}]}}"#
        ),
        "invalid network config:\ninvalid gateway 10.8.0.1: parent subnet 10.9.0.0/24 doesn't contain this address"
    );
    for (subnet, purpose) in [
        ("127.0.0.0/24", "loopback"),
        ("0.1.0.0/16", "unspecified"),
        ("169.254.7.0/24", "link-local"),
        ("192.0.0.0/2", "multicast"),
        ("fe80::/64", "link-local"),
        ("ff05::/64", "multicast"),
    ] {
        let body = format!(r#"{{"Name":"nowhere","IPAM":{{"Config":[{{"Subnet":"{subnet}"}}]}}}}"#);
        let text = format!(
            "invalid network config:\ninvalid subnet {subnet}: it contains {purpose} addresses"
        );
        assert_eq!(refused(&body), text);
    }
    let config = |config: &str| format!(r#"{{"Name":"gw","IPAM":{{"Config":[{config}]}}}}"#);
    assert_eq!(
        refused(&config(
            r#"{"Subnet":"10.9.0.0/28","Gateway":"10.9.0.1","AuxiliaryAddresses":{"a":"10.9.0.1"}}"#
        )),
        "invalid network config:\n10.9.0.1 is in use by the gateway; 10.9.0.2 is free"
    );
    assert_eq!(
        refused(&config(
            r#"{"Subnet":"10.9.0.0/32","AuxiliaryAddresses":{"a":"10.9.0.0"}}"#
        )),
        "invalid network config:\nno IPv4 address is left for the gateway"
    );
    let service = world.create_service(web("web", 1, 0, &["helloNet"]));
    let in_use = format!(
        "rpc error: code = FailedPrecondition desc = network {hello} is in use by service {service}"
    );
    assert_eq!(
        world.refused(Operation::RemoveNetwork { id: hello }),
        in_use
    );
    let next = world.create_network(r#"{"Name":"after"}"#);
    assert_eq!(
        world.state.network(next).unwrap().vni.get(),
        4098,
        "the refused ones took no VNI"
    );
}

#[test]
fn services() {
    let mut world = World::new(1);
    let hello = world.create_service(web("helloworld", 2, 8080, &[]));
    let mut refused = |body: &str| {
        let before = world.state.clone();
        let id = ServiceId::from_random(world.bits());
        let text = world.refused(Operation::CreateService {
            id,
            spec: Box::new(serde_json::from_str(body).unwrap()),
        });
        assert_eq!(world.state.services(), before.services());
        text
    };
    assert_eq!(
        refused(&web("web2", 1, 8080, &[])),
        format!(
            "rpc error: code = InvalidArgument desc = port '8080' is already in use by service 'helloworld' ({hello}) as an ingress port"
        )
    );
    assert_eq!(
        refused(&web("rr2", 1, 9090, &[]).replace("\"vip\"", "\"dnsrr\"")),
        "rpc error: code = InvalidArgument desc = EndpointSpec: port published with ingress mode can't be used with dnsrr mode"
    );
    assert_eq!(
        refused(&web("helloworld", 1, 0, &[])),
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service helloworld already exists"
    );
    assert_eq!(
        refused(&web("web", 1, 0, &["nope"])),
        "network nope not found"
    );
    assert_eq!(
        refused(&web("web", 1, 0, &["ingress"])),
        "rpc error: code = InvalidArgument desc = Service cannot be explicitly attached to the ingress network \"ingress\""
    );
    assert_eq!(
        refused(r#"{"Name":"x","TaskTemplate":{"ContainerSpec":{}}}"#),
        "rpc error: code = InvalidArgument desc = ContainerSpec: image reference must be provided"
    );
    assert_eq!(
        refused(
            r#"{"Name":"x","TaskTemplate":{"ContainerSpec":{"Image":"i"},"Placement":{"Constraints":["node"]}}}"#
        ),
        "rpc error: code = InvalidArgument desc = constraint expected one operator from ==, !="
    );
    assert_eq!(
        world.state.find_service("nope").unwrap_err().message,
        "service nope not found"
    );
}

#[test]
fn updates_need_the_current_version() {
    let mut world = World::new(1);
    let id = world.create_service(web("web", 1, 0, &[]));
    let service = world.state.service(id).unwrap().clone();
    let spec = || Box::new(service.spec.clone());
    let version = service.meta.version;
    let stale = Operation::UpdateService {
        id,
        version: version - 1,
        spec: spec(),
        rollback: false,
    };
    let rejection = world.apply(stale).unwrap_err();
    assert_eq!(
        rejection.message,
        "rpc error: code = Unknown desc = update out of sequence"
    );
    assert_eq!(
        (rejection.kind, rejection.kind.http_status()),
        (RequestErrorKind::OutOfSequence, 500)
    );
    let mut renamed = spec();
    renamed.name = "other".to_owned();
    let text = world.refused(Operation::UpdateService {
        id,
        version,
        spec: renamed,
        rollback: false,
    });
    assert_eq!(
        text,
        "rpc error: code = Unimplemented desc = renaming services is not supported"
    );
    let mut global = spec();
    global.mode = serde_json::from_str(r#"{"Global":{}}"#).unwrap();
    let text = world.refused(Operation::UpdateService {
        id,
        version,
        spec: global,
        rollback: false,
    });
    assert_eq!(
        text,
        "rpc error: code = Unimplemented desc = service mode change is not allowed"
    );
    let text = world.refused(Operation::UpdateService {
        id,
        version,
        spec: spec(),
        rollback: true,
    });
    assert_eq!(
        text,
        format!(
            "rpc error: code = FailedPrecondition desc = service {id} does not have a previous spec"
        )
    );
}

#[test]
fn changes_of_the_status_do_not_conflict_with_updates() {
    let mut world = World::new(1);
    let service = world.create_service(web("web", 1, 0, &[]));
    world.settle();
    world.update_service(service, |spec| spec.task_template.force_update += 1);
    let read = world.state.service(service).unwrap().clone();
    let node = world.state.node(world.nodes[0]).unwrap().clone();
    world.run_for(Duration::from_secs(60));
    let now = world.state.service(service).unwrap();
    assert!(
        now.meta.version > read.meta.version,
        "the status of the update has changed"
    );
    let (id, version) = (service, read.meta.version);
    let update = Operation::UpdateService {
        id,
        version,
        spec: Box::new(read.spec),
        rollback: false,
    };
    world.ok(update.clone());
    assert_eq!(
        world.apply(update).unwrap_err().kind,
        RequestErrorKind::OutOfSequence
    );

    world.set_node(node.id, NodeState::Disconnected);
    let update = Operation::UpdateNode {
        id: node.id,
        version: node.meta.version,
        spec: node.spec,
    };
    world.ok(update.clone());
    assert_eq!(
        world.apply(update).unwrap_err().kind,
        RequestErrorKind::OutOfSequence
    );
}

#[test]
fn published_ports_need_the_ingress_network() {
    let mut world = World::new(2);
    let ingress = world.state.ingress().unwrap().id;
    world.ok(Operation::RemoveNetwork { id: ingress });
    let id = ServiceId::from_random(world.bits());
    let spec = Box::new(serde_json::from_str(&web("web", 1, 80, &[])).unwrap());
    assert_eq!(
        world.refused(Operation::CreateService { id, spec }),
        "rpc error: code = FailedPrecondition desc = service needs ingress network, but no ingress network is present"
    );
    let new = world.create_network(r#"{"Name":"my-ingress","Ingress":true}"#);
    assert!(
        world
            .state
            .nodes()
            .values()
            .all(|node| node.address(new).is_some())
    );
}

#[test]
fn nodes() {
    let mut world = World::new(2);
    let (manager, worker) = (world.nodes[0], world.nodes[1]);
    let node = world.state.node(manager).unwrap();
    let (version, mut spec) = (node.meta.version, node.spec.clone());
    spec.role = NodeRole::Worker;
    assert_eq!(
        world.refused(Operation::UpdateNode {
            id: manager,
            version,
            spec
        }),
        "rpc error: code = FailedPrecondition desc = attempting to demote the last manager of the swarm"
    );
    assert_eq!(
        world.refused(Operation::RemoveNode {
            id: worker,
            force: false
        }),
        format!(
            "rpc error: code = FailedPrecondition desc = node {worker} is not down and can't be removed"
        )
    );
    let text = world.refused(Operation::RemoveNode {
        id: manager,
        force: true,
    });
    assert!(
        text.ends_with("It must be demoted to worker before removal"),
        "{text}"
    );
    world.set_node(worker, NodeState::Down);
    world.ok(Operation::RemoveNode {
        id: worker,
        force: false,
    });
    let again = NewNode {
        id: worker,
        role: NodeRole::Worker,
        availability: Default::default(),
        hostname: String::new(),
        addr: None,
        networks: Box::default(),
    };
    assert!(
        world
            .refused(Operation::JoinNode { node: again })
            .contains("was removed from the swarm")
    );
    assert_eq!(
        world.state.find_node("nope").unwrap_err().message,
        "node nope not found"
    );
    assert_eq!(world.state.find_node("n1").unwrap().id, manager);
}

#[test]
fn secrets_and_configs() {
    let mut world = World::new(1);
    let (secret, config) = (
        SecretId::from_random([1; 16]),
        ConfigId::from_random([2; 16]),
    );
    let spec = |name: &str| {
        serde_json::from_str(&format!(r#"{{"Name":"{name}","Data":"aGkK"}}"#)).unwrap()
    };
    world.ok(Operation::CreateSecret {
        id: secret,
        spec: spec("sec_s1"),
    });
    let twice = Operation::CreateSecret {
        id: SecretId::from_random([3; 16]),
        spec: spec("sec_s1"),
    };
    assert_eq!(
        world.refused(twice),
        "rpc error: code = AlreadyExists desc = secret sec_s1 already exists"
    );
    let file = r#"{"Name":"cfg","Data":"aGkK"}"#;
    world.ok(Operation::CreateConfig {
        id: config,
        spec: serde_json::from_str(file).unwrap(),
    });
    let body = serde_json::json!({"Name": "sec_web", "TaskTemplate": {"ContainerSpec": {"Image": "i",
        "Secrets": [{"SecretID": secret, "SecretName": "sec_s1"}], "Configs": [{"ConfigID": config, "ConfigName": "cfg"}]}}});
    world.create_service(body.to_string());
    assert_eq!(
        world.refused(Operation::RemoveSecret { id: secret }),
        "rpc error: code = InvalidArgument desc = secret 'sec_s1' is in use by the following service: sec_web"
    );
    assert!(
        world
            .refused(Operation::RemoveConfig { id: config })
            .contains("config 'cfg' is in use")
    );
    world.settle();
    let assignment = swarm_state::assignment(&world.state, world.nodes[0]).unwrap();
    assert_eq!((assignment.secrets.len(), assignment.configs.len()), (1, 1));
    assert!(
        !format!("{:?}", assignment.secrets).contains("aGkK"),
        "secrets do not appear in logs"
    );
}

#[test]
fn the_cluster_is_created_first_and_only_once() {
    let mut state = State::new();
    let operation = Operation::RemoveService {
        id: ServiceId::from_random([1; 16]),
    };
    let rejection = state
        .apply(1, &operation.at(Timestamp::default()))
        .unwrap_err();
    assert!(
        rejection
            .message
            .starts_with("This node is not a swarm manager."),
        "{rejection}"
    );
    assert_eq!(rejection.kind.http_status(), 503);
    let mut world = World::new(1);
    let node = NewNode {
        id: NodeId::from_random([1; 16]),
        role: NodeRole::Manager,
        availability: Default::default(),
        hostname: String::new(),
        addr: None,
        networks: Box::default(),
    };
    let cluster = Box::new(Cluster::new(ClusterId::from_random([1; 16])));
    let again = Operation::InitCluster {
        cluster,
        node,
        ingress: NetworkId::from_random([1; 16]),
    };
    assert!(
        world
            .refused(again)
            .starts_with("This node is already part of a swarm.")
    );
}

#[test]
fn prefixes_must_be_unique() {
    let mut world = World::new(1);
    let ids =
        [[1; 16], [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2]].map(ServiceId::from_random);
    for (id, name) in ids.iter().zip(["a", "b"]) {
        let spec = Box::new(serde_json::from_str(&web(name, 1, 0, &[])).unwrap());
        world.ok(Operation::CreateService { id: *id, spec });
    }
    let common = &ids[0].as_str()[..10];
    let text = world.state.find_service(common).unwrap_err().message;
    assert_eq!(
        text,
        format!("service {common} is ambiguous (2 matches found)")
    );
    assert_eq!(
        world.state.find_service(ids[0].as_str()).unwrap().spec.name,
        "a"
    );
    assert_eq!(world.state.find_service("b").unwrap().id, ids[1]);
}

/// The log keeps an entry for ever, and a manager that cannot read one stops.
#[test]
fn unknown_fields_that_cannot_be_read_again() {
    let nested = format!("{}1{}", "[".repeat(110), "]".repeat(110));
    for value in [nested.as_str(), "9.91106920748276e-30"] {
        let spec = serde_json::from_str(&format!(r#"{{"Unknown":{value}}}"#)).unwrap();
        let id = NodeId::from_random([1; 16]);
        let operation = Operation::UpdateNode {
            id,
            version: 1,
            spec,
        };
        assert!(
            operation.at(Timestamp::default()).to_entry().is_err(),
            "{value}"
        );
    }
}
