//! `examples/guestbook` on three nodes, with the application's image in a registry that needs a
//! password.

use std::rc::Rc;

use super::{STARTS_TIMEOUT, add_machines, create_swarm, expect_no_containers, wait_for_services};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn the_example_runs_with_dockerd() {
    the_example_runs("docker");
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn the_example_runs_with_podman() {
    the_example_runs("podman4");
}

fn the_example_runs(engine: &str) {
    let site = Site::new();
    let nodes = start_nodes(&site, engine);
    let client = start_registry(&site);
    let manager = &nodes[0];

    // The nodes have no credentials of their own.
    manager.sh(&format!(
        "{AS_USER} docker service create -d --name refused --restart-condition none {REGISTRY}/guestbook:1"
    ));
    manager.eventually(
        "docker service ps --no-trunc refused | grep -i -E 'no basic auth credentials|authentication required'",
    );
    manager.sh("docker service rm refused");

    deploy(manager, "1");
    client.eventually("curl -fsS -m 10 http://192.168.99.2:8000");
    client.eventually("curl -fsS -m 10 http://192.168.99.3:8000");
    client.sh("curl -fsS -m 10 -d first http://192.168.99.3:8000");
    expect_entries(&client, "first");

    the_proxy_cannot_reach_the_database(manager);
    a_failed_pull_keeps_the_old_tasks(manager);
    expect_entries(&client, "first");

    // Every task is replaced, except that of Traefik.
    let before = running_tasks(manager, "guestbook_app guestbook_db");
    manager.sh("docker service update -d --force guestbook_db");
    deploy(manager, "2");
    let after = running_tasks(manager, "guestbook_app guestbook_db");
    assert_eq!(after.lines().count(), 3);
    assert!(before.lines().all(|task| !after.contains(task)), "{after}");
    expect_entries(&client, "first");
    client.sh("curl -fsS -m 10 -d second http://192.168.99.1:8000");

    remove_stack(&nodes);
    deploy(manager, "2");
    expect_entries(&client, "first\nsecond");
    remove_stack(&nodes);
}

/// Not even if someone puts it into the database's network.
fn the_proxy_cannot_reach_the_database(manager: &Machine) {
    manager.sh("docker service update -q --network-add guestbook_back guestbook_proxy");
    manager.eventually("swarm-bin enter guestbook_proxy -- getent hosts db");
    manager.sh("swarm-bin trace guestbook_proxy db:5432 | grep 'FAILED.*allow-from=app:5432'");
    manager.sh("swarm-bin trace guestbook_app db:5432");

    // The map counts real connections, but no traces.
    manager.sh("! swarm-bin enter guestbook_proxy -- curl -m 2 db:5432");
    manager.sh("swarm-bin map guestbook_db | grep -E '^guestbook_proxy +guestbook_db +5432/tcp +0 +0 +[1-9]'");
    manager.sh("docker service update -q --network-rm guestbook_back guestbook_proxy");
}

fn a_failed_pull_keeps_the_old_tasks(manager: &Machine) {
    let before = running_tasks(manager, "guestbook_app");

    manager.sh(&format!(
        "{AS_USER} docker service update -d --with-registry-auth --image {REGISTRY}/guestbook:missing guestbook_app"
    ));
    manager.eventually("docker service ps --no-trunc guestbook_app | grep -E 'manifest unknown|missing: not found'");
    let state = "docker service inspect -f '{{.UpdateStatus.State}}' guestbook_app";
    manager.expect_output(state, "rollback_completed");

    assert_eq!(running_tasks(manager, "guestbook_app"), before);
}

/// Three nodes. The manager has the example, and the images that are not in the registry.
fn start_nodes(site: &Rc<Site>, engine: &str) -> Vec<Machine> {
    let nodes = add_machines(site, 3, engine);
    for node in &nodes {
        allow_http_registry(node);
    }
    create_swarm(&nodes);

    let manager = &nodes[0];
    manager.load_image("traefik", "traefik:v3");
    manager.load_image("postgres", "postgres:15");
    manager.write("/root/stack.yml", STACK);
    manager.sh(readme_command("db_password.txt"));

    // Not in the home directory, where the daemon would find the credentials.
    let auths = format!(r#"{{"auths": {{"{REGISTRY}": {{"auth": "{CREDENTIALS}"}}}}}}"#);
    manager.write("/root/user/config.json", &auths);
    nodes
}

/// A machine outside of the swarm, whose registry has the application with the tags 1 and 2.
fn start_registry(site: &Rc<Site>) -> Machine {
    let machine = site.add_machine("registry", &["docker", "registry"]);
    allow_http_registry(&machine);
    machine.write("/etc/registry/config.yml", REGISTRY_CONFIG);
    machine.write("/etc/registry/htpasswd", HTPASSWD);
    machine.start("registry", "docker-registry serve /etc/registry/config.yml");
    machine.start_engine();

    machine.load_image("python", "python:3.11-slim");
    machine.write("/root/app/Dockerfile", DOCKERFILE);
    machine.write("/root/app/app.py", APP);

    let docker = machine.engine_command();
    machine.eventually(&format!("{docker} login -u alice -p secret {REGISTRY}"));
    for tag in ["1", "2"] {
        let image = format!("{REGISTRY}/guestbook:{tag}");
        machine.sh(&format!(
            "{docker} build --label version={tag} -t {image} app"
        ));
        machine.sh(&format!("{docker} push {image}"));
    }
    machine
}

fn allow_http_registry(machine: &Machine) {
    machine.write(
        "/etc/docker/daemon.json",
        &format!(r#"{{"insecure-registries": ["{REGISTRY}"]}}"#),
    );
    machine.write(
        "/etc/containers/registries.conf",
        &format!("[[registry]]\nlocation = \"{REGISTRY}\"\ninsecure = true\n"),
    );
}

fn deploy(manager: &Machine, tag: &str) {
    let command = readme_command("docker stack deploy");
    manager.sh(&format!(
        "{AS_USER} APP_IMAGE={REGISTRY}/guestbook:{tag} {command}"
    ));
    wait_for_services(manager);
}

/// Removes the stack, and checks that only its volume is left.
fn remove_stack(nodes: &[Machine]) {
    let manager = &nodes[0];
    manager.sh("docker stack rm guestbook");

    for node in nodes {
        expect_no_containers(node);
        node.eventually("! nft --stateless list ruleset | grep -w 8000");
    }
    manager.eventually_within(STARTS_TIMEOUT, "! docker network ls | grep guestbook");
    assert_eq!(manager.sh("docker secret ls -q"), "");
    assert_eq!(manager.sh("docker volume ls -q"), "guestbook_data");
    manager.sh("swarm-bin ipam audit");
}

#[track_caller]
fn expect_entries(client: &Machine, entries: &str) {
    for node in 1..=3 {
        let request = format!("curl -fsS -m 10 http://192.168.99.{node}:8000");
        client.expect_output(&request, entries);
    }
}

/// Their ids, one in each line.
fn running_tasks(manager: &Machine, services: &str) -> String {
    manager.sh(&format!(
        "docker service ps --format '{{{{.ID}}}} {{{{.CurrentState}}}}' {services} | awk '$2 == \"Running\" {{ print $1 }}' | sort"
    ))
}

/// The first line of the example's README that contains this text.
fn readme_command(text: &str) -> &'static str {
    README.lines().find(|line| line.contains(text)).unwrap()
}

const README: &str = include_str!("../../../../examples/guestbook/README.md");
const STACK: &str = include_str!("../../../../examples/guestbook/stack.yml");
const DOCKERFILE: &str = include_str!("../../../../examples/guestbook/app/Dockerfile");
const APP: &str = include_str!("../../../../examples/guestbook/app/app.py");

/// The environment of a user who has logged in to the registry.
const AS_USER: &str = "DOCKER_CONFIG=/root/user DOCKER_HOST=unix:///run/swarm-bin.sock";

/// On the fourth machine.
const REGISTRY: &str = "192.168.99.4:5000";
/// `alice:secret`, in base 64 and with bcrypt.
const CREDENTIALS: &str = "YWxpY2U6c2VjcmV0";
const HTPASSWD: &str = "alice:$2b$04$4wKXhuqPHQbv/Sr1BMokTu2giCtJK9rWw22xnCsGEQI3Cs71Dk0Ru\n";
const REGISTRY_CONFIG: &str = "\
version: 0.1
log: {level: error, accesslog: {disabled: true}}
storage: {filesystem: {rootdirectory: /var/lib/registry}}
http: {addr: ':5000'}
auth: {htpasswd: {realm: test, path: /etc/registry/htpasswd}}
";
