//! The `docker` command and Compose use our socket for everything, with dockerd or Podman behind it.

mod embedders;
mod engine_networks;
mod engine_requests;
mod etc_files;
mod everyday;
mod forwarding;
mod hardware;
mod interruptions;
mod leaving;
mod mounted_socket;
mod network_names;
mod older_engines;
mod open_connections;
mod overlay_networks;
mod restarts;
mod specification;

use std::rc::Rc;

use serde_json::{Value, json};

use crate::machine::{Machine, Site};

/// A web server that answers with the variable `NAME` and the client's address.
const SERVER: &str = "busybox httpd -f -p 0.0.0.0:80 -h /var/lib/www";

/// Boots a machine with an engine and our daemon. Its `docker` command uses our socket.
fn add_node(site: &Rc<Site>, name: &str, engine: &str) -> Machine {
    let node = site.add_machine(name, &["clients", engine]);
    node.start_engine();
    node.start_daemon();
    node.sh(
        "docker context create swarm --docker host=unix:///run/swarm-bin.sock
         docker context use swarm
         mkdir -p .docker/cli-plugins
         ln -s /usr/local/bin/docker-compose /usr/local/bin/docker-buildx .docker/cli-plugins",
    );
    node
}

/// The only node of a swarm, with the attachable network `app`, 10.7.0.0/24.
fn add_manager(site: &Rc<Site>, engine: &str) -> Machine {
    let manager = add_node(site, "manager", engine);
    manager.sh("docker swarm init --advertise-addr eth1");
    manager.sh("docker network create -d overlay --attachable --subnet 10.7.0.0/24 app");
    manager
}

/// Replaces a container in the way of Watchtower, and compares the new one with it.
fn create_again(node: &Machine, name: &str) {
    let inspect = || -> Value {
        let format = "{{json .}}";
        serde_json::from_str(&node.sh(&format!("docker inspect -f '{format}' {name}"))).unwrap()
    };
    let old = inspect();

    let mut request = old["Config"].clone();
    request["HostConfig"] = old["HostConfig"].clone();
    request["NetworkingConfig"] = json!({"EndpointsConfig": old["NetworkSettings"]["Networks"]});
    node.write("/root/request.json", &request.to_string());
    node.sh(&format!(
        "docker rm -f {name}
         curl -sS --fail-with-body --unix-socket /run/swarm-bin.sock -d @/root/request.json \
           -H 'Content-Type: application/json' 'http://docker/containers/create?name={name}' >&2
         docker start {name}"
    ));

    let new = inspect();
    for place in [
        "/Config/Hostname",
        "/HostConfig/Binds",
        "/HostConfig/Mounts",
        "/HostConfig/NetworkMode",
        "/HostConfig/PortBindings",
        "/NetworkSettings/Networks/app/Aliases",
    ] {
        assert_eq!(new.pointer(place), old.pointer(place), "{place}");
    }
}

/// Runs a script that must fail with this text.
#[track_caller]
fn expect_error(node: &Machine, script: &str, text: &str) {
    println!("{}$ {script}", node.name);
    let output = node.run(script);
    let is_expected = !output.succeeded && output.stderr.contains(text);
    assert!(is_expected, "{}{}", output.stdout, output.stderr);
}

fn expect_nothing_left(node: &Machine) {
    node.expect_output(&format!("{} ps -aq", node.engine_command()), "");
    node.expect_output("swarm-bin attachment ls --json", "[]");
    node.expect_output("ls -A /var/lib/swarm-bin/attached", "");
    node.expect_output("ls /run/swarm-tasks 2> /dev/null | grep swarm || true", "");
}
