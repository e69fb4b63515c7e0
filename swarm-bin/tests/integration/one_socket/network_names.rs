//! Networks of the engine and of the swarm whose names and IDs look alike, and the engines' instances of the
//! swarm's bridge networks.

use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::rc::Rc;

use serde_json::{Value, json};

use super::{add_manager, add_node, expect_error};
use crate::machine::{Machine, Site};

#[test(variant, root)]
fn a_name_never_means_another_network_of_dockerd() {
    names_keep_their_meaning("docker");
}

#[test(variant, root)]
fn a_name_never_means_another_network_of_podman() {
    names_keep_their_meaning("podman5");
}

#[test(variant, root)]
fn containers_of_dockerd_start_again_in_a_bridge_of_the_swarm() {
    let (_manager, worker) = containers_start_again("docker");

    // Podman would keep the network for its stopped containers.
    let engine = worker.engine_command();
    for command in ["start", "restart"] {
        worker.sh(&format!(
            "docker stop plain paired; {engine} network prune -f | grep lan
             docker {command} plain paired"
        ));
        worker.sh("docker exec paired ping -c 1 fixed; docker exec plain ping -c 1 paired");
    }
}

#[test(variant, root)]
fn containers_of_podman_start_again_in_a_bridge_of_the_swarm() {
    containers_start_again("podman5");
}

fn names_keep_their_meaning(engine: &str) {
    let (manager, worker) = two_nodes(&Site::new(), engine);
    overlay_named_like_a_local_id(&manager, &worker);
    bridge_named_like_an_overlay_id(&manager);
    one_name_in_two_scopes(&manager);

    // Only a short prefix needs the leader.
    let id = worker.sh("docker network inspect -f '{{.Id}}' lan");
    manager.stop("daemon", "TERM");
    for term in ["lan", &id[..12]] {
        worker.sh(&format!("docker create --network {term} busybox"));
    }
    let create = format!("docker create --network {} busybox", &id[..5]);
    expect_error(&worker, &create, "leader does not answer");
}

fn overlay_named_like_a_local_id(manager: &Machine, worker: &Machine) {
    let id = worker.sh("docker network create lan");
    let (open, closed, prefix) = (&id[..3], &id[..4], &id[..5]);
    manager.sh(&format!(
        "docker network create -d overlay --attachable --subnet 10.77.0.0/24 {open}
         docker network create -d overlay {closed}"
    ));

    assert_eq!(driver(worker, open), "overlay");
    assert_eq!(driver(worker, prefix), "bridge");
    assert_eq!(id_in_scope(worker, open, "local"), "");
    for name in [open, closed] {
        assert!(!worker.run(&format!("docker network rm {name}")).succeeded);
    }
    let create = format!("docker create --network {closed} busybox");
    expect_error(worker, &create, "not manually attachable");

    worker.sh(&format!(
        "{RUN} --name local --network lan busybox sleep 999"
    ));
    assert_eq!(worker.sh(&format!("docker ps -qf network={open}")), "");
    let disconnect = format!("docker network disconnect {open} local");
    expect_error(worker, &disconnect, "not connected");
    worker.sh(&format!(
        "docker network connect {open} local; docker exec local ip addr | grep 10.77.0.
         {disconnect}; docker rm -f local
         docker run --rm --network {open} busybox ip addr | grep 10.77.0."
    ));
}

fn bridge_named_like_an_overlay_id(manager: &Machine) {
    let id = manager.sh("docker network inspect -f '{{.Id}}' app");
    let name = &id[..3];
    manager.sh(&format!("docker network create {name}"));
    assert_eq!(driver(manager, name), "bridge");
    assert_eq!(id_in_scope(manager, name, "swarm"), "");

    let service = format!("docker service create -d --network {name} hello");
    expect_error(manager, &service, "cannot be used with services");
    let spec = format!(
        r#"{{"TaskTemplate": {{"ContainerSpec": {{"Image": "hello"}}, "Networks": [{{"Target": "{name}"}}]}}}}"#
    );
    manager.sh(&format!(
        "{CURL} -H 'Content-Type: application/json' -d '{spec}' http://docker/services/create |
             grep 'cannot be used with services'
         docker network rm {name}"
    ));
    assert_eq!(driver(manager, name), "overlay");
}

fn one_name_in_two_scopes(manager: &Machine) {
    let local = manager.sh("docker network create --subnet 10.78.0.0/24 shop");
    let of_stack = manager.sh("docker network create -d overlay shop");
    assert_eq!(id_in_scope(manager, "shop", "local"), local);
    assert_eq!(id_in_scope(manager, "shop", "swarm"), of_stack);
    for command in ["network inspect shop", "network rm shop"] {
        expect_error(manager, &format!("docker {command}"), "is ambiguous");
    }

    // Only one of the two can take a container, unless both are attachable.
    manager.sh(&format!(
        "{RUN} --name member --network shop busybox sleep 999
         docker exec member ip addr | grep 10.78.0.; docker network rm {of_stack}"
    ));
    let attachable = manager.sh("docker network create -d overlay --attachable shop");
    expect_error(
        manager,
        "docker create --network shop busybox",
        "is ambiguous",
    );
    let connect = format!("docker network connect {attachable} member");
    expect_error(manager, &connect, "local network named shop");
    manager.sh(&format!(
        "docker network disconnect shop member; {connect}; docker network disconnect shop member
         docker service create -d --network shop hello; docker network rm {local}"
    ));
}

fn containers_start_again(engine: &str) -> (Machine, Machine) {
    let (manager, mut worker) = two_nodes(&Site::new(), engine);

    // No command line is quick enough to use a network before the worker has heard of it.
    for name in ["first", "second", "third"] {
        let network =
            json!({"Name": name, "Driver": "bridge", "Scope": "swarm", "Attachable": true});
        let id = post(&manager, "/networks/create", &network);
        let container =
            json!({"Image": "busybox", "Cmd": ["true"], "HostConfig": {"NetworkMode": id}});
        let container = post(&worker, "/containers/create", &container);
        worker.sh(&format!(
            "docker start {container}; docker rm -f {container}"
        ));
    }

    let id =
        manager.sh("docker network create --scope swarm --attachable --subnet 10.79.0.0/24 lan");
    worker.sh(&format!(
        "{RUN} --name plain --restart always --network name={id},alias=fixed,ip=10.79.0.9 busybox sleep 999
         {RUN} --name paired --network app --network {id:.12} busybox sleep 999
         {RUN} --name later busybox sleep 999; docker network connect {id} later
         docker stop plain paired later
         docker network create unused; docker network create --label keep kept"
    ));

    let pruned = worker.sh("docker network prune -f --filter label!=keep | sed 1d");
    assert_eq!(pruned.trim(), "unused");
    assert_eq!(worker.sh("docker network prune -f | sed 1d").trim(), "kept");

    // Docker starts `plain` before our daemon runs.
    worker.reboot();
    worker.start_engine();
    if engine == "docker" {
        worker.eventually(&format!("{} exec plain true", worker.engine_command()));
    }
    worker.start_daemon();
    worker.eventually("docker start plain paired later");
    worker.sh("docker exec paired ping -c 1 10.79.0.9; docker exec later ping -c 1 fixed");
    worker.sh("docker rm -f later");
    (manager, worker)
}

fn two_nodes(site: &Rc<Site>, engine: &str) -> (Machine, Machine) {
    let manager = add_manager(site, engine);
    let worker = add_node(site, "worker", engine);
    let token = manager.sh("docker swarm join-token -q worker");
    worker.sh(&format!(
        "docker swarm join --token {token} {}",
        manager.addr
    ));
    (manager, worker)
}

/// Creates an object, and returns its ID.
fn post(node: &Machine, path: &str, body: &Value) -> String {
    let body = body.to_string();
    let mut socket = UnixStream::connect(node.path("/run/swarm-bin.sock")).unwrap();
    let head = format!(
        "POST {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}",
        body.len()
    );
    write!(socket, "{head}\r\n\r\n{body}").unwrap();

    let response = io::read_to_string(socket).unwrap();
    let (_, created) = response.split_once("\r\n\r\n").unwrap();
    let created: Value = serde_json::from_str(created).unwrap();
    created["Id"].as_str().expect(&response).to_owned()
}

fn driver(node: &Machine, term: &str) -> String {
    node.sh(&format!(
        "docker network inspect -f '{{{{.Driver}}}}' {term}"
    ))
}

/// Empty if the scope has no such network.
fn id_in_scope(node: &Machine, term: &str, scope: &str) -> String {
    let answer = node.sh(&format!(
        "{CURL} 'http://docker/networks/{term}?scope={scope}'"
    ));
    let answer: Value = serde_json::from_str(&answer).unwrap();
    answer["Id"].as_str().unwrap_or_default().to_owned()
}

const RUN: &str = "docker run -d --cap-add NET_RAW --stop-signal KILL";
const CURL: &str = "curl -sS --unix-socket /run/swarm-bin.sock";
