//! Services that use what only their node has: its LAN, its bridges and its GPUs.

use super::{SERVER, add_manager, expect_error};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn a_service_has_an_address_in_the_lan_and_a_gpu() {
    let site = Site::new();
    let node = add_manager(&site, "docker");
    let client = site.add_machine("client", &[]);
    node.stop("engine", "TERM");
    node.sh("mkdir -p /etc/docker");
    node.write(
        "/etc/docker/daemon.json",
        r#"{"node-generic-resources": ["GPU=GPU-1a2b"]}"#,
    );
    node.start_engine();

    node.sh("docker network create -d macvlan --scope swarm --config-from here lan");
    create(
        &node,
        "dns",
        "--network lan --network app -p 8080:80 --generic-resource GPU=1",
    );
    node.eventually("docker service ps --no-trunc dns | grep 'configuration-only network here'");
    node.sh(
        "docker network create --config-only -o parent=eth1 --subnet 192.168.99.0/24 \
             --gateway 192.168.99.254 --ip-range 192.168.99.53/32 here",
    );
    client.eventually("curl -fsS -m 2 192.168.99.53 | grep '^dns answers.*192.168.99.2'");
    client.eventually("curl -fsS -m 2 192.168.99.1:8080");
    assert_eq!(exec(&node, "dns", "echo $DOCKER_RESOURCE_GPU"), "GPU-1a2b");
    node.eventually("docker network inspect lan | grep '\"dns.1.'");
    node.sh("docker inspect $(docker ps -q) | grep 192.168.99.53");
    assert_eq!(
        node.sh("docker network ls -f name=lan --format '{{.Scope}}'"),
        "swarm"
    );

    let before = node.sh("docker ps -q");
    node.stop("daemon", "TERM");
    node.start_daemon();
    exec(&node, "dns", "wget -qO- dns");
    client.eventually("curl -fsS -m 2 192.168.99.53");
    assert_eq!(node.sh("docker ps -q"), before);

    // The successor needs the only address and the only GPU.
    let update = "docker service update -d --no-resolve-image dns";
    node.sh(&format!("{update} --env-add NAME=new"));
    client.eventually("curl -fsS -m 2 192.168.99.53 | grep ^new");

    expect_error(
        &node,
        &format!("{update} --label-add allow-to=none"),
        "would bypass",
    );
    node.eventually(&format!(
        "{update} --label-add allow-from=none 2>&1 | grep 'open to everything'"
    ));
    expect_error(
        &node,
        "docker run --network lan busybox true",
        "--attachable",
    );
    expect_error(&node, "docker network rm lan", "in use by service");

    node.sh("docker service rm dns; docker network rm lan");
    node.sh(&format!("! {} network inspect lan", node.engine_command()));
}

#[test(slow, root)]
fn services_are_in_bridge_networks_of_dockerd() {
    bridge_networks("docker");
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn services_are_in_bridge_networks_of_podman() {
    bridge_networks("podman5");
}

fn bridge_networks(engine: &str) {
    let site = Site::new();
    let node = add_manager(&site, engine);
    let outside = site.add_machine("outside", &[]);
    outside.start("web", SERVER);

    node.sh(
        "docker network create -d bridge --scope swarm --attachable front
             docker network create -d bridge --scope swarm --internal back",
    );
    create(&node, "db", "--network name=back,alias=store");
    create(&node, "web", "--network front --network back --network app");
    for server in ["db", "store", "tasks.web", "192.168.99.2"] {
        exec(&node, "web", &format!("timeout 5 wget -qO- {server}"));
    }
    exec(&node, "db", "! timeout 2 wget -qO- 192.168.99.2");
    node.eventually("docker run --rm --network front busybox wget -qO- web");

    let protect = "docker service update -d --label-add allow-from=web db";
    expect_error(&node, protect, "would bypass");
    let closed =
        "docker network create -d bridge --scope swarm --label policy-default=closed other";
    expect_error(&node, closed, "no effect");
    expect_error(
        &node,
        "docker service create -d --network back hello",
        "only containers",
    );

    node.sh(
        "docker network create -d bridge --scope swarm --attachable side
         docker run -d --name guest --network side busybox sleep 600",
    );
    expect_error(&node, "docker network rm side", "has active endpoints");
    node.sh("docker rm -f guest; docker network rm side");

    node.sh("docker service rm web; docker network rm front; docker network create front");
    node.sh("docker network rm front");

    node.sh("docker swarm leave --force");
    node.sh("! docker network ls | grep -e front -e back");
}

fn create(node: &Machine, name: &str, options: &str) {
    node.sh(&format!(
        "docker service create -d --no-resolve-image --name {name} -e NAME={name} \
         --stop-signal KILL {options} busybox {SERVER}"
    ));
}

#[track_caller]
fn exec(node: &Machine, service: &str, script: &str) -> String {
    node.eventually(&format!(
        "sleep 0.3; docker exec $(docker ps -q -f name={service}.1) sh -c '{script}'"
    ))
}
