//! The commands that complete the migration of this particular swarm.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use swarm_api::ContainerSummary;
use swarm_node::unstable::{shell, shell::CommandLine};
use swarm_state::spec::{Availability, NodeRole};

use super::data_paths::DataPaths;
use crate::api::ApiError;
use crate::daemon_address::DEFAULT_SOCKET;
use crate::migrate::import::stack_file_step;
use crate::migrate::snapshot::{Node, Snapshot, init_options};
use crate::migrate::subnets;
use crate::migrate::swarm::Swarm;

pub(super) async fn remaining(
    swarm: &Swarm,
    snapshot: &Snapshot,
    data_paths: &DataPaths,
    file: &Path,
) -> Result<Vec<String>, ApiError> {
    let (old, new, service) = if swarm.is_docker {
        (DOCKER_SOCKET, DEFAULT_SOCKET, "enable")
    } else {
        (DEFAULT_SOCKET, DOCKER_SOCKET, "disable")
    };
    let file = file.display().to_string();
    let manager = &swarm.host;
    let mut nodes = snapshot.current_nodes();
    nodes.sort_by_key(|node| (node.host != *manager, node.spec.role != NodeRole::Manager));

    let mut form = format!(
        "Create the new swarm; `{}` prints a token:",
        shell!("docker -H unix://{new} swarm join-token ROLE", new)
    );
    for node in &nodes {
        let host = &node.host;
        let first = nodes.first().unwrap_or(node);
        let enter = init_or_join(node, first, snapshot, data_paths);
        form += &on(
            host,
            shell!("docker -H unix://{new} swarm {enter}", new, enter),
        );

        // A node cannot join if the first ingress network happens to cover its address. The import creates a new one.
        if swarm.is_docker && node.id == first.id && subnets::pools_cover_a_node(snapshot) {
            form += &on(
                host,
                shell!("echo y | docker -H unix://{new} network rm ingress", new),
            );
        }
    }

    let mut steps = vec![format!(
        "Keep a copy of {file} in a safe place. Export again if the swarm changes or a task moves."
    )];
    if swarm.is_docker {
        steps.push("On every host, check that it can run a node. If one cannot, stop here:\n# swarm-bin doctor --computer".to_owned());
    }
    steps.extend([
        stop_tasks(swarm, &nodes, old).await?,
        leave(swarm, snapshot, &nodes, old),
        format!(
            "On every host:\n# {}",
            shell!("systemctl {service} --now swarm-bin", service)
        ),
        form,
    ]);
    for object in &snapshot.skipped {
        if matches!(
            object.split_once('/'),
            Some(("network" | "config" | "secret", _))
        ) {
            steps.push(format!("Create {object} yourself if a service needs it."));
        }
    }

    steps.extend(import(swarm, snapshot, &file, new));

    if swarm.is_docker {
        steps.push(format!(
            "On every host, point the Docker CLI at the new swarm (for Coolify, see platforms.md in the handbook instead):\n\
             # docker context ls -q | grep -qx swarm || {}\n\
             # docker context use swarm",
            shell!("docker context create swarm --docker host=unix://{new}", new)
        ));
    } else {
        steps.push(
            "On every host, point the Docker CLI at Docker, and remove the wrapper of platforms.md if you have installed it:\n# docker context use default"
                .to_owned(),
        );
        steps.extend(stack_file_step(snapshot));
    }
    steps.push(format!("Delete {file} only if everything works."));
    Ok(steps)
}

fn leave(swarm: &Swarm, snapshot: &Snapshot, nodes: &[&Node], socket: &str) -> String {
    // A Docker worker needs a manager to detach its standalone containers.
    let mut step = "Leave the old swarm:".to_owned();
    for Node { host, .. } in nodes.iter().rev() {
        step += &on(
            host,
            shell!("docker -H unix://{socket} swarm leave --force", socket),
        );
    }

    if swarm.is_docker {
        // Docker can leave the DNAT rules of its published ports behind, and they would take precedence over ours.
        for Node { host, .. } in nodes {
            step += &on(
                host,
                shell!("iptables -t nat -F DOCKER-INGRESS 2> /dev/null || true"),
            );
        }
    } else {
        step += &remove_engine_networks(snapshot);
    }
    step
}

fn import(swarm: &Swarm, snapshot: &Snapshot, file: &str, socket: &str) -> Vec<String> {
    let manager = &swarm.host;
    let mut import = shell!(
        "swarm-bin -H unix://{socket} migrate import {file}",
        socket,
        file
    );
    let hosts: BTreeSet<&String> = snapshot
        .containers
        .iter()
        .map(|container| &container.host)
        .collect();
    let (reached, unreached): (Vec<_>, Vec<_>) = hosts
        .into_iter()
        .filter(|host| *host != manager)
        .partition(|host| swarm.engines.contains_key(*host));
    for host in reached {
        let login = swarm.logins.get(host).unwrap_or(host);
        import += shell!(" --node ssh://{login}{socket}", login, socket);
    }
    let replaces = snapshot
        .containers
        .iter()
        .any(|container| container.replacement.is_some());
    if replaces {
        import += shell!(" --recreate");
    }

    let mut steps = vec![format!("Import the file:{}", on(manager, import))];
    for host in unreached {
        steps.push(format!("Copy the file to {host}, and import it there too."));
    }
    if replaces {
        steps.push("Once the recreated containers work, remove their originals (NAME-ID), which Compose would start again.".to_owned());
    }
    steps
}

/// Docker kills the tasks of a node that leaves, whereas a drain gives them their grace periods. All nodes are paused
/// first, so that no task starts elsewhere on an empty volume.
async fn stop_tasks(swarm: &Swarm, nodes: &[&Node], socket: &str) -> Result<String, ApiError> {
    let manager = &swarm.host;
    let docker = shell!("docker -H unix://{socket}", socket);
    let mut step = "Only if the file is safe and current, stop all tasks and wait for them. The downtime begins:".to_owned();
    for availability in [Availability::Pause, Availability::Drain] {
        for node in nodes
            .iter()
            .filter(|node| node.spec.availability != Availability::Drain)
        {
            let update = shell!(
                "{docker} node update --availability {availability} {id}",
                docker,
                availability,
                id = node.id
            );
            step += &on(manager, update);
        }
    }
    if swarm.is_docker {
        step += &stop_abandoned_tasks(swarm, &docker).await?;
    }
    for Node { host, .. } in nodes {
        let wait = shell!(
            "while {docker} ps -qf label=com.docker.swarm.task | grep -q .; do sleep 1; done",
            docker
        );
        step += &on(host, wait);
    }
    Ok(step)
}

/// Docker 20.10 keeps running the task of a job that was removed, even on a drained node.
async fn stop_abandoned_tasks(swarm: &Swarm, docker: &CommandLine) -> Result<String, ApiError> {
    let mut commands = String::new();
    for (host, engine) in &swarm.engines {
        // In this order, the task of a new service cannot look abandoned.
        let running: Vec<ContainerSummary> = engine.get_as("/containers/json").await?;
        let services = swarm.services(&[]).await?;

        for ContainerSummary { id, labels, .. } in
            running.into_iter().filter(super::containers::is_task)
        {
            if let Some(owner) = labels.get("com.docker.swarm.service.id")
                && !owner.is_empty()
                && services.iter().all(|service| service.id != *owner)
            {
                let id = format!("{id:.12}");
                let stop = shell!(
                    "{docker} ps -qf id={id} | xargs -r {docker} stop",
                    docker,
                    id
                );
                commands += &on(host, stop);
            }
        }
    }
    Ok(commands)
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
                let prefix = shell!("docker -H unix://{DOCKER_SOCKET} network", DOCKER_SOCKET);
                let names = CommandLine::words([name, &container.name]);
                commands += &on(host, shell!("{prefix} disconnect {names}", prefix, names));
                removals.insert(on(host, shell!("{prefix} rm {name}", prefix, name)));
            }
        }
    }
    commands.extend(removals);
    commands
}

fn init_or_join(
    node: &Node,
    first: &Node,
    snapshot: &Snapshot,
    data_paths: &DataPaths,
) -> CommandLine {
    let mut options = shell!("--advertise-addr {addr}", addr = address(node));
    if node.port.is_some() {
        options += shell!(" --listen-addr {addr}", addr = address(node));
    }
    if let Some(addr) = data_paths.by_host.get(&node.host) {
        options += shell!(" --data-path-addr {addr}", addr);
    }
    let availability = node.spec.availability;
    if availability != Availability::Active {
        options += shell!(" --availability {availability}", availability);
    }

    if node.id == first.id {
        options += init_options(&snapshot.swarm);
        return shell!("init {options}", options);
    }
    let role = node.spec.role.as_str().to_uppercase();
    shell!(
        "join {options} --token {role}-TOKEN {addr}",
        options,
        role,
        addr = address(first)
    )
}

fn address(node: &Node) -> String {
    match (node.addr.parse(), node.port) {
        (Ok(addr), Some(port)) => SocketAddr::new(addr, port).to_string(),
        _ => node.addr.clone(),
    }
}

/// A new line of a step. The host's name is quoted too, because people paste the prompt along with the command.
fn on(host: &str, command: CommandLine) -> String {
    shell!("\n{host}# {command}", host, command).into()
}

const DOCKER_SOCKET: &str = "/var/run/docker.sock";
