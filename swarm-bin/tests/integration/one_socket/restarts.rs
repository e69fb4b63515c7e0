//! The engine restarts a standalone container, and we replace its network namespace when that is needed.

use super::{add_manager, add_node, expect_error, expect_nothing_left};
use crate::machine::{Machine, Site};

with_each_engine!(
    a_restart_and_a_crash_loop_get_a_new_namespace,
    the_engine_counts_restarts
);

fn a_restart_and_a_crash_loop_get_a_new_namespace(layer: &str) {
    let site = Site::new();
    let manager = add_manager(&site, layer);
    let worker = add_node(&site, "worker", layer);
    let token = manager.sh("docker swarm join-token -q worker");
    worker.sh(&format!(
        "docker swarm join --token {token} {}",
        manager.addr
    ));
    manager.sh(
        "docker run -d --name peer --network app -e NAME=peer busybox httpd -f -h /var/lib/www",
    );

    // A script that creates a missing network must not hide the overlay behind a bridge.
    assert_eq!(
        worker.sh("docker network inspect -f '{{.Driver}}' app"),
        "overlay"
    );
    expect_error(&worker, "docker network create app", "already exists");
    worker.sh("docker network create local");

    // Like wg-quick, this fails if its link exists. It needs the network both at its start and at its end.
    worker.write(
        "/root/shared/run",
        "ip link add wg0 type bridge && wget -qO /dev/null peer || { echo broken >> /shared/$1; exit 1; }
         trap 'wget -qO /dev/null peer && echo stopped >> /shared/$1; exit' TERM
         trap 'exit 3' USR1
         httpd -h /var/lib/www
         echo started >> /shared/$1
         while :; do sleep 999 & wait; done",
    );
    let run = |name: &str, options: &str| {
        worker.sh(&format!(
            "docker run -d --name {name} {options} --network app --cap-add NET_ADMIN -v /root/shared:/shared \
             busybox sh /shared/run {name}"
        ));
        worker.expect_output(&format!("cat shared/{name}"), "started");
    };

    run("web", "--restart unless-stopped -p 80");
    worker.sh("docker network connect local web");
    let identity =
        "docker inspect -f '{{.NetworkSettings.Networks.app.IPAddress}}' web; docker port web";
    let before = worker.sh(identity);
    let crash = "kill -USR1 $(docker inspect -f '{{.State.Pid}}' web)";
    for (command, log) in [
        (crash, "started started"),
        ("docker restart -t 9 web", "started started stopped started"),
    ] {
        worker.sh(command);
        worker.expect_output("grep -v broken shared/web | xargs", log);
        assert_eq!(worker.sh(identity), before);
        manager.eventually("docker exec peer wget -qO- web");
    }

    // A restart must not remove such a container, although Podman 4 itself does.
    if layer != "podman4" {
        run("once", "--rm");
        worker.sh("docker restart -t 1 once");
        worker.expect_output("grep -c started shared/once", "2");
    }

    // Without a leader, the worker's own networks still work.
    manager.stop("daemon", "KILL");
    worker.sh("docker network create other; docker network inspect other");
    expect_error(&worker, "docker network inspect missing", "not found");
}

fn the_engine_counts_restarts(layer: &str) {
    let mut node = add_manager(&Site::new(), layer);
    let run = |name: &str, policy: &str, program: &str| {
        node.sh(&format!(
            "docker run -d --name {name} --restart {policy} --network app -v /root:/shared \
             busybox sh -c 'echo >> /shared/{name}; {program}'"
        ));
    };

    run("limited", "on-failure:2", "sleep 0.3; exit 7");
    for runs in ["3", "6"] {
        node.expect_output("wc -l < limited", runs);
        expect_state(&node, "limited", "exited 7 2");
        node.sh(&format!(
            "test $(wc -l < limited) = {runs}; docker start limited"
        ));
    }
    node.sh("docker rm -f limited");

    // This one fails twice, as if it had to wait for its database.
    let program = "test $(wc -l < /shared/late) -gt 2 || exit 7; trap exit TERM; sleep 999 & wait";
    run("late", "on-failure:3", program);
    expect_state(&node, "late", "running 0 2");

    if layer == "docker" {
        run("looping", "always", "exit 7");
        waits_for_its_restart(&node, "looping");

        node.sh("rm late");
        node.reboot();
        node.start_engine();
        node.start_daemon();
        node.expect_output("wc -l < late", "3");
        expect_state(&node, "late", "running 0 2");
    } else {
        node.sh("podman restart late");
        expect_state(&node, "late", "running 0 0");

        run("looping", "always", "exit 7");
        node.eventually("test $(wc -l < looping) -gt 2");
        node.sh("docker stop looping; cp looping stopped");
        node.consistently("cmp looping stopped");
        node.sh("docker rm looping");
    }

    node.eventually("docker exec late ip -o address | grep 10.7.0.");
    node.sh("docker rm -f late");
    expect_nothing_left(&node);
}

/// Checks a container in a crash loop at Docker's own socket, and removes it.
fn waits_for_its_restart(node: &Machine, name: &str) {
    // The seventh restart waits for 6.4 s.
    expect_state(node, name, "restarting 7 7");
    let engine = node.engine_command();
    node.sh(&format!("{engine} container prune -f"));
    expect_error(node, &format!("docker rm {name}"), "restarting");
    node.eventually(&format!(
        "! docker exec late nslookup -type=a {name} | grep 10.7.0."
    ));

    node.sh(&format!("{engine} stop {name}"));
    node.consistently(&format!(
        "docker inspect -f '{{{{.State.Status}}}}' {name} | grep exited"
    ));
    node.sh(&format!("docker rm {name}"));
}

/// Waits until both sockets report this status, exit code and restart count.
#[track_caller]
fn expect_state(node: &Machine, name: &str, expected: &str) {
    let format = "{{.State.Status}} {{.State.ExitCode}} {{.RestartCount}}";
    for client in ["docker", node.engine_command()] {
        node.expect_output(&format!("{client} inspect -f '{format}' {name}"), expected);
    }
}
