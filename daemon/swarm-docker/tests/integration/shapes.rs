//! Objects of a simulated swarm have the same JSON as those that were recorded from Docker.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use swarm_api::{ConfigView, NetworkView, SecretView, ServiceView, TaskView};
use swarm_docker::view::{node_view, swarm_settings, swarm_with_tokens};
use swarm_node::unstable::ManagerHealth;
use swarm_state::spec::NetworkTarget;
use swarm_state::{ConfigId, Operation, SecretId, ServiceId, assignment};

use crate::support::{KEY_BYTES, World, recorded, recorded_cluster};

#[test]
fn the_swarm_equals_the_recorded_one() {
    let world = recorded_cluster();
    let cluster = world.state.cluster().unwrap();
    let swarm = recorded("swarm_init", "/swarm");
    assert_eq!(scrubbed(&swarm_with_tokens(cluster)), scrub(swarm.clone()));
    let info = recorded("info_manager", "/info")["Swarm"]["Cluster"].clone();
    let mut ours = scrubbed(&swarm_settings(cluster));
    ours["TLSInfo"] = info["TLSInfo"].clone(); // from another recorded swarm
    assert_eq!(ours, scrub(info));
}

#[test]
fn nodes_equal_the_recorded_ones_without_plugins() {
    let world = recorded_cluster();
    let health = ManagerHealth {
        leader: true,
        reachable: true,
    };
    let health = BTreeMap::from([(world.nodes[0], health)]);
    let [ours_master, ours_worker] = [world.nodes[0], world.nodes[1]].map(|id| {
        let node = world.state.node(id).unwrap();
        scrubbed(&node_view(node, &health))
    });
    let mut master = scrub(recorded("swarm_init", "/nodes/"));
    let engine = master["Description"]["Engine"].take();
    master["Description"]["Engine"] = json!({});
    assert_eq!(ours_master, master);
    assert!(
        engine["Plugins"].is_array(),
        "Docker lists the engine's plugins; this daemon has none"
    );

    let listed = recorded("node_ls_2", "/nodes");
    let mut worker = scrub(listed[0].clone());
    assert_eq!(worker["Description"]["Hostname"], "node01");
    worker["Description"]["Engine"] = json!({});
    worker["Description"]["TLSInfo"] = ours_worker["Description"]["TLSInfo"].clone();
    assert_eq!(ours_worker, worker);
}

#[test]
fn encrypted_networks_have_the_option_encrypted_and_no_keys() {
    let mut world = recorded_cluster();
    // `docker network create -d overlay --opt encrypted enc`
    let id = world.create_network(json!({"Name": "enc", "Driver": "overlay", "Scope": "",
        "IPAM": {"Driver": "default", "Options": {}, "Config": []}, "Options": {"encrypted": ""},
        "CheckDuplicate": true}));
    world.ok(Operation::RotateNetworkKeys { id, grace: None });
    let network = world.state.network(id).unwrap();
    assert_eq!(
        network.keys.as_ref().unwrap().keyring.keys[&2].0,
        KEY_BYTES[..16],
        "the network has keys"
    );
    let service = world.create_service(
        json!({"Name": "s", "TaskTemplate": {"ContainerSpec": {"Image": "i"},
        "Networks": [{"Target": "enc"}]}}),
    );
    let network = world.state.network(id).unwrap();
    let view =
        NetworkView::new(network).with_containers(&world.state, network, Some(world.nodes[0]));
    let options = serde_json::to_value(&view).unwrap()["Options"].clone();
    assert_eq!(options["encrypted"], "");
    let service = ServiceView::new(world.state.service(service).unwrap());
    let cluster = swarm_settings(world.state.cluster().unwrap());
    let assigned = assignment(&world.state, world.nodes[0]).unwrap().networks;
    let assigned: Vec<NetworkView> = assigned
        .iter()
        .map(|network| NetworkView::assigned(network))
        .collect();
    let all = json!([view, service, cluster, assigned]).to_string();
    for shown in [all, format!("{view:?} {assigned:?}")] {
        let shown = shown.to_lowercase();
        for secret in ["abab", "171,171", "171, 171", "q6ur", "\"keys\"", "seal"] {
            assert!(!shown.contains(secret), "{secret} in {shown}");
        }
    }
}

#[test]
fn networks_equal_the_recorded_ones() {
    let mut world = recorded_cluster();
    let hello = world
        .create_network(json!({"Name": "helloNet", "Driver": "overlay", "CheckDuplicate": true}));
    let master = world.nodes[0];
    let [ours_ingress, ours_hello] = [world.state.ingress().unwrap().id, hello].map(|id| {
        let network = world.state.network(id).unwrap();
        scrubbed(&NetworkView::new(network).with_containers(&world.state, network, Some(master)))
    });
    let mut ingress = scrub(recorded("network_inspect_ingress", "/networks/ingress"));
    let peers = ingress.as_object_mut().unwrap().remove("Peers").unwrap();
    assert_eq!(ours_ingress, ingress);
    assert_eq!(
        peers[0],
        json!({"IP": "192.168.99.100", "Name": "7623a4d7dbac"}),
        "the state does not contain the peers"
    );

    let mut theirs = scrub(recorded("net_inspect_helloNet", "/networks/helloNet"));
    assert!(
        theirs["Containers"].is_null() && theirs["Labels"].is_null(),
        "Docker has null instead of an empty map"
    );
    theirs["Containers"] = json!({});
    theirs["Labels"] = json!({});
    assert_eq!(ours_hello, theirs);

    let listed = recorded("network_ls_post", "/networks");
    let mut theirs = scrub(listed[0].clone());
    theirs["Labels"] = json!({});
    assert_eq!(
        scrubbed(&NetworkView::new(world.state.ingress().unwrap())),
        theirs
    );
}

#[test]
fn a_subnet_is_shown_as_requested() {
    let mut world = recorded_cluster();
    let id = world.create_network(json!({
        "Name": "helloNew", "Driver": "overlay",
        "IPAM": {"Driver": "default", "Options": {}, "Config": [{"Subnet": "172.19.0.1/24", "Gateway": "172.19.0.1"}]},
    }));
    let view = scrubbed(&NetworkView::new(world.state.network(id).unwrap()));
    assert_eq!(
        view["IPAM"]["Config"],
        json!([{"Subnet": "172.19.0.1/24", "Gateway": "172.19.0.1"}])
    );
    assert_eq!(view["IPAM"]["Options"], Value::Null);
}

#[test]
fn services_equal_the_recorded_ones() {
    let mut world = recorded_cluster();
    let id = helloworld(&mut world);
    world.run_for(Duration::from_secs(60));
    let service = world.state.service(id).unwrap();
    let listed = recorded("service_ls", "/services");
    let theirs = listed
        .as_array()
        .unwrap()
        .iter()
        .find(|service| service["Spec"]["Name"] == "helloworld")
        .unwrap();
    let ours = ServiceView::new(service).with_status(&world.state, service);
    assert_eq!(scrubbed(&ours), scrub(theirs.clone()));

    let hello = world.create_network(json!({"Name": "helloNet", "Driver": "overlay"}));
    let target = NetworkTarget::new(hello.to_string());
    world.update_service(id, |spec| spec.task_template.networks = vec![target]);
    world.run_for(Duration::from_secs(120));
    let ours = ServiceView::new(world.state.service(id).unwrap()).with_defaults();
    let theirs = recorded("service_inspect", "/services/helloworld");
    assert_eq!(scrubbed(&ours), scrub(theirs));
}

#[test]
fn jobs_have_the_numbers_that_dockers_client_dereferences() {
    let mut world = recorded_cluster();
    let mut spec = spec("job");
    spec["Mode"] = json!({"ReplicatedJob": {}});
    let id = world.create_service(spec);
    world.run_for(Duration::from_secs(5));
    let service = world.state.service(id).unwrap();
    let view = scrubbed(&ServiceView::new(service).with_status(&world.state, service));
    assert_eq!(
        view["Spec"]["Mode"],
        json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}})
    );
    assert_eq!(
        view["ServiceStatus"],
        json!({"RunningTasks": 1, "DesiredTasks": 1, "CompletedTasks": 0})
    );
    assert!(view["JobStatus"]["JobIteration"].is_object(), "{view}");
    let task = world.state.tasks_of(id).next().unwrap();
    let task = serde_json::to_value(TaskView::new(&world.state, task)).unwrap();
    assert_eq!(task["JobIteration"], json!({"Index": 0}));
    assert!(
        task.get("Slot").is_none(),
        "Docker counts the slots of jobs from 0: {task}"
    );
}

#[test]
fn a_service_with_dnsrr_and_no_ports_has_no_endpoint() {
    let mut world = recorded_cluster();
    let hello = world.create_network(json!({"Name": "helloNet", "Driver": "overlay"}));
    let mut spec = spec("rr");
    spec["EndpointSpec"] = json!({"Mode": "dnsrr"});
    spec["TaskTemplate"]["Networks"] = json!([{"Target": hello}]);
    let id = world.create_service(spec);
    let ours = scrubbed(&ServiceView::new(world.state.service(id).unwrap()));
    let theirs = recorded("svc_create_dnsrr", "/services/t9mtudwgsc69h66jmm79rm4q5");
    assert_eq!(ours, scrub(theirs));
}

#[test]
fn tasks_have_the_fields_of_docker() {
    let mut world = recorded_cluster();
    let hello = world.create_network(json!({"Name": "helloNet", "Driver": "overlay"}));
    let id = helloworld(&mut world);
    let target = NetworkTarget::new(hello.to_string());
    world.update_service(id, |spec| spec.task_template.networks = vec![target]);
    world.run_for(Duration::from_secs(120));
    let mut tasks = world.state.tasks_of(id).filter(|task| task.should_run());
    let ours = scrubbed(&TaskView::new(&world.state, tasks.next().unwrap()));
    let theirs = recorded("service_logs", "/tasks/");
    assert_eq!(
        missing(&scrub(theirs), &ours, ""),
        Vec::<String>::new(),
        "only Docker's fields are compared, not their values"
    );
    assert_eq!(ours["Status"]["State"], "running");
}

#[test]
fn secrets_are_shown_without_and_configs_with_their_data() {
    let mut world = recorded_cluster();
    let (secret, config) = (
        SecretId::from_random(world.bits()),
        ConfigId::from_random(world.bits()),
    );
    let labels = json!({"com.docker.stack.namespace": "sec"});
    let spec = json!({"Name": "sec_s1", "Labels": labels, "Data": "aGkK"});
    world.ok(Operation::CreateSecret {
        id: secret,
        spec: serde_json::from_value(spec).unwrap(),
    });
    let spec = json!({"Name": "mycfg", "Labels": {}, "Data": "aGkK"});
    world.ok(Operation::CreateConfig {
        id: config,
        spec: serde_json::from_value(spec).unwrap(),
    });
    let ours = SecretView::new(world.state.secret(secret).unwrap());
    assert_eq!(
        scrubbed(&ours),
        scrub(recorded("secret_ls", "/secrets")[0].clone())
    );
    let ours = ConfigView::new(world.state.config(config).unwrap());
    assert_eq!(
        scrubbed(&ours),
        scrub(recorded("config_inspect", "/configs/mycfg"))
    );
}

/// Creates the service `helloworld` of the recordings.
fn helloworld(world: &mut World) -> ServiceId {
    let mut spec = spec("helloworld");
    let port = json!({"Protocol": "tcp", "TargetPort": 8080, "PublishedPort": 8080, "PublishMode": "ingress"});
    spec["EndpointSpec"] = json!({"Mode": "vip", "Ports": [port]});
    world.create_service(spec)
}

fn spec(name: &str) -> Value {
    json!({
        "Name": name, "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "huyinghuan/helloworld:latest", "Init": false, "DNSConfig": {}},
            "Resources": {"Limits": {}, "Reservations": {}}, "Placement": {}, "ForceUpdate": 0,
        },
        "Mode": {"Replicated": {"Replicas": 2}},
    })
}

fn scrubbed(view: &impl Serialize) -> Value {
    scrub(serde_json::to_value(view).unwrap())
}

/// Replaces IDs, times and versions, which differ between swarms.
fn scrub(value: Value) -> Value {
    match value {
        Value::Object(mut fields) => {
            // The recorded release of Docker does not have these values yet.
            fields.remove("EnableIPv4");
            fields.remove("DefaultAddrPool");

            let scrubbed = fields.into_iter().map(|(name, value)| {
                let value = if VARYING.contains(&name.as_str()) {
                    json!("*")
                } else {
                    scrub(value)
                };
                (name, value)
            });
            Value::Object(scrubbed.collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(scrub).collect()),
        other => other,
    }
}

/// Returns the paths of Docker's fields that are missing or have another JSON type.
fn missing(theirs: &Value, ours: &Value, path: &str) -> Vec<String> {
    match (theirs, ours) {
        (Value::Object(theirs), Value::Object(ours)) => theirs
            .iter()
            .flat_map(|(name, value)| {
                let path = format!("{path}/{name}");
                ours.get(name)
                    .map_or_else(|| vec![path.clone()], |our| missing(value, our, &path))
            })
            .collect(),
        (Value::Array(theirs), Value::Array(ours)) => match (theirs.first(), ours.first()) {
            (Some(theirs), Some(ours)) => missing(theirs, ours, &format!("{path}/0")),
            (Some(_), None) => vec![format!("{path}/0")],
            (None, _) => Vec::new(),
        },
        _ if std::mem::discriminant(theirs) == std::mem::discriminant(ours) => Vec::new(),
        _ => vec![format!("{path} is {ours}, not {theirs}")],
    }
}

const VARYING: &[&str] = &[
    "CompletedAt",
    "ContainerID",
    "Created",
    "CreatedAt",
    "EndpointID",
    "ID",
    "Id",
    "Index",
    "NetworkID",
    "NodeID",
    "PID",
    "StartedAt",
    "Target",
    "Timestamp",
    "UpdatedAt",
    "ServiceID",
];
