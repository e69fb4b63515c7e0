//! The warning for a service of an encrypted network whose published ports are not encrypted.

use std::fs;
use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, CommandOutput, User};

const TIMEOUT: Duration = Duration::from_secs(30);
const WARNING: &str = "travels between nodes in plain text";
const STACK: &str = r#"
version: "3.8"
services:
  web: { image: hello, networks: [secret], ports: ["8084:8080"] }
networks:
  secret: { external: true }
"#;

#[test(slow, programs("docker", "nsenter", "curl"))]
fn ports_in_a_plain_ingress_network_cause_a_warning_until_it_is_encrypted() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    let docker = |line: &str| cluster.docker(0, line);
    docker("network create -d overlay plain").expect_success();
    docker("network create -d overlay --opt encrypted secret").expect_success();

    for options in [
        "--name plain --network plain -p 8081:8080",
        "--name direct --network secret -p mode=host,published=8082,target=8080",
        "--name web --network secret",
    ] {
        assert!(!warns(&docker(&format!(
            "service create -d {options} hello"
        ))));
    }
    assert!(!warns(&docker("info")));

    // The docker command discards the warnings of services that `stack deploy` creates.
    fs::write(cluster.session().home.join("stack.yml"), STACK).unwrap();
    docker("stack deploy -c stack.yml app").expect_success();
    assert!(warns(&docker("info")));
    assert!(warns(&cluster.swarm_bin(0, "doctor")));
    assert!(warns(&docker("stack deploy -c stack.yml app")));

    let create = "service create -d --name own --network secret -p 8083:8080 hello";
    assert!(warns(&cluster.swarm_bin(0, create)));
    let published = docker("service update -d --publish-add 8080:8080 web");
    assert!(warns(&published));

    // Follow the advice, with the commands that it quotes.
    for service in ["plain", "app_web", "own", "web"] {
        assert!(!warns(&docker(&format!(
            "service update -d --publish-rm 8080 {service}"
        ))));
    }
    let quoted = published.stderr.split('"');
    for command in quoted.filter_map(|part| part.strip_prefix("docker ")) {
        // `docker network rm` asks for confirmation before it removes the ingress network.
        let script = format!(
            "echo y | docker -H {} {command}",
            cluster.nodes[0].docker_host
        );
        CommandOutput::run(cluster.session().command("sh").args(["-c", &script])).expect_success();
    }
    assert!(!warns(&docker(
        "service update -d --publish-add 8080:8080 web"
    )));
    assert!(!warns(&docker("info")));

    for node in &cluster.nodes {
        let url = format!("http://{}:8080", node.addr);
        wait_until("the published port works", TIMEOUT, || {
            cluster.curl(cluster.client_pid, &url).succeeded
        });
    }
}

#[track_caller]
fn warns(output: &CommandOutput) -> bool {
    assert!(output.succeeded, "{output:?}");
    output.stdout.contains(WARNING) || output.stderr.contains(WARNING)
}
