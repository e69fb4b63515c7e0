//! Standalone containers that mount Docker's socket, as the self-hosting platforms do.

use super::{add_node, create_again, expect_error};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn containers_that_mount_dockers_socket_see_the_swarm() {
    let mut node = add_node(&Site::new(), "manager", "docker");
    node.sh("chgrp 77 /run/docker.sock; ln -s /run/docker.sock /opt/link");
    engine_swarm_mode_is_reported(&node);

    // An installer starts before there is a swarm, and creates the swarm and a proxy.
    node.sh(&format!(
        "docker {RUN} --name installer {PROGRAMS} {SPELLINGS} {SLEEP}
         inside='docker exec installer /usr/bin/docker'
         $inside swarm init --advertise-addr eth1
         $inside network create -d overlay --attachable app
         $inside {RUN} --name proxy --network app {PROGRAMS} -v {SOCKET}:{SOCKET}:ro {SLEEP}
         docker {RUN} --name heir --network container:proxy --volumes-from installer {SLEEP}"
    ));
    expect_swarm(&node, "heir", TARGETS);
    permissions_are_those_of_the_original(&node);

    let details =
        node.sh("docker inspect installer proxy heir; docker ps --no-trunc --format '{{.Mounts}}'");
    assert!(
        details.contains("/opt/link:/link") && !details.contains("/sockets/"),
        "{details}"
    );
    create_again(&node, "installer");
    expect_both_in_swarm(&node);

    node.stop("daemon", "KILL");
    node.start_daemon();
    expect_both_in_swarm(&node);
    expect_swarm(&node, "heir", TARGETS);
    permissions_are_those_of_the_original(&node);
    node.sh("docker rm -f heir");

    // The engine starts the installer without the daemon.
    node.reboot();
    node.start_engine();
    node.eventually(&format!("{} exec installer true", node.engine_command()));
    node.start_daemon();
    expect_both_in_swarm(&node);

    // Now the daemon is there first.
    node.stop("engine", "TERM");
    node.stop("daemon", "TERM");
    node.start_daemon();
    node.start_engine();
    expect_both_in_swarm(&node);

    node.sh("docker swarm leave --force; docker restart installer; docker swarm init --advertise-addr eth1");
    expect_swarm(&node, "installer", TARGETS);
}

#[test(slow, root)]
fn a_socket_that_authorization_plugins_guard_is_not_replaced() {
    let node = add_node(&Site::new(), "manager", "docker");
    node.write(
        "/root/plugin.py",
        include_str!("../migration/authorization_plugin.py"),
    );
    node.start("plugin", "/usr/bin/python3 plugin.py");
    node.write("/etc/docker/plugins/allow.spec", "tcp://127.0.0.1:8111");
    node.write(
        "/etc/docker/daemon.json",
        r#"{"authorization-plugins": ["allow"]}"#,
    );
    node.stop("daemon", "TERM");
    node.stop("engine", "TERM");
    node.start_engine();
    node.start_daemon();

    node.sh(&format!(
        "docker swarm init --advertise-addr eth1
         docker {RUN} --name alone -v {SOCKET}:/engine -v /run:/parent -v /run/swarm-bin.sock:/own {PROGRAMS} {SLEEP}
         docker service create -d --name task --no-resolve-image --mount type=bind,src={SOCKET},dst=/engine \
             --mount type=bind,src=/run/swarm-bin.sock,dst=/own {SLEEP}"
    ));
    expect_swarm(&node, "alone", "/own");

    let of_engine = node.sh(&format!("stat -Lc %d:%i {SOCKET}"));
    for place in [
        "alone stat /engine",
        "alone stat /parent/docker.sock",
        "$(docker ps -qf name=task.1) stat /engine",
    ] {
        node.eventually(&format!(
            "docker exec {place} -c %d:%i | grep -x {of_engine}"
        ));
    }

    // A restart recreates our socket, which a plain bind mount would not follow.
    let task = node.sh("docker ps -qf name=task.1");
    node.stop("daemon", "TERM");
    node.start_daemon();
    node.eventually(&format!(
        "pid=$(docker inspect -f '{{{{.State.Pid}}}}' {task})
         docker -H unix:///proc/$pid/root/own service inspect task"
    ));
}

/// Coolify mounts root's `config.json` into the container that runs `docker`.
#[test(slow, root)]
fn the_handbooks_wrapper_needs_no_context() {
    let page = include_str!("../../../../docs/handbook/platforms.md");
    let (_, rest) = page.split_once("```sh\n").unwrap();
    let (commands, _) = rest.split_once("```").unwrap();

    let node = Site::new().add_machine("manager", &["docker"]);
    node.start_engine();
    node.start_daemon();
    node.sh(&commands.replace("sudo ", ""));
    let version = node.sh("env -i /bin/sh -c 'docker version -f {{.Server.Version}}'");
    assert!(version.contains("+swarm"), "{version}");
    node.sh("! grep -s currentContext .docker/config.json");
}

/// The part that also applies to Podman.
pub(super) fn survives_a_daemon_restart(node: &Machine) {
    node.sh(&format!(
        "docker {RUN} --name panel {PROGRAMS} -v {SOCKET}:{SOCKET}:ro {SLEEP}"
    ));
    expect_swarm(node, "panel", SOCKET);

    node.stop("daemon", "TERM");
    node.start_daemon();
    expect_swarm(node, "panel", SOCKET);
}

fn engine_swarm_mode_is_reported(node: &Machine) {
    let engine = node.engine_command();
    node.sh(&format!("{engine} swarm init --advertise-addr eth1"));
    node.eventually("docker info 2>&1 | grep 'own swarm mode is active'");
    node.sh("swarm-bin doctor | tr -s ' \\n' ' ' | grep 'own swarm mode is active'");

    node.sh(&format!("{engine} swarm leave --force"));
    node.eventually("docker info > info 2>&1; ! grep 'own swarm mode' info");
}

fn permissions_are_those_of_the_original(node: &Machine) {
    let stat = "stat -c %u:%g:%a";
    assert_eq!(
        node.sh(&format!(
            "docker exec installer {stat} {SOCKET} /own /hidden/docker.sock"
        )),
        node.sh(&format!("{stat} {SOCKET} /run/swarm-bin.sock /dev/null"))
    );
    expect_error(
        node,
        &format!("docker exec proxy chmod 666 {SOCKET}"),
        "Read-only",
    );
}

fn expect_both_in_swarm(node: &Machine) {
    expect_swarm(node, "installer", TARGETS);
    expect_swarm(node, "proxy", SOCKET);
}

fn expect_swarm(node: &Machine, container: &str, sockets: &str) {
    node.eventually(&format!(
        "sleep 0.3; docker exec {container} sh -exc 'for socket in {sockets}; do
             /usr/bin/curl -fsS -m 10 --unix-socket $socket http://docker/services
         done'"
    ));
}

const RUN: &str = "run -d --restart always --stop-signal KILL";
const SLEEP: &str = "busybox sleep 3600";
const SOCKET: &str = "/var/run/docker.sock";
/// Lends a container the machine's `curl` and `docker`.
const PROGRAMS: &str = "-v /usr:/usr:ro -v /usr/lib:/lib:ro -v /usr/lib64:/lib64:ro";
const SPELLINGS: &str = "--read-only -v /var/run/docker.sock:/var/run/docker.sock \
    --mount type=bind,source=/run/docker.sock,target=/mount,readonly -v /opt/link:/link \
    -v //run/missing/.././docker.sock:/odd -v /run/swarm-bin.sock:/own -v /var/run:/parent:ro \
    -v /run:/hidden -v /dev/null:/hidden/docker.sock";
const TARGETS: &str = "/var/run/docker.sock /mount /link /odd /own /parent/docker.sock";
