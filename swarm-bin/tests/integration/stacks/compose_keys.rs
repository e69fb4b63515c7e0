//! Each key of a stack file has its effect. The files in `compose_keys/` have a service for each
//! key, and its checks as comments:
//!
//! | comment | a command that must succeed |
//! |---|---|
//! | `# inside:` | in the container of a task |
//! | `# node:` | on the node; it has `$service`, `$container`, and `inspect FIELD` for the engine's view |

use super::{add_machines, create_swarm, expect_no_containers, wait_for_services};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn the_keys_for_containers_work_with_dockerd() {
    keys_work("docker", &[CONTAINERS, DOCKERD]);
}

#[test(variant, root)]
fn the_keys_for_containers_work_with_podman() {
    keys_work("podman4", &[CONTAINERS]);
}

#[test(slow, root)]
fn the_keys_for_networks_and_scheduling_work() {
    keys_work("docker", &[SWARM]);
}

fn keys_work(engine: &str, files: &[&str]) {
    let nodes = add_machines(&Site::new(), 1, engine);
    create_swarm(&nodes);
    let node = &nodes[0];
    node.load_image("web", "web:latest");
    node.sh("docker node update --label-add colour=red node1");
    node.write("/root/hello.txt", "hello\n");
    node.write("/root/settings.env", "FROM_FILE=yes\n");

    for file in files {
        node.write("/root/stack.yml", file);
        node.sh("docker stack deploy --resolve-image never -c stack.yml keys");
    }
    wait_for_services(node);

    let failures: Vec<String> = files
        .iter()
        .flat_map(|file| run_checks(node, file))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    node.sh("docker stack rm keys");
    expect_no_containers(node);
}

/// Returns the failed checks of a file, with their output.
fn run_checks(node: &Machine, file: &str) -> Vec<String> {
    let (_, rest) = file.split_once("\nservices:\n").unwrap();
    let mut failures = Vec::new();

    // Empty lines separate the services. They end at the next key without indentation.
    for service in rest.split("\n\n").take_while(|text| text.starts_with(' ')) {
        let (name, _) = service.trim_start().split_once(':').unwrap();
        let checks: Vec<String> = service.lines().filter_map(check_command).collect();
        assert!(!checks.is_empty(), "{name} has no check");

        for check in checks {
            let engine = node.engine_command();
            let output = node.run(&format!(
                r#"service=keys_{name}
                   container=$(docker ps -q -f label=com.docker.swarm.service.name=$service | head -n 1)
                   inspect() {{ {engine} inspect -f "{{{{json $1}}}}" $container | tee -a /dev/stderr; }}
                   {check}"#
            ));
            if !output.succeeded {
                failures.push(format!(
                    "{name}: {check}\n{}{}",
                    output.stdout, output.stderr
                ));
            }
        }
    }
    failures
}

fn check_command(line: &str) -> Option<String> {
    let line = line.trim_start();
    if let Some(command) = line.strip_prefix("# inside: ") {
        let quoted = command.replace('\'', r"'\''");
        return Some(format!("docker exec $container sh -exc '{quoted}'"));
    }
    line.strip_prefix("# node: ").map(str::to_owned)
}

const CONTAINERS: &str = include_str!("compose_keys/containers.yml");
const DOCKERD: &str = include_str!("compose_keys/dockerd.yml");
const SWARM: &str = include_str!("compose_keys/swarm.yml");
