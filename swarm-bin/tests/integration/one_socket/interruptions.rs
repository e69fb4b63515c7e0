//! The facts about the engines that the model in `swarm-docker` assumes, and the promises that rest on them.

use super::{SERVER, add_manager, expect_nothing_left};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn containers_of_dockerd_survive_interruptions() {
    let mut node = add_manager(&Site::new(), "docker");
    restart_policies(&mut node);
    without_pause_container(&node);

    // Only Docker lets anyone remove a pause container that is in use.
    let engine = node.engine_command();
    node.sh(&format!(
        "docker stop web
         {engine} rm $({engine} ps -aq -f name=swarm-pause)
         {engine} rmi localhost/swarm-pause
         rm -r /var/lib/swarm-bin/attached/*/containers
         docker start web"
    ));
    node.eventually(WORKS);
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn containers_of_podman_5_survive_interruptions() {
    let mut node = add_manager(&Site::new(), "podman5");
    restart_policies(&mut node);
    without_pause_container(&node);
}

#[test(slow, root)]
#[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
fn containers_of_podman_4_survive_interruptions() {
    let mut node = add_manager(&Site::new(), "podman4");
    restart_policies(&mut node);
    without_pause_container(&node);
}

fn restart_policies(node: &mut Machine) {
    let engine = node.engine_command();
    let run = |name: &str, options: &str| {
        node.sh(&format!(
            "docker run -d --name {name} {options} --network app --stop-signal KILL busybox {SERVER}"
        ));
    };

    // This stops the pause container too, just as a reboot does.
    run("backup", "--restart unless-stopped");
    node.sh(&format!("{engine} stop $({engine} ps -q)"));

    node.sh("mkdir /root/disk");
    run(
        "disk",
        "--restart always --mount type=bind,src=/root/disk,dst=/data",
    );
    run("kept", "--restart unless-stopped");
    run("stopped", "--restart unless-stopped");
    run("once", "--restart no");
    node.sh("docker stop stopped");

    // This fails in the same way as the restart policy does after a reboot.
    assert!(!node.run(&format!("{engine} start stopped")).succeeded);

    // A start that has failed does not end the policy.
    for (change, running) in [("rmdir", "kept"), ("mkdir", "disk kept")] {
        node.reboot();
        node.sh(&format!("{change} /root/disk"));
        node.start_engine();
        node.start_daemon();
        node.expect_output("docker ps --format '{{.Names}}' | sort | xargs", running);

        // Docker's `start` rejects this container without recording why.
        if change == "rmdir" && engine != "podman" {
            node.eventually("docker inspect -f '{{.State.Error}}' disk | grep /root/disk");
        }
    }

    node.eventually("docker exec disk wget -qO- kept");
    node.sh("docker rm -f backup disk kept stopped once");
    expect_nothing_left(node);
}

fn without_pause_container(node: &Machine) {
    node.sh(&format!(
        "docker run -d --name web --restart always --network app -p 8081:80 --stop-signal KILL busybox {SERVER}"
    ));

    // A new daemon has no reason to touch the files of a container.
    node.sh("docker exec web sh -c 'echo 10.9.9.9 edited >> /etc/hosts'");
    node.stop("daemon", "KILL");
    node.start_daemon();
    node.eventually(WORKS);
    node.sh("docker exec web grep edited /etc/hosts");

    let engine = node.engine_command();
    let pauses = format!("{engine} ps -q -f name=swarm-pause");
    let crash = "kill -9 $(docker inspect -f '{{.State.Pid}}' web)";
    for cure in ["docker restart web", crash] {
        node.sh(&format!("{engine} kill $({pauses}); docker start web"));
        node.consistently(WORKS);

        node.sh(cure);
        node.expect_output(&format!("{pauses} | wc -l"), "1");
        node.consistently(WORKS);
    }
}

const WORKS: &str = "curl -fsS -m 5 192.168.99.1:8081; docker exec web wget -qO- web";
