//! `docker run --network`, `docker network connect` and Compose with attachable overlay networks.

use super::{SERVER, add_manager, add_node, expect_error, expect_nothing_left};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn containers_of_dockerd_use_overlay_networks_on_a_worker() {
    on_a_worker("docker");
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn containers_of_podman_5_use_overlay_networks_on_a_worker() {
    on_a_worker("podman5");
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn containers_of_podman_4_use_overlay_networks_on_a_worker() {
    on_a_worker("podman4");
}

#[test(slow, root)]
fn nothing_is_left_of_containers_that_end_without_us_in_dockerd() {
    without_us(&add_manager(&Site::new(), "docker"));
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn nothing_is_left_of_containers_that_end_without_us_in_podman() {
    without_us(&add_manager(&Site::new(), "podman5"));
}

/// As in the demo.
#[test(slow, root)]
fn a_daemon_that_cannot_see_the_processes_of_the_engine_connects_new_containers() {
    let node = add_manager(&Site::new(), "docker");
    let isolated = "unshare --pid --mount-proc --kill-child swarm-bin daemon";
    node.stop("daemon", "TERM");
    node.start("daemon", isolated);
    node.eventually("docker network inspect app");

    node.sh(&format!(
        "docker run -d --name web --network app busybox {SERVER}"
    ));
    node.eventually("docker exec web wget -qO- 127.0.0.1");
    let request = "docker run --rm --network app busybox wget -qO- web";
    node.sh(request);

    node.sh("docker run -d --name plain busybox sleep 600");
    expect_error(
        &node,
        "docker network connect app plain",
        "cannot see its process",
    );

    // The next daemon lacks the mounts of this one.
    node.stop("daemon", "KILL");
    node.eventually("! swarm-bin info");
    node.start("daemon", isolated);
    node.eventually(request);

    node.sh("docker rm -f web plain");
    expect_nothing_left(&node);
}

fn on_a_worker(engine: &str) {
    let site = Site::new();
    let manager = add_manager(&site, engine);
    let worker = add_node(&site, "worker", engine);
    let token = manager.sh("docker swarm join-token -q worker");
    worker.sh(&format!(
        "docker swarm join --token {token} 192.168.99.1:2377"
    ));
    manager.sh("docker network create -d overlay --attachable --subnet 10.8.0.0/24 back");
    manager.sh("docker network create -d overlay closed");
    manager.sh(
        "docker service create -d --name hello --network app --constraint node.role==manager hello",
    );
    manager.expect_output("docker service ls --format '{{.Replicas}}'", "1/1");
    manager.eventually("swarm-bin enter hello.1 -- curl -fsS -m 5 127.0.0.1:8080");

    // The first action of the program needs DNS and a VIP of another node.
    worker.sh("docker run --rm --network app busybox wget -qO- hello:8080");

    options(&manager, &worker);
    restarts(&manager, &worker);
    connect(&worker);
    refusals(&worker);
    compose(&manager, &worker);

    expect_nothing_left(&worker);
    manager.sh("docker run --rm --network back busybox true; docker network rm back");
    expect_nothing_left(&manager);
}

fn options(manager: &Machine, worker: &Machine) {
    worker.sh(&format!(
        "docker run -d --name web --network app --network-alias shop --ip 10.7.0.50 -p 8081:80 \
         -p 80 --hostname front --add-host db:10.9.9.9 --dns-search example.test -e NAME=web \
         --stop-signal SIGKILL busybox {SERVER}"
    ));
    let names = "for name in web shop front 10.7.0.50; do wget -qO- $name; done";
    manager.eventually(&format!(
        "docker run --rm --network app busybox sh -ec '{names}'"
    ));

    let ports = worker.sh("docker port web 80 | cut -d : -f 2");
    assert_eq!(ports.lines().count(), 2, "{ports}");
    for port in ports.lines() {
        let answer = manager.sh(&format!("curl -sS -m 10 192.168.99.2:{port}"));
        assert_eq!(answer, "web answers 192.168.99.1");
    }

    assert_eq!(worker.sh("docker exec web hostname"), "front");
    worker.sh("docker exec web cat /etc/hosts /etc/resolv.conf > files");
    worker.sh(
        "grep '10.9.9.9.db' files; grep '10.7.0.50.front' files; grep 'search example.test' files",
    );

    let format =
        "{{.HostConfig.NetworkMode}} {{.NetworkSettings.Networks.app.IPAddress}} {{len .Mounts}}";
    let details = worker.sh(&format!("docker inspect web --format '{format}'"));
    assert_eq!(details, "app 10.7.0.50 0");
    assert_eq!(
        worker.sh("docker ps -a --format '{{.Names}} {{.Networks}}'"),
        "web app"
    );

    // A failed start leaves nothing either.
    let second = "timeout 30 docker run --rm --network app -p 8081:80 busybox true";
    expect_error(worker, second, "8081");
    worker.expect_output("docker ps -a --format '{{.Names}}'", "web");

    // Each run has a new namespace, and gets the port that the former one has just left.
    worker.sh("docker create --name job --network app -p 8083:80 busybox wget -qO- web");
    worker.sh("docker start -a job; docker start -a job");
    worker.sh("docker run --rm --network app -p 8083:80 busybox true; docker rm job");
}

fn restarts(manager: &Machine, worker: &Machine) {
    let request = "curl -sS -m 5 192.168.99.2:8081";
    worker.sh("docker restart web");
    manager.eventually(request);

    worker.sh("docker stop web; swarm-bin attachment ls --json | grep -F -x '[]'");
    assert!(!manager.run(request).succeeded);
    worker.sh("docker start web; docker exec web ip -o address | grep 10.7.0.50");
    manager.eventually(request);

    worker.sh("docker rename web www; docker exec www wget -qO- www; docker rename www web");

    // The engine restarts this one by itself.
    let program = "wget -qO /dev/null hello:8080 && echo reached; exit 1";
    worker.sh(&format!(
        "docker run -d --name again --restart on-failure:2 --network app busybox sh -c '{program}'"
    ));
    worker.expect_output("docker logs again | xargs", "reached reached reached");
    worker.sh("docker rm -f again");
}

fn connect(worker: &Machine) {
    worker.sh("docker run -d --name plain busybox sleep 600");
    let original = worker.sh("docker exec plain cat /etc/resolv.conf");

    worker.sh("docker network connect --alias api back web");
    worker.sh("docker network connect --ip 10.8.0.60 back plain");
    assert_eq!(
        worker.sh("docker exec plain wget -qO- api"),
        "web answers 10.8.0.60"
    );
    worker.sh("docker restart -t 0 plain; docker exec plain wget -qO- api");
    expect_error(
        worker,
        "docker network connect back plain",
        "already exists in network",
    );

    // The second network takes over DNS and the ports.
    worker.sh("docker network disconnect app web");
    worker.sh("docker exec web nslookup -type=a plain. | grep 10.8.0.60");
    worker.consistently("curl -sS -m 5 192.168.99.2:8081");

    worker.sh("docker network disconnect back plain");
    assert_eq!(
        worker.sh("docker exec plain cat /etc/resolv.conf"),
        original
    );
    worker.sh("if docker exec plain ip -o address | grep 10.8.0; then false; fi");
    expect_error(
        worker,
        "docker network disconnect back plain",
        "is not connected",
    );
    worker.sh("docker network connect app plain; docker rm -f web plain");
}

fn refusals(worker: &Machine) {
    worker.sh("docker create --name made busybox");
    worker.sh("docker create --name inside --network app busybox");
    for (command, text) in [
        ("run --network closed busybox", "attachable"),
        (
            "run --network app --link made busybox",
            "--link is not supported",
        ),
        ("run --network app --name made busybox", "already in use"),
        ("network connect host inside", "network mode host"),
    ] {
        expect_error(worker, &format!("docker {command}"), text);
    }
    worker.sh("docker container prune -f");
}

fn compose(manager: &Machine, worker: &Machine) {
    worker.write(
        "/root/shop/compose.yml",
        &format!(
            "services:
               cart:
                 image: busybox
                 entrypoint: {SERVER}
                 environment: [NAME=cart]
                 networks: [app, back]
                 ports: ['8082:80']
                 stop_signal: SIGKILL
             \nnetworks: {{app: {{external: true}}, back: {{external: true}}}}"
        ),
    );
    worker.sh("cd shop; docker compose up -d");
    let id = worker.sh("docker ps -q");
    for network in ["app", "back"] {
        manager.eventually(&format!(
            "docker run --rm --network {network} busybox wget -qO- cart"
        ));
    }
    manager.consistently("curl -sS -m 5 192.168.99.2:8082");

    worker.sh("cd shop; docker compose up -d");
    assert_eq!(worker.sh("docker ps -q"), id, "nothing has changed");
    worker.sh("cd shop; docker compose down");
}

fn without_us(node: &Machine) {
    let engine = node.engine_command();
    let attached = "swarm-bin attachment ls --json | grep -o '\"Name\": *\"[a-z]*' | cut -d '\"' -f 4 | sort | xargs";
    for name in ["kept", "killed", "removed", "lost", "ended"] {
        node.sh(&format!(
            "docker run -d --name {name} --network app -e NAME={name} busybox {SERVER}"
        ));
    }

    node.sh(&format!(
        "{engine} kill killed removed; {engine} rm removed"
    ));
    node.expect_output(attached, "ended kept lost");

    node.stop("daemon", "KILL");
    node.sh(&format!("{engine} kill lost ended; {engine} rm lost"));
    node.start_daemon();
    node.expect_output(attached, "kept");

    node.sh("docker start ended; docker exec ended wget -qO- kept | grep 'kept answers'");
    node.sh("docker kill kept ended; docker container prune -f");
    expect_nothing_left(node);
    node.sh("docker network rm app; swarm-bin ipam audit");
}
