//! A swarm encrypts its ingress network automatically, and stays healthy when it does.

use std::fs;
use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, User, kill_process};

const TIMEOUT: Duration = Duration::from_secs(30);
const STACK: &str = r#"
version: "3.8"
services:
  web:
    image: hello
    networks: [secret]
    ports: ["8081:8080"]
    deploy: { placement: { constraints: [node.role == worker] } }
networks:
  secret: { driver_opts: { encrypted: "" } }
"#;

#[test(slow, programs("docker", "nsenter", "curl"))]
fn a_stack_that_publishes_a_port_of_an_encrypted_network_encrypts_the_mesh() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    let docker = |line: &str| cluster.docker(0, line).expect_success();
    let is_encrypted = || docker("network inspect ingress").contains("\"encrypted\"");

    docker("service create -d --name plain --mode global -p 8080:8080 hello");
    assert!(!is_encrypted());

    fs::write(cluster.session().home.join("stack.yml"), STACK).unwrap();
    docker("stack deploy -c stack.yml app");
    assert!(is_encrypted());

    for node in &cluster.nodes {
        for port in [8080, 8081] {
            let url = format!("http://{}:{port}", node.addr);
            wait_until("the published port works", TIMEOUT, || {
                cluster.curl(cluster.client_pid, &url).succeeded
            });
        }
    }
    cluster.swarm_bin(0, "doctor").expect_success();

    // The mesh cannot reach the tasks of a node without its daemon, but they must not be given up.
    let url = format!("http://{}:8080", cluster.nodes[0].addr);
    let is_served = |_| {
        let curl = ["curl", "-s", "-m", "0.3", &url];
        cluster.run_in_network(cluster.client_pid, &curl).succeeded
    };
    kill_process(cluster.nodes[1].daemon_pid);
    wait_until("new connections avoid the node", TIMEOUT, || {
        (0..12).all(is_served)
    });
    assert_eq!(docker("node ls").matches("Ready").count(), 2);
}
