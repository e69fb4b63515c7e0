//! The commands that complete the migration of this particular swarm.

use std::collections::BTreeSet;
use std::path::Path;

use swarm_state::spec::{Availability, NodeRole};

use crate::daemon_address::DEFAULT_SOCKET;
use crate::migrate::snapshot::{Node, Snapshot, init_options};
use crate::migrate::swarm::Swarm;

pub(super) fn remaining(swarm: &Swarm, snapshot: &Snapshot, file: &Path) -> Vec<String> {
    let (old, new, service) = if swarm.is_docker {
        (DOCKER_SOCKET, DEFAULT_SOCKET, "enable")
    } else {
        (DEFAULT_SOCKET, DOCKER_SOCKET, "disable")
    };
    let file = file.display();
    let manager = &swarm.host;
    let mut nodes = snapshot.current_nodes();
    nodes.sort_by_key(|node| (node.host != *manager, node.spec.role != NodeRole::Manager));

    let mut leave =
        "Only if the file is safe and current, keep the tasks from moving, and leave. The downtime begins:"
            .to_owned();
    let mut form = format!(
        "Create the new swarm; `docker -H unix://{new} swarm join-token ROLE` prints a token:"
    );
    for node in &nodes {
        let host = &node.host;
        if node.spec.availability == Availability::Active {
            let id = &node.id;
            leave += &format!(
                "\n{manager}# docker -H unix://{old} node update --availability pause {id}"
            );
        }
        let first = nodes.first().unwrap_or(node);
        form += &format!(
            "\n{host}# docker -H unix://{new} swarm {}",
            init_or_join(node, first, snapshot)
        );
    }

    // A Docker worker needs a manager to detach its standalone containers.
    for Node { host, .. } in nodes.iter().rev() {
        leave += &format!("\n{host}# docker -H unix://{old} swarm leave --force");
    }

    if !swarm.is_docker {
        leave += &remove_engine_networks(snapshot);
    }

    let mut steps = vec![
        format!(
            "Keep a copy of {file} in a safe place. Export again if the swarm changes or a task moves."
        ),
        leave,
        format!("On every host:\n# systemctl {service} --now swarm-bin"),
        form,
    ];
    for object in &snapshot.skipped {
        if matches!(
            object.split_once('/'),
            Some(("network" | "config" | "secret", _))
        ) {
            steps.push(format!("Create {object} yourself if a service needs it."));
        }
    }

    let mut import =
        format!("Import the file:\n{manager}# swarm-bin -H unix://{new} migrate import {file}");
    let hosts: BTreeSet<&String> = snapshot
        .containers
        .iter()
        .map(|container| &container.host)
        .collect();
    for host in hosts.into_iter().filter(|host| *host != manager) {
        import += &format!(" --node ssh://{host}{new}");
    }
    steps.push(import);
    steps.push(format!(
        "Point your clients at unix://{new}, and delete the file only if everything works."
    ));
    steps
}

/// A standalone container keeps our instance of a macvlan, ipvlan or bridge network in its engine, where
/// it would block Docker's network of the same name.
fn remove_engine_networks(snapshot: &Snapshot) -> String {
    let mut commands = String::new();
    let mut removals = BTreeSet::new();
    for network in &snapshot.networks {
        let name = &network.name;
        for container in &snapshot.containers {
            if network.driver != "overlay" && container.networks.contains_key(name) {
                let host = &container.host;
                let prefix = format!("\n{host}# docker -H unix://{DOCKER_SOCKET} network");
                commands += &format!("{prefix} disconnect {name} {}", container.name);
                removals.insert(format!("{prefix} rm {name}"));
            }
        }
    }
    commands.extend(removals);
    commands
}

fn init_or_join(node: &Node, first: &Node, snapshot: &Snapshot) -> String {
    let mut options = format!("--advertise-addr {}", node.addr);
    let availability = node.spec.availability;
    if availability != Availability::Active {
        options += &format!(" --availability {availability}");
    }

    if node.id == first.id {
        return format!("init {options}{}", init_options(&snapshot.swarm));
    }
    let role = node.spec.role.as_str().to_uppercase();
    format!("join {options} --token {role}-TOKEN {}", first.addr)
}

const DOCKER_SOCKET: &str = "/var/run/docker.sock";
