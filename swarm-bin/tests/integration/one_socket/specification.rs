//! Rows of Docker's specification that need a container engine. CONTRIBUTING.md explains their identifiers.

use super::{SERVER, add_manager, add_node, expect_error};
use crate::machine::{Machine, Site};

#[test(variant, root)]
fn standalone_containers_behave_as_specified() {
    let site = Site::new();
    let manager = add_manager(&site, "docker");
    let worker = add_node(&site, "worker", "docker");
    let token = manager.sh("docker swarm join-token -q worker");
    worker.sh(&format!(
        "docker swarm join --token {token} {}",
        manager.addr
    ));
    for (node, name) in [(&manager, "far"), (&worker, "near")] {
        node.sh(&format!(
            "{RUN} --name {name} --network app busybox sleep 999"
        ));
    }

    inspect_shows_the_interface(&worker);
    names_follow_the_container(&manager, &worker);
    an_overlay_name_precedes_that_of_a_bridge(&worker);
    an_address_has_one_container_at_a_time(&manager, &worker);
    a_refused_network_is_not_listed(&manager, &worker);
    a_port_of_a_service_is_not_available(&manager, &worker);
}

/// D148, D150.
#[test(variant, root)]
fn the_dns_server_of_the_engine_may_be_in_an_internal_network() {
    let node = add_manager(&Site::new(), "docker");
    node.stop("engine", "TERM");
    node.write("/etc/docker/daemon.json", r#"{"dns": ["10.8.0.53"]}"#);
    node.start_engine();

    node.sh("docker network create -d overlay --attachable --internal --subnet 10.8.0.0/24 inside");
    let server = node.eventually(&format!(
        "{RUN} --network inside --ip 10.8.0.53 busybox sleep 999"
    ));

    // The image has no DNS server, so the machine lends one to the container's namespace.
    let pid = node.sh(&format!("docker inspect -f {{{{.State.Pid}}}} {server}"));
    node.write("/run/dns.py", DNS_SERVER);
    node.start("dns", &format!("nsenter -n -t {pid} python3 /run/dns.py"));

    node.eventually(
        "docker run --rm --network inside busybox nslookup -type=a licence.test | grep 192.0.2.7",
    );
}

/// S370, S371, S372.
fn inspect_shows_the_interface(node: &Machine) {
    let requested = "02:00:00:00:00:77";
    node.sh(&format!(
        "{RUN} --name chosen --network app --mac-address {requested} busybox sleep 999"
    ));

    for name in ["near", "chosen"] {
        let [addr, mac] = ["IPAddress", "MacAddress"].map(|field| endpoint(node, name, field));
        let interface = node.sh(&format!("docker exec {name} ip address show eth0"));
        for text in [format!("inet {addr}/24 "), format!("link/ether {mac} ")] {
            assert!(interface.contains(&text), "{text} in {interface}");
        }
    }
    assert_eq!(endpoint(node, "chosen", "MacAddress"), requested);
}

/// S466, D108, D115, D116, D117, D118, D120.
fn names_follow_the_container(manager: &Machine, worker: &Machine) {
    let expect_names = |known: &[&str], unknown: &[&str]| {
        for (node, client) in [(worker, "near"), (manager, "far")] {
            let lookup = |name| format!("docker exec {client} nslookup -type=a {name}.");
            for name in known {
                node.eventually(&format!("{} | grep 'Address: 10.7.0.'", lookup(name)));
            }
            for name in unknown {
                node.eventually(&format!("! {} | grep 'Address: 10.7.0.'", lookup(name)));
            }
        }
    };

    // Unlike a task, a container has its names without being healthy.
    worker.sh(&format!(
        "{RUN} --name old --network app --network-alias shop --health-cmd false busybox sleep 999"
    ));
    expect_names(&["old", "shop"], &[]);
    assert!(endpoint(worker, "old", "DNSNames").starts_with("[old shop"));

    worker.sh("docker rename old new");
    expect_names(&["new", "shop"], &["old"]);

    worker.sh("docker stop new");
    expect_names(&[], &["new", "shop"]);
    worker.sh("docker start new");
    expect_names(&["new", "shop"], &[]);

    worker.sh("docker network disconnect app new");
    expect_names(&[], &["new", "shop"]);
    worker.sh("docker network connect --alias store app new");
    expect_names(&["new", "store"], &["shop"]);
}

/// S468.
fn an_overlay_name_precedes_that_of_a_bridge(node: &Machine) {
    node.sh("docker network create aaa");
    for network in ["aaa", "app"] {
        node.sh(&format!(
            "{RUN} --network {network} --network-alias db -e NAME={network} busybox {SERVER}"
        ));
    }

    for (first, second) in [("aaa", "app"), ("app", "aaa")] {
        node.sh(&format!(
            "{RUN} --name {first}-first --network {first} busybox sleep 999
             docker network connect {second} {first}-first"
        ));
        node.consistently(&format!(
            "docker exec {first}-first wget -qO- db | grep '^app answers'"
        ));
    }
}

/// S269, S271, S274, S275.
fn an_address_has_one_container_at_a_time(manager: &Machine, worker: &Machine) {
    let options = "--stop-signal KILL --network app --ip 10.7.0.50";
    for (node, name) in [(worker, "first"), (manager, "second")] {
        node.sh(&format!(
            "docker create --name {name} {options} -e NAME={name} busybox {SERVER}"
        ));
    }
    let expect_server = |name: &str| {
        worker.eventually(&format!(
            "docker exec near timeout 2 wget -qO- 10.7.0.50 | grep '^{name} answers'"
        ));
    };

    worker.sh("docker start first");
    expect_server("first");
    expect_error(manager, "docker start second", "10.7.0.50");

    worker.sh("docker stop first");
    manager.eventually("docker start second");
    expect_server("second");

    let outside = "docker run --rm --network app --ip 10.9.9.9 busybox true";
    expect_error(worker, outside, "10.9.9.9");
}

/// S204, S206, S209, S211, S217, S218.
fn a_refused_network_is_not_listed(manager: &Machine, worker: &Machine) {
    manager.sh("docker network create -d overlay closed
         docker network create --config-only --subnet 172.30.0.0/24 only-here
         docker network create -d bridge --scope swarm --attachable --config-from only-here lan");

    for (network, cause) in [
        ("closed", "attachable"),
        ("ingress", "attachable"),
        ("lan", "only-here"),
    ] {
        let run = format!("docker run --rm --network {network} busybox true");
        expect_error(worker, &run, cause);
        let connect = format!("docker network connect {network} near");
        expect_error(worker, &connect, cause);
    }

    let names = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}";
    let listed = worker.sh(&format!("docker inspect -f '{names}' near"));
    assert_eq!(listed.trim(), "app");
}

/// S677, S679.
fn a_port_of_a_service_is_not_available(manager: &Machine, worker: &Machine) {
    manager.sh("docker service create -d -p 8080:8080 --constraint node.role==manager hello");
    let request = format!("curl -fsS -m 5 {}:8080 | grep 'hello from'", worker.addr);
    manager.eventually(&request);

    for network in ["app", "bridge"] {
        let run = format!("{RUN} --network {network} -p 8080:80 busybox {SERVER}");
        expect_error(worker, &run, "8080");
    }
    manager.consistently(&request);
}

/// A field of what `inspect` shows about a container in the network `app`.
fn endpoint(node: &Machine, container: &str, field: &str) -> String {
    node.sh(&format!(
        "docker inspect -f '{{{{.NetworkSettings.Networks.app.{field}}}}}' {container}"
    ))
}

const RUN: &str = "docker run -d --stop-signal KILL";

/// Answers every query with the address 192.0.2.7.
const DNS_SERVER: &str = "
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(('10.8.0.53', 53))
while True:
    query, client = server.recvfrom(512)
    question = query[12:query.index(0, 12) + 5]
    header = query[:2] + bytes.fromhex('8180 0001 0001 0000 0000')
    server.sendto(header + question + bytes.fromhex('c00c 0001 0001 00000001 0004 c0000207'), client)
";
