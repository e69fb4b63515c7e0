//! Specifications of services.

use serde_json::{Value, json};

/// The built-in HTTP program, published on port 8080.
pub fn published_service(replicas: u32) -> Value {
    json!({
        "Name": "helloworld",
        "TaskTemplate": {"ContainerSpec": {"Image": "huyinghuan/helloworld:latest"}},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "EndpointSpec": {"Mode": "vip", "Ports": [
            {"Protocol": "tcp", "TargetPort": 8080, "PublishedPort": 8080, "PublishMode": "ingress"}]},
    })
}

/// The built-in HTTP program on one network.
pub fn internal_service(name: &str, network: &str, replicas: u32) -> Value {
    json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": "huyinghuan/helloworld:latest"},
            "Networks": [{"Target": network}],
        },
        "Mode": {"Replicated": {"Replicas": replicas}},
    })
}

/// A shell script as a service with one task.
pub fn script_service(name: &str, container: Value) -> Value {
    let mut spec = json!({"Name": name, "TaskTemplate": {"ContainerSpec": container}});
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = "host:///bin/sh".into();
    spec["Mode"] = json!({"Replicated": {"Replicas": 1}});
    spec
}

/// An `EndpointSpec` that publishes port 8080 for both protocols.
pub fn tcp_and_udp_port() -> Value {
    let ports = ["tcp", "udp"]
        .map(|protocol| json!({"Protocol": protocol, "TargetPort": 8080, "PublishedPort": 8080}));
    json!({"Ports": ports})
}
