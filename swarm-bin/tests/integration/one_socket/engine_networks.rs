//! Containers that are in a bridge network of the engine and in an overlay network.

use super::{SERVER, add_manager, create_again, expect_error, mounted_socket, open_connections};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn containers_of_dockerd_are_in_bridge_and_overlay_networks() {
    let node = both_networks("docker");

    // The node has no task, so only the route of the gateway bridge tells the engine of its subnet.
    let subnet = "docker network inspect -f '{{(index .IPAM.Config 0).Subnet}}'";
    let gateway = node.sh(&format!("{subnet} docker_gwbridge"));
    assert_ne!(node.sh(&format!("{subnet} local")), gateway);

    let create = format!("network create --subnet {gateway} same");
    expect_error(&node, &format!("docker {create}"), "overlaps");
    node.sh(&format!("{} {create}", node.engine_command()));
    node.eventually("docker info 2>&1 | grep 'of the gateway bridge'");

    node.sh(&format!(
        "docker network create -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 private
         docker run -d --name bound --network private --network app -p 8082:80 \
             --hostname a --domainname b.c --stop-signal KILL busybox {SERVER}"
    ));
    node.eventually("curl -fsS -m 5 127.0.0.1:8082");
    assert_eq!(node.sh("docker port bound"), "80/tcp -> 127.0.0.1:8082");
    assert_eq!(node.sh("docker exec bound hostname -f"), "a.b.c");
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn containers_of_podman_are_in_bridge_and_overlay_networks() {
    let node = both_networks("podman5");
    mounted_socket::survives_a_daemon_restart(&node);
}

fn both_networks(engine: &str) -> Machine {
    let site = Site::new();
    let node = add_manager(&site, engine);
    node.sh("docker network create local");
    for (name, network) in [("db", "local"), ("proxy", "app")] {
        node.sh(&format!(
            "docker run -d --name {name} --network {network} --stop-signal KILL busybox {SERVER}"
        ));
        node.eventually(&format!("docker exec {name} wget -qO- 127.0.0.1"));
    }

    // The first action of the program needs both networks.
    let program = format!("sh -c '{REACH_BOTH} && exec {SERVER}'");
    node.sh(&format!(
        "docker run -d --name web --network local --network name=app,alias=site -p 8081:80 \
         --hostname front --stop-signal KILL busybox {program}"
    ));
    expect_member_of_both(&node, "web");
    node.eventually("curl -fsS -m 5 192.168.99.1:8081");
    let sysctls = "cd /proc/sys/net/ipv4; cat ip_forward ip_unprivileged_port_start | xargs";
    assert_eq!(
        node.sh(&format!("docker exec web sh -c '{sysctls}'")),
        "0 0"
    );
    for (options, expected) in [("", "1 0"), ("--sysctl net.ipv4.ip_forward=0", "0 0")] {
        let vpn = format!("docker run --rm --network app --cap-add NET_ADMIN {options} busybox");
        assert_eq!(node.sh(&format!("{vpn} sh -c '{sysctls}'")), expected);
    }
    let members = "docker network inspect local -f '{{range .Containers}}{{println .Name}}{{end}}'";
    assert_eq!(node.sh(&format!("{members} | sort | xargs")), "db web");

    create_again(&node, "web");
    expect_member_of_both(&node, "web");
    node.sh("docker exec proxy wget -qO- site; docker rm -f web");

    for (first, second) in [("local", "app"), ("app", "local")] {
        node.sh(&format!(
            "docker create --name {first}-first --network {first} --stop-signal KILL busybox {program}
             docker network connect {second} {first}-first
             docker start {first}-first"
        ));
        expect_member_of_both(&node, &format!("{first}-first"));
    }

    // Now these two run when they get their second network.
    node.sh("docker network connect local proxy; docker network connect app db");
    expect_member_of_both(&node, "proxy");
    expect_member_of_both(&node, "db");

    node.sh("docker rm -f local-first app-first proxy db");
    node.expect_output(&format!("{} ps -aq", node.engine_command()), "");

    open_connections::survive_changes_of_networks(&site, &node);
    node
}

fn expect_member_of_both(node: &Machine, name: &str) {
    node.eventually(&format!(
        "docker exec {name} sh -c '{REACH_BOTH}'
         docker exec db wget -qO- {name}
         docker exec proxy wget -qO- {name}"
    ));
}

const REACH_BOTH: &str = "wget -qO- proxy && wget -qO- db";
