//! Commands that people type every day, and what they are told when one cannot work.

use super::{SERVER, add_manager, add_node, expect_error};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn logs_are_in_order_and_the_wrong_node_names_the_right_one() {
    let [manager, worker] = two_nodes();

    // The tasks of both nodes log at the same time. The update adds two tasks that have ended.
    manager.sh(&format!(
        "{CREATE} --name clock --mode global --network app busybox \
             sh -c 'for i in $(seq 20); do echo $HOSTNAME $i; sleep 0.1; done; trap \"echo late\" USR1; while :; do sleep 999 & wait; done'"
    ));
    let logs = "docker service logs --raw --timestamps clock";
    manager.expect_output(&format!("{logs} | wc -l"), "40");
    manager.sh("docker service update -d --no-resolve-image --force --update-parallelism 0 clock");
    manager.expect_output(&format!("{logs} | wc -l"), "80");
    manager.sh(&format!("{logs} | sort -c; {logs} --tail 5 | sort -c"));

    manager.start("follow", &format!("{logs} --follow"));
    manager.expect_output("wc -l < /var/log/follow.log", "80");
    worker.sh("docker kill -s USR1 $(docker ps -q)");
    manager.consistently(&format!(
        "grep late /var/log/follow.log; {logs} | diff - /var/log/follow.log"
    ));

    for (asked, owner, field) in [
        (&manager, &worker, "ID"),
        (&manager, &worker, "Names"),
        (&worker, &manager, "Names"),
    ] {
        let container = owner.sh(&format!("docker ps --format '{{{{.{field}}}}}'"));
        for command in [
            format!("exec {container} true"),
            format!("logs {container}"),
            format!("container inspect {container}"),
        ] {
            expect_error(
                asked,
                &format!("docker {command}"),
                &format!("on node {}", owner.name),
            );
        }
    }
}

#[test(slow, root)]
fn following_a_log_of_podman_repeats_no_line_and_loses_none_without_a_tail() {
    let node = add_manager(&Site::new(), "podman5");
    node.sh(&format!(
        "{CREATE} --name count busybox sh -c 'for i in $(seq 99999); do echo $i; sleep 0.05; done'"
    ));
    node.eventually("docker service logs --raw count | grep -x 30");

    node.sh(
        "docker service logs --raw --follow count | head -n 100 > lines; seq 100 | diff - lines",
    );

    // Podman reads the tail of a log file and then seeks to its end, so it skips what is written in between.
    node.sh(
        "docker service logs --raw --follow --tail 3 count | head -n 100 > lines
         test $(wc -l < lines) = 100; sort --check --numeric-sort --unique lines",
    );
}

#[test(slow, root)]
fn a_service_has_its_name_without_a_task_and_no_alias_takes_it() {
    let [manager, worker] = two_nodes();
    manager.sh(&format!(
        "{CREATE} --name blog --replicas 0 --network name=app,alias=news busybox
         {CREATE} --name elsewhere --replicas 0 busybox"
    ));
    worker.sh(&format!(
        "{RUN} --name client --network app busybox sleep 999"
    ));
    for name in ["blog", "news"] {
        expect_error(
            &worker,
            &format!("docker exec client wget -qO- {name}"),
            "Connection refused",
        );
    }

    worker.sh(&format!(
        "{RUN} --name web busybox {SERVER}; docker create --name stopped busybox"
    ));
    for (alias, container) in [("blog", "web"), ("tasks.blog", "web"), ("blog", "stopped")] {
        let connect = format!("docker network connect --alias {alias} app {container}");
        expect_error(&worker, &connect, "belongs to a service");
    }
    worker.sh("docker create --network app --network-alias blog busybox 2>&1 | grep 'belongs to a service'");

    // A service of another network has no say here, not even on a manager, which knows all services.
    manager.sh(&format!(
        "{RUN} --name own busybox {SERVER}; docker network connect --alias elsewhere app own"
    ));
    worker.eventually("docker exec client wget -qO- elsewhere");

    worker.sh(&format!(
        "{RUN} --name project --label com.docker.compose.service=blog busybox sleep 999
         docker network connect --alias blog app project"
    ));

    // The empty VIP leaves its names to containers that run, in a bridge or in the overlay.
    worker.sh(&format!(
        "docker network create --internal local; docker network connect local client
         {RUN} --name blog --network local busybox {SERVER}"
    ));
    worker.consistently("docker exec client wget -qO- blog");
    expect_error(
        &worker,
        "docker exec client wget -qO- news",
        "Connection refused",
    );
    worker.sh("docker network connect --alias news app web");
    worker.consistently("docker exec client wget -qO- news");
}

#[test(slow, root)]
fn a_container_searches_its_networks_by_name_and_a_task_cannot_join_more() {
    let node = add_manager(&Site::new(), "docker");
    node.sh(&format!(
        "docker network create -d overlay --attachable proxy
         {RUN} --network proxy --network-alias db -e NAME=foreign busybox {SERVER}
         {RUN} --network app --network-alias db -e NAME=own busybox {SERVER}
         {RUN} --name client --network proxy busybox sleep 999
         docker network connect app client
         {CREATE} --name runner busybox sleep 999"
    ));
    node.consistently("docker exec client wget -qO- db | grep 'own answers'");

    let task = node.eventually("docker ps -qf name=runner | grep .");
    for network in ["app", "bridge"] {
        let connect = format!("docker network connect {network} {task}");
        expect_error(&node, &connect, "--network-add");
    }
}

#[test(slow, root)]
fn a_bridge_in_use_stays_and_one_that_was_left_does_not_take_the_names() {
    // On Docker 20.10, the direct `network connect` below fails with a conflicting default route.
    let node = add_manager(&Site::new(), "docker-stable");
    node.sh(&format!(
        "docker network create --scope swarm --attachable --internal lan
         {RUN} --name user --network lan busybox sleep 999
         {RUN} --name web --network app busybox {SERVER}"
    ));

    expect_error(&node, "docker network rm lan", "active endpoints");
    assert_eq!(node.sh("docker network prune -f"), "");
    assert_eq!(
        node.sh("docker network inspect -f '{{.Scope}}' lan"),
        "swarm"
    );

    // Like a `connect` that is undone, this leaves Docker's redirect of DNS queries in the namespace.
    let engine = node.engine_command();
    node.stop("daemon", "TERM");
    node.sh(&format!(
        "pause=$({engine} ps -qf name=swarm-pause)
         {engine} network disconnect none $pause
         {engine} network connect lan $pause || {engine} network connect lan $pause
         {engine} network disconnect lan $pause"
    ));
    node.start_daemon();
    node.consistently("docker exec web wget -qO- web");

    // The engine forgets the network, although the swarm still has it.
    node.sh(&format!(
        "docker stop user; {engine} network prune -f; docker start user"
    ));

    node.sh("docker rm -f user; docker network rm lan");
    assert_eq!(node.sh(&format!("{engine} network ls -qf name=lan")), "");
}

fn two_nodes() -> [Machine; 2] {
    let site = Site::new();
    let manager = add_manager(&site, "docker");
    let worker = add_node(&site, "worker", "docker");
    let token = manager.sh("docker swarm join-token -q worker");
    worker.sh(&format!(
        "docker swarm join --token {token} {}",
        manager.addr
    ));
    [manager, worker]
}

const CREATE: &str = "docker service create -d --no-resolve-image --stop-signal KILL";
const RUN: &str = "docker run -d --stop-signal KILL";
