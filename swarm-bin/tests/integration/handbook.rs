//! The commands of the handbook work as printed.
//!
//! Blocks marked `console` have [commands](crate::documented). One without a host runs outside of the
//! demo, with the socket of its first node. A `yaml` block that begins with `# NAME` is that file.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use test_harness::{scaled, wait_until};

use crate::common::{Cluster, CommandOutput, User};
use crate::documented::{DocumentedCommand, documented_commands};

const HANDBOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/handbook");
/// Commands with these words change nothing. They are repeated until they show the last change.
const QUERIES: [&str; 6] = [" ls", " ps ", " inspect ", "curl ", " enter ", " doctor"];
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

#[test(slow, programs("docker", "nsenter", "curl"))]
fn the_tutorial_of_the_routing_mesh_works_as_printed() {
    run_page(&Cluster::start(User::current(), 3), "tutorial-mesh.md");
}

#[test(slow, programs("docker", "nsenter", "curl", "getent"))]
fn the_tutorial_of_stacks_works_as_printed() {
    run_page(&start_swarm(), "tutorial-stacks.md");
}

#[test(slow, programs("docker", "nsenter", "curl", "ip"))]
fn the_page_about_networks_works_as_printed() {
    run_page(&start_swarm(), "networks.md");
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn the_page_about_policies_works_as_printed() {
    run_page(&start_swarm(), "policies.md");
}

#[test(slow, programs("docker", "nsenter"))]
fn the_page_about_operations_works_as_printed() {
    let cluster = start_swarm();
    run_page(&cluster, "operations.md");
    run_page(&cluster, "recovery.md");
}

fn start_swarm() -> Cluster {
    let cluster = Cluster::start(User::current(), 3);
    cluster.create_swarm("worker");
    cluster
}

/// Runs all commands of a page, and compares their output.
pub fn run_page(cluster: &Cluster, name: &str) {
    let page = fs::read_to_string(Path::new(HANDBOOK).join(name)).unwrap();
    assert!(page.contains("```console"), "{name} has no commands");

    for block in page.split("\n```").skip(1).step_by(2) {
        if let Some(file) = block.strip_prefix("yaml\n# ") {
            let (name, content) = file.split_once('\n').unwrap();
            fs::write(cluster.session().home.join(name), content).unwrap();
        } else if let Some(transcript) = block.strip_prefix("console\n") {
            for command in documented_commands(transcript, "$ ") {
                run(cluster, &command);
            }
        }
    }
}

fn run(cluster: &Cluster, command: &DocumentedCommand<'_>) {
    // A diagnosis has to be right the first time, so it is never repeated.
    let before_pipe = command.line.split(" | ").next().unwrap();
    if let Some(arguments) = before_pipe.strip_prefix("swarm-bin trace ") {
        wait_until("all services have converged", QUERY_TIMEOUT, || {
            have_services_converged(cluster)
        });
        wait_for_real_client(
            cluster,
            arguments,
            !command.output.contains("Not connected"),
        );
    }

    let is_query = QUERIES.iter().any(|word| command.line.contains(word));
    let deadline = Instant::now() + scaled(QUERY_TIMEOUT);

    loop {
        let actual = execute(cluster, command.host, command.line);
        if is_as_printed(command, &actual) {
            return;
        }

        let may_repeat = is_query && Instant::now() < deadline;
        assert!(may_repeat, "{command:#?}\n{actual:#?}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Whether all replicas are running, and the tasks that they replace have stopped.
fn have_services_converged(cluster: &Cluster) -> bool {
    let replicas = execute(cluster, "", "docker service ls --format {{.Replicas}}").stdout;
    let list =
        "docker service ps $(docker service ls -q) --format '{{.DesiredState}} {{.CurrentState}}'";
    let states = execute(cluster, "", list).stdout;

    replicas.lines().all(|line| {
        line.split_once('/')
            .is_some_and(|(running, desired)| running == desired && running != "0")
    }) && states
        .lines()
        .all(|line| line.starts_with("Running") == line.contains(" Running"))
}

/// Waits until `curl` is served by every task behind the destination of a trace, or else by none.
fn wait_for_real_client(cluster: &Cluster, arguments: &str, should_connect: bool) {
    let (source, destination) = arguments.split_once(' ').unwrap();
    let (name, port) = destination.split_once(':').unwrap();
    let host = match cluster.nodes.iter().find(|node| node.name == name) {
        Some(node) => node.addr.to_string(),
        None => name.to_owned(),
    };
    let url = format!("http://{host}:{port}/?[1-30]");
    let curl = [
        "curl",
        "-s",
        "-m",
        "2",
        "--fail-early",
        "-H",
        "Connection:close",
        &url,
    ];

    wait_until(
        &format!("a real client agrees about {arguments}"),
        QUERY_TIMEOUT,
        || {
            // `enter` only works on the node that runs the task, and prints no answer on the others.
            let answers: String = if source.parse::<IpAddr>().is_ok() {
                cluster.run_in_network(cluster.client_pid, &curl).stdout
            } else {
                let enter = [["enter", source, "--"].as_slice(), &curl].concat();
                (0..cluster.nodes.len())
                    .map(|node| cluster.swarm_bin_args(node, &enter).stdout)
                    .collect()
            };

            // Each answer begins with "hello from SERVICE.SLOT", and does not end with a newline.
            let tasks: BTreeSet<&str> = answers
                .split("hello from ")
                .filter_map(|answer| Some(answer.split_once(' ')?.0))
                .collect();
            let Some((service, _)) = tasks.first().and_then(|task| task.split_once('.')) else {
                return !should_connect;
            };
            let running = cluster.docker(
                0,
                &format!("service ps -q -f desired-state=running {service}"),
            );
            should_connect && tasks.len() == running.stdout.lines().count()
        },
    );
}

/// Runs a command on a node, on the `client`, or outside of the demo if `host` is empty.
pub fn execute(cluster: &Cluster, host: &str, line: &str) -> CommandOutput {
    let session = cluster.session();
    let manager = &cluster.nodes[0].docker_host;

    let (mut shell, docker_host) = match cluster.nodes.iter().find(|node| node.name == host) {
        Some(node) => (session.nsenter(node.pid, &["-n"]), &node.docker_host),
        None if host == "client" => (session.nsenter(cluster.client_pid, &["-n"]), manager),
        None if host.is_empty() => (session.command("env"), manager),
        None => panic!("the demo has no host {host}"),
    };
    shell.env("DOCKER_HOST", docker_host);

    // A reader pastes the whole token.
    let token = format!(r#""$(docker -H '{manager}' swarm join-token -q worker)""#);
    let line = line.replace("SWMTKN-1-…", &token);

    let directory = session.program.parent().unwrap().display();
    let script = format!("PATH='{directory}':$PATH; {line}");
    CommandOutput::run(shell.args(["sh", "-c", &script]))
}

fn is_as_printed(command: &DocumentedCommand<'_>, actual: &CommandOutput) -> bool {
    // Only a trace that does not connect exits with an error.
    if actual.succeeded == command.output.contains("Not connected") {
        return false;
    }

    let printed = match actual.stdout.as_str() {
        "" => &actual.stderr,
        _ => &actual.stdout,
    };
    if command.output.contains('…') {
        command.matches(printed)
    } else {
        // Otherwise a count of 1 would also match 10.
        command
            .output
            .split_whitespace()
            .eq(printed.split_whitespace())
    }
}
