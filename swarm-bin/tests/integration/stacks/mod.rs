//! Stack files with real images, on machines with dockerd or Podman.

mod compose_keys;
mod demo;
mod etcd;
mod guestbook;
mod networks_tutorial;
mod shutdown_delay;

use std::rc::Rc;
use std::time::Duration;

use crate::machine::{Machine, Site};

/// Boots `count` machines with this engine, which is not started yet: `node1`, `node2`, ….
fn add_machines(site: &Rc<Site>, count: usize, engine: &str) -> Vec<Machine> {
    (1..=count)
        .map(|number| add_machine(site, &format!("node{number}"), engine))
        .collect()
}

fn add_machine(site: &Rc<Site>, name: &str, engine: &str) -> Machine {
    let machine = site.add_machine(name, &["clients", "catatonit", engine]);

    // The driver `vfs` would copy the whole image for each container.
    if engine.starts_with("podman") {
        machine.sh("sed -i s/vfs/overlay/ /etc/containers/storage.conf
                    rm -r /var/lib/containers /run/containers");
    }
    machine
}

/// Starts engines and daemons, and creates a swarm whose manager is the first node. The `docker`
/// command of the nodes uses our socket.
fn create_swarm(nodes: &[Machine]) {
    for node in nodes {
        node.start_engine();
        node.start_daemon();
        node.sh("docker context create swarm --docker host=unix:///run/swarm-bin.sock");
        node.sh("docker context use swarm");
    }

    let manager = &nodes[0];
    manager.sh("docker swarm init --advertise-addr eth1");
    let token = manager.sh("docker swarm join-token -q worker");
    for worker in &nodes[1..] {
        worker.sh(&format!(
            "docker swarm join --token {token} {}",
            manager.addr
        ));
    }
}

/// Waits until all services have all their replicas, and no update is in progress.
#[track_caller]
fn wait_for_services(manager: &Machine) {
    manager.eventually_within(
        STARTS_TIMEOUT,
        r#"states=$(docker service inspect -f '{{with .UpdateStatus}}{{.State}}{{end}}' $(docker service ls -q))
           waiting=$(docker service ls --format '{{.Name}} {{.Replicas}}' | awk -F '[ /]' '$2 != $3 { print $1 }')
           if [ -n "$waiting" ]; then docker service ps --no-trunc --format '{{.Name}} {{.DesiredState}} {{.Error}}' $waiting; sleep 1; exit 1; fi
           ! echo "$states" | grep -e updating -e rollback_started"#,
    );
}

/// Waits until the machine has neither containers nor their secrets.
#[track_caller]
fn expect_no_containers(machine: &Machine) {
    let list = format!(
        "{} ps -a --format '{{{{.Names}}}}'",
        machine.engine_command()
    );
    machine.eventually_within(
        STARTS_TIMEOUT,
        &format!("names=$({list}); echo $names; sleep 0.2; test -z \"$names\""),
    );
    machine.eventually("! ls /dev/shm /run/swarm-tasks | grep ^swarm-");
}

/// Time for starting or removing many containers.
const STARTS_TIMEOUT: Duration = Duration::from_secs(180);
