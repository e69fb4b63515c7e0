//! Containers that are also in a bridge network outlive their node's membership.

use super::{SERVER, add_manager, add_node, expect_error, expect_nothing_left};
use crate::machine::{Machine, Site};

with_each_engine!(containers_with_a_bridge_keep_serving);

fn containers_with_a_bridge_keep_serving(layer: &str) {
    let site = Site::new();
    let manager = add_manager(&site, layer);
    let worker = add_node(&site, "worker", layer);
    let token = manager.sh("docker swarm join-token -q worker");
    let join = format!("docker swarm join --token {token} {}", manager.addr);
    worker.sh(&join);

    // There are three ways to get into both networks.
    let run = "docker run -d --restart always --stop-timeout 0";
    worker.sh(&format!(
        "docker network create local
         {run} --name both --network local --network app -p 8081:80 -p 81 busybox {SERVER}
         {run} --name bridge-first --network local -p 8082:80 busybox {SERVER}
         docker network connect app bridge-first
         {run} --name overlay-first --network app -p 8083:80 busybox {SERVER}
         docker network connect local overlay-first"
    ));
    let interfaces = worker.sh("docker exec overlay-first ls /sys/class/net | grep -v ^eth");
    assert_eq!(interfaces, "lo", "a firewall rule for eth+ would miss one");

    let automatic_port = worker.sh("docker port both 81");
    let starts = "docker inspect -f '{{.State.StartedAt}}' both bridge-first";
    let before = worker.sh(starts);
    worker.sh("docker swarm leave");
    let mut serving = vec![("both", 8081), ("bridge-first", 8082)];
    if layer == "docker" {
        serving.push(("overlay-first", 8083));
    } else {
        expect_error(
            &worker,
            "docker restart overlay-first",
            "create the container again",
        );
    }

    for (name, port) in &serving {
        expect_serving(&manager, &worker, name, *port, "local");
    }
    assert_eq!(worker.sh(starts), before);
    for (name, port) in &serving {
        worker.sh(&format!("docker restart {name}"));
        expect_serving(&manager, &worker, name, *port, "local");
    }

    assert_eq!(worker.sh("docker port both 81"), automatic_port);

    // Podman 4 resolves no names without a plugin.
    if layer != "podman4" {
        worker.eventually("docker exec both wget -qO- bridge-first");
    }

    worker.sh("docker network disconnect app bridge-first");
    worker.sh(&join);
    for (name, port) in &serving {
        let networks = if *name == "bridge-first" {
            "local"
        } else {
            "app local"
        };
        expect_serving(&manager, &worker, name, *port, networks);
    }

    // Another swarm's network is not theirs, although it has the same name.
    worker.sh("docker swarm leave
         docker swarm init --advertise-addr eth1
         docker network create -d overlay --attachable app
         docker restart both");
    expect_serving(&manager, &worker, "both", 8081, "local");

    worker.sh("docker rm -f both bridge-first overlay-first");
    expect_nothing_left(&worker);
}

fn expect_serving(client: &Machine, node: &Machine, name: &str, port: u16, networks: &str) {
    let format = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}";
    node.expect_output(
        &format!("docker inspect -f '{format}' {name} | xargs"),
        networks,
    );
    client.eventually(&format!("curl -fsS -m 5 {}:{port}", node.addr));
    node.eventually(&format!("docker port {name} | grep :{port}"));
}
