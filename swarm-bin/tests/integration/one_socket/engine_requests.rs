//! What a command costs is mostly what it asks of the engine.

use std::fs;

use super::add_manager;
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn a_command_for_one_container_does_not_ask_about_the_others() {
    let node = add_manager(&Site::new(), "docker");
    node.stop("daemon", "TERM");
    node.start(
        "logged",
        "swarm-bin daemon --log-level swarm_io::engine=debug,swarm_docker=debug",
    );
    node.eventually("docker network inspect app");
    node.sh(&format!("docker run -d --name first {CONTAINER}"));

    for command in [
        format!("docker create --name second {CONTAINER}"),
        "docker start second".to_owned(),
    ] {
        let requests = requests_for(&node, &command);
        let is_list = |request: &String| request.contains("/containers/json");
        assert!(!requests.iter().any(is_list), "{command}: {requests:#?}");
    }

    let mut requests = requests_for(&node, "docker container inspect first");
    requests.retain(|request| request.contains("request{"));
    assert_eq!(requests.len(), 1, "{requests:#?}");

    // A container that has never run needs no pause container, and a list does not have to look up their image.
    let engine = node.engine_command();
    node.sh(&format!("docker create --name third {CONTAINER}"));
    node.expect_output(
        &format!("{engine} inspect -f '{{{{eq .Image .Config.Image}}}}' $({engine} ps -aqf name=swarm-pause)"),
        "true\ntrue",
    );

    // The engine's limit counts the pause containers, and those that our filters leave out.
    node.sh("for number in 1 2 3 4 5 6; do docker create --name plain$number busybox; done");
    let names = "docker ps --format '{{.Names}}'";
    node.expect_output(&format!("{names} -n 2"), "plain6\nplain5");
    node.expect_output(&format!("{names} -n 2 -f network=app"), "third\nsecond");
    node.expect_output(
        &format!("{names} -n 99 -f network=app"),
        "third\nsecond\nfirst",
    );
}

/// The log lines of what handlers and the workers of containers have asked the engine while `command` ran.
fn requests_for(node: &Machine, command: &str) -> Vec<String> {
    let log = || fs::read_to_string(node.path("/var/log/logged.log")).unwrap();
    let known_len = log().len();
    node.sh(command);

    let mut requests = Vec::from_iter(log()[known_len..].lines().map(str::to_owned));
    requests.retain(|line| {
        line.contains("the engine has answered")
            && (line.contains("request{") || line.contains("container{"))
    });
    assert!(!requests.is_empty(), "{}", log());
    requests
}

const CONTAINER: &str = "--stop-signal KILL --network app busybox sleep 999";
