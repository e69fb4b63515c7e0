//! The API of a node outside of a swarm.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};

use crate::support::{Daemon, recorded};

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_ping_has_the_version_and_the_state_of_the_swarm() {
    let daemon = Daemon::start().await;
    for (method, text) in [("GET", "OK"), ("HEAD", "")] {
        let answer = daemon.send(method, "/_ping", None).await;
        assert_eq!((answer.status, answer.text.as_str()), (200, text));
        assert_eq!(
            (answer.header("Api-Version"), answer.header("Swarm")),
            ("1.57", "inactive")
        );
        assert_eq!(
            (
                answer.header("Ostype"),
                answer.header("Docker-Experimental")
            ),
            ("linux", "false")
        );
        assert!(answer.header("Server").starts_with("swarm-docker/"));
    }
    assert_eq!(
        daemon
            .send("HEAD", "/_ping", None)
            .await
            .header("Content-Length"),
        "0"
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn every_answer_has_the_api_version() {
    let daemon = Daemon::start().await;
    for path in [
        "/nodes",
        "/nope",
        "/v1.99/info",
        "/v1.41/version",
        "/containers/json",
    ] {
        assert_eq!(
            daemon.get(path).await.header("Api-Version"),
            "1.57",
            "{path}"
        );
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn unsupported_versions_are_refused() {
    let daemon = Daemon::start().await;
    assert_eq!(daemon.get("/v1.24/info").await.status, 200);
    assert_eq!(
        daemon.get("/v1.57/networks?filters=%7B%7D").await.status,
        200
    );
    let old = daemon.get("/v1.23/info").await;
    assert_eq!(old.status, 400);
    assert!(
        old.message()
            .starts_with("client version 1.23 is too old. Minimum supported API version is 1.24")
    );
    let new = daemon.get("/v1.58/info").await;
    assert_eq!(
        new.message(),
        "client version 1.58 is too new. Maximum supported API version is 1.57"
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn the_version_names_this_program() {
    let daemon = Daemon::start().await;
    let version = daemon.get("/v1.41/version").await.json();
    assert!(
        version["Platform"]["Name"]
            .as_str()
            .unwrap()
            .contains("not Docker")
    );
    assert_eq!(version["ApiVersion"], "1.57");
    let number = format!("29.10.0+swarm.{}", daemon.node.config().version);
    assert_eq!(version["Version"], number);
    for field in recorded("version", "/version").as_object().unwrap().keys() {
        assert!(version.get(field).is_some(), "{field}");
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn info_has_the_fields_of_docker() {
    let daemon = Daemon::start().await;
    let info = daemon.get("/info").await.json();
    let theirs = recorded("info_noswarm", "/info");
    let absent: Vec<&str> = theirs
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .filter(|field| info.get(field).is_none())
        .collect();
    assert_eq!(
        absent, OMITTED_FIELDS,
        "only fields for control groups and Go are omitted"
    );
    assert_eq!(info["Swarm"], theirs["Swarm"]);
    assert!(info["NCPU"].as_i64().unwrap() > 0 && info["MemTotal"].as_i64().unwrap() > 0);
    assert!(!info["KernelVersion"].as_str().unwrap().is_empty());
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn predefined_networks_exist_without_a_swarm() {
    let daemon = Daemon::start().await;
    let networks = daemon.get("/v1.41/networks").await.json();
    let names: Vec<_> = networks
        .as_array()
        .unwrap()
        .iter()
        .map(|network| &network["Name"])
        .collect();
    assert_eq!(names, ["none", "host", "bridge"]);
    let host = daemon.get("/networks/host").await.json();
    assert_eq!(host["Id"].as_str().unwrap().len(), 64);
    let listed = recorded("network_ls_post", "/networks");
    let mut theirs = listed
        .as_array()
        .unwrap()
        .iter()
        .find(|network| network["Name"] == "host")
        .unwrap()
        .clone();
    theirs["Id"] = host["Id"].clone();
    theirs["Created"] = host["Created"].clone();
    theirs["EnableIPv4"] = json!(true); // newer than the recording
    assert_eq!(host, theirs);
    let prefix = &host["Id"].as_str().unwrap()[..12];
    assert_eq!(
        daemon.get(&format!("/networks/{prefix}")).await.json()["Name"],
        "host"
    );
    assert_eq!(
        daemon.get("/networks/host?scope=swarm").await.message(),
        "network host not found"
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn networks_are_filtered() {
    let daemon = Daemon::start().await;
    for (filters, count) in [
        (json!({"name": {"os": true}}), 1),
        (json!({"driver": ["bridge", "null"]}), 2),
        (json!({"type": {"custom": true}}), 0),
        (json!({"scope": {"local": true}}), 3),
        (json!({"label": {"a": true}}), 0),
        (json!({"dangling": {"true": true}}), 0),
    ] {
        let answer = daemon
            .get(&format!("/networks?filters={}", encoded(&filters)))
            .await;
        assert_eq!(answer.json().as_array().unwrap().len(), count, "{filters}");
    }
    let wrong = daemon
        .get(&format!(
            "/networks?filters={}",
            encoded(&json!({"colour": {"red": true}}))
        ))
        .await;
    assert_eq!(
        (wrong.status, wrong.message()),
        (400, "invalid filter 'colour'".to_owned())
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn requests_that_need_a_swarm_are_refused() {
    let daemon = Daemon::start().await;
    for path in [
        "/nodes",
        "/nodes/self",
        "/services",
        "/services/web",
        "/tasks",
        "/tasks/x",
        "/secrets",
        "/configs/x",
        "/swarm",
        "/swarm/unlockkey",
        "/ipam/audit",
        "/ipam/explain?address=10.0.0.1",
        "/services/web/logs?stdout=1",
    ] {
        let answer = daemon.get(path).await;
        assert_eq!(
            (answer.status, answer.message()),
            (503, NO_SWARM.to_owned()),
            "{path}"
        );
    }
    for path in [
        "/services/create",
        "/secrets/create",
        "/configs/create",
        "/nodes/x/update?version=1",
    ] {
        let answer = daemon.post(path, "{}").await;
        assert_eq!(
            (answer.status, answer.message()),
            (503, NO_SWARM.to_owned()),
            "{path}"
        );
    }
    let leave = daemon.send("POST", "/swarm/leave", None).await;
    assert_eq!(
        (leave.status, leave.message()),
        (503, "This node is not part of a swarm".to_owned())
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn errors_of_networks_name_the_reason() {
    let daemon = Daemon::start().await;
    for (body, status, text) in [
        (json!({"Name": "net", "Driver": "overlay"}), 500, NO_SWARM),
        (
            json!({"Name": "net", "Driver": "bridge"}),
            501,
            "the network driver bridge is not supported; use --driver overlay",
        ),
        (
            json!({"Name": "host", "Driver": "overlay"}),
            403,
            "operation is not permitted on predefined host network",
        ),
    ] {
        let answer = daemon.post("/networks/create", &body.to_string()).await;
        assert_eq!((answer.status, answer.message().as_str()), (status, text));
    }
    let removed = daemon.send("DELETE", "/networks/bridge", None).await;
    let text = "bridge is a pre-defined network and cannot be removed";
    assert_eq!((removed.status, removed.message().as_str()), (403, text));
    let removed = daemon.send("DELETE", "/networks/nope", None).await;
    assert_eq!(
        (removed.status, removed.message().as_str()),
        (404, "network nope not found")
    );
    let connected = daemon
        .post("/networks/host/connect", r#"{"Container":"c2"}"#)
        .await;
    assert_eq!(
        (connected.status, connected.message().as_str()),
        (404, "No such container: c2")
    );
    assert_eq!(
        daemon.post("/networks/prune", "").await.json(),
        json!({"NetworksDeleted": null})
    );
    for (path, status, text) in [
        (
            "/networks/host/grow",
            400,
            "network host cannot grow: it is not an overlay network",
        ),
        ("/networks/nope/grow", 404, "network nope not found"),
    ] {
        let answer = daemon.post(path, r#"{"Subnet":"10.9.0.0/23"}"#).await;
        assert_eq!((answer.status, answer.message().as_str()), (status, text));
    }
    for (path, status, text) in [
        (
            "/networks/host/rotate-keys",
            400,
            "network host is not encrypted: it is not an overlay network",
        ),
        ("/networks/nope/rotate-keys", 404, "network nope not found"),
        (
            "/networks/nope/rotate-keys?grace=1m",
            400,
            "invalid grace '1m': use a whole number of seconds",
        ),
    ] {
        let answer = daemon.post(path, "").await;
        assert_eq!((answer.status, answer.message().as_str()), (status, text));
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn malformed_bodies_are_refused() {
    let daemon = Daemon::start().await;
    for (body, text) in [
        ("{", "invalid JSON: EOF while parsing"),
        ("", "invalid JSON: got EOF while reading request body"),
        ("{} {}", "invalid JSON: trailing characters"),
        (
            r#"{"Mode":{"Global":{},"Replicated":{}}}"#,
            "invalid JSON: must specify only one service mode",
        ),
    ] {
        let answer = daemon.post("/services/create", body).await;
        assert_eq!(answer.status, 400);
        assert!(answer.message().starts_with(text), "{}", answer.message());
    }
    let huge = format!("{{\"Name\":\"{}\"}}", "x".repeat(4 << 20));
    let answer = daemon.post("/secrets/create", &huge).await;
    assert_eq!(
        (answer.status, answer.message().as_str()),
        (413, "http: request body too large")
    );
    let plain = Request::post("/secrets/create")
        .header("Content-Type", "text/plain")
        .body(Body::from("{}"));
    let answer = daemon.ask(plain.unwrap()).await;
    assert_eq!(
        answer.message(),
        "unsupported Content-Type header (text/plain): must be 'application/json'"
    );
    let answer = daemon.post("/services/x/update?version=latest", "{}").await;
    assert_eq!(answer.message(), "invalid service version 'latest'");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn requests_for_containers_and_images_have_empty_lists_or_errors() {
    let daemon = Daemon::start().await;
    for path in ["/containers/json?all=1", "/images/json", "/plugins"] {
        assert_eq!(daemon.get(path).await.json(), json!([]), "{path}");
    }
    assert_eq!(
        daemon.get("/volumes").await.json(),
        json!({"Volumes": [], "Warnings": null})
    );
    assert_eq!(daemon.get("/system/df").await.json()["LayersSize"], 0);
    for (path, text) in [
        ("/containers/web/json", "No such container: web"),
        ("/images/a/b:c/json", "No such image: a/b:c"),
        ("/volumes/v", "get v: no such volume"),
        (
            "/distribution/a/b:c/json",
            "a/b:c: this node has no container engine that could ask a registry",
        ),
        ("/nope", "page not found"),
        ("/v1.41/nope/", "page not found"),
    ] {
        let answer = daemon.get(path).await;
        assert_eq!((answer.status, answer.message().as_str()), (404, text));
    }
    assert_eq!(
        daemon.send("DELETE", "/info", None).await.message(),
        "page not found"
    );
    let create = daemon.post("/containers/create?name=c", "{}").await;
    assert_eq!(create.status, 501);
    assert!(
        create.message().contains("docker service create"),
        "{}",
        create.message()
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn events_end_at_the_time_until() {
    let daemon = Daemon::start().await;
    let answer = daemon.get("/events?since=1&until=2").await;
    assert_eq!((answer.status, answer.text.as_str()), (200, ""));
    assert_eq!(answer.header("Content-Type"), "application/json");
    assert_eq!(daemon.get("/events?since=yesterday").await.status, 400);
}

fn encoded(filters: &Value) -> String {
    filters
        .to_string()
        .bytes()
        .map(|byte| format!("%{byte:02X}"))
        .collect()
}

const NO_SWARM: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";

/// Fields of Docker's `/info` that this daemon omits.
const OMITTED_FIELDS: &[&str] = &["CgroupVersion", "NFd", "NGoroutines"];
