//! Each run of a standalone container has a network namespace of its own.

use super::{add_manager, add_node, expect_error, expect_nothing_left};
use crate::machine::{Machine, Site};

// The first two hold only if the daemon reacts within the engine's back-off, which begins at 100 ms.
with_each_engine!(
    each_run_has_a_new_namespace(alone),
    restart_policies_count_and_back_off(alone),
    a_restart_that_the_engine_has_begun_is_completed
);

fn each_run_has_a_new_namespace(layer: &str) {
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
    for (command, log, restarts) in [
        (
            "kill -USR1 $(docker inspect -f '{{.State.Pid}}' web)",
            "started started",
            "1",
        ),
        (
            "docker restart -t 9 web",
            "started started stopped started",
            "0",
        ),
    ] {
        worker.sh(command);
        worker.expect_output("xargs < shared/web", log);
        worker.expect_output("docker inspect -f '{{.RestartCount}}' web", restarts);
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

fn restart_policies_count_and_back_off(layer: &str) {
    let node = add_manager(&Site::new(), layer);
    let run = |name: &str, policy: &str| {
        node.sh(&format!(
            "docker run -d --name {name} --restart {policy} --network app -v /root:/shared \
             busybox sh -c 'echo >> /shared/{name}; sleep 0.3; exit 7'"
        ));
    };

    run("limited", "on-failure:2");
    for runs in ["3", "6"] {
        node.expect_output("wc -l < limited", runs);
        expect_state(&node, "limited", "exited 7 2");
        node.sh(&format!(
            "test $(wc -l < limited) = {runs}; docker start limited"
        ));
    }

    // The seventh restart waits for 6.4 s, during which the engine lists the container as exited.
    run("looping", "always");
    expect_state(&node, "looping", "restarting 7 7");
    node.sh(
        "docker ps --format '{{.Names}} {{.Status}}' | grep '^looping Restarting'
         test $(docker ps -q --filter status=restarting | wc -l) = 1
         docker container prune -f",
    );
    expect_error(&node, "docker rm looping", "restarting");

    node.sh("docker kill looping");
    let state = "docker inspect -f '{{.State.Status}}' looping";
    assert_eq!(node.sh(state), "exited");

    node.sh("docker rm looping");
    expect_nothing_left(&node);
}

/// On a busy host, the engine may begin a restart before it hears that the pause container has ended.
fn a_restart_that_the_engine_has_begun_is_completed(layer: &str) {
    let node = add_manager(&Site::new(), layer);
    let inspect = |name: &str, field: &str| {
        let engine = node.engine_command();
        node.sh(&format!("{engine} inspect -f '{{{{{field}}}}}' {name}"))
    };

    for policy in ["on-failure:3", "unless-stopped"] {
        node.sh(&format!(
            "docker run -d --name db --restart {policy} --network app busybox sleep 999"
        ));
        let program = inspect("db", ".State.Pid");
        let mode = inspect("db", ".HostConfig.NetworkMode");
        let pause = inspect(mode.trim_start_matches("container:"), ".State.Pid");

        // The parent of the pause process is the monitor that tells the engine about its exit.
        let monitor = node.sh(&format!(
            "awk '/^PPid/ {{ print $2 }}' /proc/{pause}/status"
        ));
        node.sh(&format!(
            "kill -STOP {monitor}; kill -KILL {program}; sleep 3; kill -CONT {monitor}"
        ));

        node.eventually("docker exec db ip -o address | grep 10.7.0.");
        node.sh("docker rm -f db");
    }
    expect_nothing_left(&node);
}

#[test(slow, root)]
fn one_crash_does_not_make_a_container_unhealthy() {
    let node = add_manager(&Site::new(), "docker");
    node.sh("docker run -d --name db --restart always --network app --health-cmd true busybox sleep 999");

    // Compose polls like this for a dependency, and gives up on one that is unhealthy.
    node.sh("kill -KILL $(docker inspect -f '{{.State.Pid}}' db)
         format='{{.State.Status}} {{.RestartCount}} {{.State.Health.Status}}'
         timeout 30 sh -c \"until docker inspect -f '$format' db | tee -a seen | grep 'running 1'; do :; done\"
         ! grep unhealthy seen");
}

/// Waits for a container's status, exit code and restart count.
#[track_caller]
fn expect_state(node: &Machine, name: &str, expected: &str) {
    let format = "{{.State.Status}} {{.State.ExitCode}} {{.RestartCount}}";
    node.expect_output(&format!("docker inspect -f '{format}' {name}"), expected);
}
