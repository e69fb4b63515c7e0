//! A tutorial about the networks of stacks, statement by statement.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{add_machines, create_swarm, expect_no_containers, wait_for_services};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn every_statement_holds() {
    let site = Site::new();
    let nodes = add_machines(&site, 3, "docker");
    let client = site.add_machine("client", &["docker"]);
    create_swarm(&nodes);
    for node in &nodes {
        node.load_image("python", "python:3");
    }
    let manager = &nodes[0];

    stacks_have_separate_default_networks(manager);
    networks_get_the_prefix_of_their_stack(manager);
    an_external_network_must_exist(manager);

    start_services_in_an_external_network(manager);
    services_call_each_other_at_registered_addresses(&client, &nodes);
    nginx_and_the_routing_mesh_both_balance(&client);

    manager.sh("docker stack rm one two three base providers consumers");
    manager.eventually("! docker network ls | grep -e _default -e three_chaos -e exactly_this");
    manager.sh("docker network inspect chaos_net");
    for node in &nodes {
        expect_no_containers(node);
    }
}

fn stacks_have_separate_default_networks(manager: &Machine) {
    let output = deploy(manager, "one", &format!("services: {{web: {{{WEB}}}}}"));
    assert!(output.contains("Creating network one_default"), "{output}");
    manager.sh("docker network ls | grep 'one_default  *overlay  *swarm'");

    let probe = format!("{WEB}, deploy: {{placement: {{constraints: [node.role == manager]}}}}");
    deploy(
        manager,
        "two",
        &format!("services: {{web2: {{{WEB}}}, probe: {{{probe}}}}}"),
    );
    wait_for_services(manager);

    let format = "{{index (index .NetworksAttachments 0).Addresses 0}}";
    let address = manager.sh(&format!(
        "docker inspect -f '{format}' $(docker service ps -q one_web) | cut -d / -f 1"
    ));
    let request = "docker exec $(docker ps -q -f name=two_probe) timeout 2 wget -q -O -";
    manager.eventually(&format!("{request} http://web2"));
    for other in ["web", "one_web", &address] {
        manager.sh(&format!("! {request} http://{other}"));
    }
}

fn networks_get_the_prefix_of_their_stack(manager: &Machine) {
    let stack = format!(
        "services: {{web: {{{WEB}, networks: [chaos, named]}}}}\n\
         networks: {{chaos: {{driver: overlay}}, named: {{driver: overlay, name: exactly_this}}}}"
    );
    deploy(manager, "three", &stack);

    let output = manager.sh("docker network ls --format '{{.Name}}'");
    let names: BTreeSet<&str> = output.lines().collect();
    assert!(names.contains("three_chaos") && names.contains("exactly_this"));
    assert!(!names.contains("chaos"));
}

fn an_external_network_must_exist(manager: &Machine) {
    write_stack(
        manager,
        &format!("services: {{web: {{{WEB}}}}}\n{EXTERNAL}"),
    );
    let error = manager.run(&format!("{DEPLOY} four")).expect_error();
    assert!(
        error.contains("declared as external, but could not be found"),
        "{error}"
    );
}

/// Three stacks in one network.
fn start_services_in_an_external_network(manager: &Machine) {
    manager.sh("docker network create -d overlay chaos_net; docker network rm chaos_net");
    manager.sh("docker network create -d overlay --subnet=10.0.15.0/24 chaos_net");
    manager.write("/root/app.py", include_str!("networks_tutorial.py"));

    let registry = service("registry", "2181", "");
    let provider = service("provider", "20880 registry:2181", TWO_REPLICAS);
    let consumer = service("consumer", "8081 registry:2181", TWO_REPLICAS);
    let gateway = service(
        "gateway",
        "8080",
        &format!("{TWO_REPLICAS}, ports: ['8080:8080']"),
    );

    for (stack, services) in [
        ("base", registry),
        ("providers", provider),
        ("consumers", consumer + &gateway),
    ] {
        let configs = "configs: {app.py: {file: app.py}}";
        deploy(
            manager,
            stack,
            &format!("services:\n{services}{configs}\n{EXTERNAL}"),
        );
    }
    wait_for_services(manager);
}

/// One of the three nodes has no task of the gateway.
fn services_call_each_other_at_registered_addresses(client: &Machine, nodes: &[Machine]) {
    for node in nodes {
        let url = format!("http://{}:8080", node.addr);
        client.eventually(&format!(
            "for request in $(seq 8); do curl -fsS -m 10 {url} | grep '20880.*20880'; done"
        ));

        let answers = request_many(client, &url);
        assert_eq!(distinct(&answers, "consumer").len(), 2);
        for answer in &answers {
            for provider in answer["providers"].as_array().unwrap() {
                assert!(
                    provider.as_str().unwrap().starts_with("10.0.15."),
                    "{answer}"
                );
            }
        }
    }
}

fn nginx_and_the_routing_mesh_both_balance(client: &Machine) {
    client.start_engine();
    client.load_image("nginx", "nginx:latest");
    client.write("/root/proxy.conf", NGINX_CONF);
    let docker = client.engine_command();
    client.sh(&format!(
        "{docker} run -d --network host -v /root/proxy.conf:/etc/nginx/conf.d/default.conf nginx"
    ));
    client.eventually("curl -fsS -m 10 http://127.0.0.1");

    let answers = request_many(client, "http://127.0.0.1");
    assert_eq!(distinct(&answers, "gateway").len(), 2);
    let nodes = client.sh(
        "for request in $(seq 12); do curl -fsSi http://127.0.0.1; done | grep X-Node | sort -u",
    );
    assert_eq!(nodes.lines().count(), 3, "{nodes}");
}

/// A line of a stack file, for a role of `networks_tutorial.py`.
fn service(role: &str, arguments: &str, more_keys: &str) -> String {
    format!(
        "  {role}: {{image: 'python:3', command: 'python /app.py {role} {arguments}', \
         configs: [app.py], stop_signal: SIGKILL, {more_keys}}}\n"
    )
}

fn deploy(manager: &Machine, name: &str, stack: &str) -> String {
    write_stack(manager, stack);
    manager.sh(&format!("{DEPLOY} {name}"))
}

fn write_stack(manager: &Machine, stack: &str) {
    manager.write("/root/stack.yml", &format!("version: '3.7'\n{stack}\n"));
}

/// With 30 requests, the probability that one of two tasks gets none is 1 in 500 million.
fn request_many(client: &Machine, url: &str) -> Vec<Value> {
    let script = format!("for request in $(seq 30); do curl -fsS -m 10 -w '\\n' {url}; done");
    let output = client.sh(&script);
    output
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn distinct<'a>(answers: &'a [Value], key: &str) -> BTreeSet<&'a str> {
    answers
        .iter()
        .map(|answer| answer[key].as_str().unwrap())
        .collect()
}

const DEPLOY: &str = "docker stack deploy --resolve-image never -c stack.yml";
const WEB: &str = "image: busybox, command: httpd -f -h /var/lib/www, stop_signal: SIGKILL";
const TWO_REPLICAS: &str = "deploy: {replicas: 2}";
const EXTERNAL: &str = "networks: {default: {external: {name: chaos_net}}}";
const NGINX_CONF: &str = "
upstream swarm {
    zone swarm 64k;
    server 192.168.99.1:8080;
    server 192.168.99.2:8080;
    server 192.168.99.3:8080;
}
server {
    listen 80;
    location / { proxy_pass http://swarm; add_header X-Node $upstream_addr always; }
}
";
