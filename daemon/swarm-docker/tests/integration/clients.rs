//! What other clients than a current `docker` command send, and what they expect.

use serde_json::{Value, json};
use test_harness::wait_until;

use crate::nodes::{Node, TIMEOUT, start_nodes};

#[test(slow, namespaces, programs("docker"))]
fn clients_of_different_versions_update_a_service_without_replacing_its_task() {
    let [master, ..] = start_nodes();
    master.output_of("swarm init --advertise-addr eth1");
    master.output_of("network create -d overlay app");

    let spec = json!({
        "Name": "web", "Bogus": 1, "Networks": [{"Target": "app", "Bogus": 1}],
        "TaskTemplate": {
            "Bogus": {"a": 1},
            "ContainerSpec": {"Image": "hello", "Bogus": 1, "DNSConfig": {"Bogus": 1}},
            "RestartPolicy": {"Bogus": true},
        },
    });
    post(&master, "/v1.41/services/create", &spec);
    master.wait_for("service ls --format {{.Replicas}}", "1/1");
    let service = get(&master, "/services/web");
    assert!(!service.to_string().contains("Bogus"), "{service}");
    assert!(service["Spec"]["TaskTemplate"]["Networks"][0]["Target"].is_string());

    master.output_of("service scale -d web=2");
    master.wait_for("service ls --format {{.Replicas}}", "2/2");
    assert_eq!(get(&master, "/tasks").as_array().unwrap().len(), 2);

    // A client of API 1.41 does not know this field, so it cannot mean to remove it.
    let field = "/Spec/TaskTemplate/ContainerSpec/OomScoreAdj";
    for (version, sent, stored) in [
        ("1.46", Some(100), Some(100)),
        ("1.41", None, Some(100)),
        ("1.46", None, None),
    ] {
        let mut spec = spec.clone();
        spec["Mode"] = json!({"Replicated": {"Replicas": 0}});
        if let Some(value) = sent {
            spec["TaskTemplate"]["ContainerSpec"]["OomScoreAdj"] = json!(value);
        }
        let index = get(&master, "/services/web")["Version"]["Index"].clone();
        post(
            &master,
            &format!("/v{version}/services/web/update?version={index}"),
            &spec,
        );

        let service = get(&master, "/services/web");
        assert_eq!(
            service.pointer(field).and_then(Value::as_i64),
            stored,
            "{version}"
        );
    }
}

#[test(slow, namespaces, programs("docker"))]
fn a_worker_shows_its_networks_and_an_ended_task_shows_its_addresses() {
    let [master, worker, _] = start_nodes();
    master.output_of("swarm init --advertise-addr eth1");
    let token = master.output_of("swarm join-token -q worker");
    worker.output_of(&format!("swarm join --token {token} 192.168.99.100:2377"));
    master.output_of("network create -d overlay --label a=b app");
    master.output_of(
        "service create -d --name web --network app --constraint node.role==worker hello",
    );
    master.wait_for("service ls --format {{.Replicas}}", "1/1");

    let task = get(&master, "/tasks")[0].clone();
    let container = task["Status"]["ContainerStatus"]["ContainerID"]
        .as_str()
        .unwrap();
    wait_until("the worker shows the task", TIMEOUT, || {
        let endpoint = &get(&worker, "/networks/app")["Containers"][container];
        endpoint["IPv4Address"] == task["NetworksAttachments"][0]["Addresses"][0]
    });
    let on_worker = get(&worker, "/networks/app");
    let on_manager = get(&master, "/networks/app");
    for field in ["Created", "Labels", "EnableIPv4", "IPAM", "Options"] {
        assert_eq!(on_worker[field], on_manager[field], "{field}");
    }
    assert_eq!(on_worker["EnableIPv4"], true);
    assert_eq!(get(&worker, "/info")["ContainersRunning"], 1);
    assert_eq!(get(&worker, "/info")["IPv4Forwarding"], true);

    master.output_of("service update -d --force web");
    let path = format!("/tasks/{}", task["ID"].as_str().unwrap());
    wait_until("the task has ended", TIMEOUT, || {
        get(&master, &path)["Status"]["State"] == "shutdown"
    });
    assert_eq!(
        get(&master, &path)["NetworksAttachments"][0]["Addresses"],
        task["NetworksAttachments"][0]["Addresses"]
    );
}

#[test(namespaces, programs("docker"))]
fn a_task_that_has_not_started_has_an_empty_container_status() {
    let [master, ..] = start_nodes();
    master.output_of("swarm init --advertise-addr eth1");
    master.output_of("service create -d --restart-condition none host/no/such/program");

    wait_until("the task has failed", TIMEOUT, || {
        get(&master, "/tasks")[0]["Status"]["Err"].is_string()
    });
    let status = &get(&master, "/tasks")[0]["Status"];
    assert_eq!(status["ContainerStatus"]["ContainerID"], "", "{status}");
}

#[test(namespaces, programs("docker"))]
fn a_rotation_without_a_specification_keeps_the_settings() {
    let [master, ..] = start_nodes();
    master.output_of("swarm init --advertise-addr eth1 --autolock --task-history-limit 2");
    let before = get(&master, "/swarm");
    assert_eq!(before["DefaultAddrPool"], json!(["10.0.0.0/8"]));
    let key = get(&master, "/swarm/unlockkey");

    for flag in ["rotateWorkerToken", "rotateManagerUnlockKey"] {
        let index = get(&master, "/swarm")["Version"]["Index"].clone();
        post(
            &master,
            &format!("/swarm/update?version={index}&{flag}=true"),
            &json!({}),
        );
        assert_eq!(get(&master, "/swarm")["Spec"], before["Spec"], "{flag}");
    }
    assert_ne!(get(&master, "/swarm/unlockkey"), key);
}

#[test(slow, namespaces, programs("docker", "ip"))]
fn errors_say_once_what_to_do() {
    let [master, ..] = start_nodes();
    master.run_in_host("ip address add 192.168.98.100/24 dev eth1");
    let error = master.error_of("swarm init");
    assert_eq!(error.matches("specify one with").count(), 1, "{error}");
    let (_, error) = master.request("POST", "/swarm/init", "{}");
    assert_eq!(error.matches("specify one with").count(), 1, "{error}");

    let labelled = r#"{"Spec": {"Labels": {"policy-default": "closed"}}}"#;
    let (_, error) = master.request("POST", "/swarm/init", labelled);
    assert!(error.contains("would have no effect"), "{error}");

    master.output_of("swarm init --advertise-addr 192.168.99.100");
    for network in ["none", "bridge"] {
        let output = master.run(&format!("service create -d --network {network} hello"));
        assert!(
            output.stderr.contains("cannot be used with services"),
            "{output:#?}"
        );
    }

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("content");
    for kind in ["secrets", "configs"] {
        let stack = format!(
            "services: {{web: {{image: hello, deploy: {{replicas: 0}}, {kind}: [a]}}}}\n{kind}: {{a: {{file: {}}}}}",
            file.display()
        );
        for (content, is_accepted) in [("one", true), ("one", true), ("two", false)] {
            std::fs::write(&file, content).unwrap();
            let output = master.run_with("stack deploy -d -c - app", &stack);
            assert_eq!(output.code == 0, is_accepted, "{output:#?}");
            assert_eq!(output.stderr.contains("needs a new name"), !is_accepted);
        }
    }
}

fn get(node: &Node, path: &str) -> Value {
    let (status, body) = node.request("GET", path, "");
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

fn post(node: &Node, path: &str, body: &Value) {
    let (status, answer) = node.request("POST", path, &body.to_string());
    assert!(matches!(status, 200 | 201), "{path}: {answer}");
}
