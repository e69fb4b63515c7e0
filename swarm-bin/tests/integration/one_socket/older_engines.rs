//! A current `docker` command, and an engine that is older than the API version that we announce.

use super::{add_node, expect_error};
use crate::machine::Site;

#[test(slow, root)]
fn requests_keep_their_meaning_with_docker_20() {
    requests_keep_their_meaning("docker20");
}

#[test(slow, root)]
fn requests_keep_their_meaning_with_podman_5() {
    requests_keep_their_meaning("podman5");
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn requests_keep_their_meaning_with_podman_4() {
    requests_keep_their_meaning("podman4");
}

fn requests_keep_their_meaning(engine: &str) {
    let node = add_node(&Site::new(), "node", engine);
    node.sh(
        "docker volume create database; docker volume create --label old cache
         docker run -d --name web --network none --stop-signal KILL busybox sleep 999",
    );

    for (command, text) in [
        ("volume prune -f", "named volumes"),
        ("system prune -f --volumes", "named volumes"),
        ("stop --signal INT web", "signal is not supported"),
        (
            "create --mount src=database,dst=/data,volume-subpath=logs busybox",
            "Subpath is not supported",
        ),
        (
            "image rm -f --platform linux/arm64 busybox",
            "platforms is not supported",
        ),
        (
            "network create --ipv4=false --ipv6 six",
            "EnableIPv4 is not supported",
        ),
    ] {
        expect_error(&node, &format!("docker {command}"), text);
    }

    let annotate = "docker create --name annotated --annotation team=blue busybox";
    if engine == "podman5" {
        node.sh(annotate);
        node.sh("docker inspect annotated | grep team.*blue; docker rm annotated");
    } else {
        expect_error(&node, annotate, "Annotations is not supported");
    }

    expect_error(&node, "docker ps --filter annotation=team", "filter");
    node.sh(r#"curl -sS --unix-socket /run/swarm-bin.sock -H 'Content-Type: application/json' \
         -d '{"Image": "busybox", "HostConfig": {"Umask": 0}}' http://docker/v1.57/containers/create |
         grep 'Umask is not supported'"#);
    expect_error(
        &node,
        "docker network create -d weave old",
        "use the driver overlay",
    );

    node.sh("docker volume prune -f --all --filter label=old");
    assert_eq!(node.sh("docker volume ls -q"), "database");

    node.sh("docker network create twice");
    expect_error(&node, "docker network create twice", "already");

    node.run("docker image rm -f busybox");
    node.sh("docker exec web true");

    // An image with several names needs `--force`.
    node.sh(
        "image=$(docker inspect -f '{{.Image}}' web); docker rm -f web
         docker tag $image one; docker tag $image two; docker image rm -f $image",
    );
}
