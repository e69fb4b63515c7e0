//! Adds what the engine doesn't know to its container responses: overlay networks, our published ports and
//! task health.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use swarm_api::{
    ContainerDetails, ContainerSummary, EndpointIpamConfig, EndpointSettings, Health,
    HealthLogEntry, HostConfig, PortBinding, PortMap, PortSummary,
};
use swarm_node::{
    HostPort,
    unstable::{HealthStatus, OwnTask, TaskHealth},
};
use swarm_state::Assignment;
use swarm_state::object::Task;
use swarm_state::spec::NetworkTarget;

use super::mounts::restore_task_mounts;
use crate::api::app::AppState;
use crate::engine::endpoints::{NetworkAddition, endpoint_settings};
use crate::engine::kind::{Labelled, is_running, is_task, task_of};
use crate::engine::mount_lists::MountLists;
use crate::engine::{api_socket, attached};

/// A snapshot of the node's state, shared by all containers in one response.
pub(super) struct Additions<'a> {
    app: &'a AppState,
    /// Keyed by container ID.
    tasks: BTreeMap<String, OwnTask>,
    assignment: Option<Arc<Assignment>>,
}

/// What a list entry and `inspect` output both say about a container.
struct Subject<'a> {
    container: &'a dyn Labelled,
    id: &'a str,
    /// Empty in lists.
    hostname: &'a str,
    network_mode: &'a str,
    is_alive: bool,
}

impl<'a> Additions<'a> {
    /// Prepares for the container with the ID `only`, or else for all.
    pub(super) fn new(app: &'a AppState, only: Option<&str>) -> Self {
        let node = app.node.raw();
        let tasks = node.own_tasks(|_, container| only.is_none_or(|id| id == container.id));
        Self {
            app,
            tasks: tasks
                .into_iter()
                .map(|task| (task.container.id.clone(), task))
                .collect(),
            assignment: node.assignment(),
        }
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &OwnTask> {
        self.tasks.values()
    }

    /// Augments a `docker ps` entry.
    pub(super) fn add_to_summary(&self, container: &mut ContainerSummary) {
        let is_alive = matches!(container.state.as_str(), "running" | "paused");
        let network = self.network(&Subject {
            container,
            id: &container.id,
            hostname: "",
            network_mode: &container.host_config.network_mode,
            is_alive,
        });

        let record = self.app.containers.of(&container.id);
        let task_labels = is_task(container).then_some(&container.labels);
        let mut mounts = MountLists {
            points: &mut container.mounts,
            host: &mut container.host_config,
        };
        if let Some(labels) = task_labels {
            restore_task_mounts(labels, &mut mounts);
        } else if let Some(record) = &record {
            attached::hide_own_files(self.app, record, mounts.points);
        }
        api_socket::restore(self.app, &mut mounts);

        // Podman has `null` where Docker's clients expect an empty list or map.
        container.rest.reset_forms();
        container.network_settings.rest.reset_forms();
        network.add_endpoints(
            &mut container.host_config,
            &mut container.network_settings.networks,
        );

        let ports = &mut container.ports;
        if ports.is_empty()
            && is_alive
            && let Some(record) = record
            && let Some(status) = self.app.containers.status(&record.key)
        {
            ports.extend(
                status
                    .exposed_ports
                    .iter()
                    .filter_map(|port| exposed_entry(port)),
            );
        }
        for port in &network.ports {
            let protocol = port.protocol.to_string();

            // The engine lists an exposed port without a public one. Our published port replaces that entry.
            ports.retain(|listed| {
                let is_same =
                    listed.private_port == port.target_port && listed.protocol == protocol;
                !is_same || listed.public_port.is_some()
            });
            ports.push(PortSummary {
                ip: host_addr(port).to_string(),
                private_port: port.target_port,
                public_port: Some(port.host_port),
                protocol,
                ..PortSummary::default()
            });
        }

        if let Some(health) = self.health(container)
            && is_alive
        {
            let word = health.status.as_str();
            let prefix = if word == "starting" { "health: " } else { "" };
            container.status += &format!(" ({prefix}{word})");
            container.health = Some(Health {
                log: None,
                ..health_state(&health, true)
            });
        }
    }

    /// Augments a `docker inspect` response.
    pub(super) fn add_to_details(&self, container: &mut ContainerDetails) {
        let subject = Subject {
            container,
            id: &container.id,
            hostname: &container.config.hostname,
            network_mode: &container.host_config.network_mode,
            is_alive: is_running(container),
        };
        let network = self.network(&subject);
        let task = self.task(&subject);

        let record = self.app.containers.of(&container.id);
        if is_task(container) {
            let labels = container.config.labels.clone();
            restore_task_mounts(&labels, &mut MountLists::of(container));
            self.add_task_settings(task, container);
        } else if let Some(record) = &record {
            attached::restore_request(self.app, record, container);
        }
        api_socket::restore(self.app, &mut MountLists::of(container));

        if network.mode.is_some() {
            container.network_settings.rest.reset_forms();
        }
        network.add_endpoints(
            &mut container.host_config,
            &mut container.network_settings.networks,
        );

        // Reverse proxies look here for the image's exposed ports. The engine omits them for a container that
        // shares another's network.
        if (is_task(container) || record.is_some())
            && is_running(container)
            && network.mode.as_deref() != Some(NetworkTarget::HOST)
        {
            for port in container.config.exposed_ports.keys() {
                container
                    .network_settings
                    .ports
                    .entry(port.clone())
                    .or_default();
            }
        }

        let mut ports = PortMap::new();
        for port in &network.ports {
            let key = format!("{}/{}", port.target_port, port.protocol);
            let bindings = ports.entry(key).or_default().get_or_insert_default();
            bindings.push(PortBinding {
                host_ip: host_addr(port).to_string(),
                host_port: port.host_port.to_string(),
                ..PortBinding::default()
            });
        }
        container.network_settings.ports.append(&mut ports);
    }

    /// Fills in the task settings that the node implements in place of the engine.
    fn add_task_settings(&self, task: Option<&Task>, container: &mut ContainerDetails) {
        let spec = task.and_then(|task| task.spec.container_spec.as_ref());

        container.config.health_check = spec.and_then(|spec| spec.health_check.clone());
        if let Some(health) = self.health(container) {
            container.state.health = Some(health_state(&health, is_running(container)));
            container.config.health_check = Some(health.check);
        }

        let Some(spec) = spec else {
            return;
        };
        if let Some(dns) = spec.dns_config.clone() {
            container.host_config.dns = dns.nameservers;
            container.host_config.dns_search = dns.search;
            container.host_config.dns_options = dns.options;
        }

        // Services use `ADDRESS NAME`, whereas containers use `NAME:ADDRESS`.
        let entries = spec.hosts.iter().filter_map(|line| line.split_once(' '));
        let hosts = Vec::from_iter(entries.map(|(address, name)| format!("{name}:{address}")));
        if !hosts.is_empty() {
            container.host_config.extra_hosts = hosts;
        }
    }

    fn task(&self, subject: &Subject<'_>) -> Option<&Task> {
        if let Some(own) = self.tasks.get(subject.id) {
            return Some(&own.task);
        }

        // Fall back on the labels, since a container can inspect itself before the node has learned its ID.
        if !subject.is_alive {
            return None;
        }
        let id = task_of(subject.container)?;
        Some(&self.assignment.as_ref()?.task(id)?.task)
    }

    /// Returns the container's overlay networking.
    fn network(&self, subject: &Subject<'_>) -> NetworkAddition {
        if let Some(task) = self.task(subject) {
            return self.network_of_task(task, subject);
        }

        if let Some(record) = self.app.containers.of(subject.id) {
            return attached::network_addition(self.app, &record, subject.container.name());
        }

        // This may be an exited task that the worker has already forgotten. Its pause container must still be
        // hidden.
        let is_in_host = subject.network_mode == NetworkTarget::HOST;
        NetworkAddition {
            mode: (is_task(subject.container) && !is_in_host).then(|| "default".to_owned()),
            ..NetworkAddition::default()
        }
    }

    fn network_of_task(&self, task: &Task, subject: &Subject<'_>) -> NetworkAddition {
        let is_in_host = task.spec.networks.iter().any(NetworkTarget::is_host);
        let mode = if is_in_host {
            NetworkTarget::HOST
        } else {
            "default"
        };
        let mut addition = NetworkAddition {
            mode: Some(mode.to_owned()),
            ..NetworkAddition::default()
        };
        if task.has_ended() {
            return addition;
        }

        let name = task.container_name();
        for interface in &task.networks {
            if let Some(assignment) = &self.assignment
                && let Some(network) = assignment.network(interface.network_id)
            {
                let mut endpoint = endpoint_settings(&name, interface);
                endpoint.ipam_config = EndpointIpamConfig {
                    ipv4_address: endpoint.ip_address.clone(),
                    ipv6_address: endpoint.global_ipv6_address.clone(),
                    ..EndpointIpamConfig::default()
                };
                add_own_names(&mut endpoint.dns_names, subject);
                addition.endpoints.insert(network.name.clone(), endpoint);
            }
        }

        for port in &task.status.port_status {
            let protocol = port.protocol().into();
            let port = HostPort::new(protocol, port.published_port, port.target_port);
            addition.ports.push(port);
        }
        addition
    }

    fn health(&self, container: &dyn Labelled) -> Option<TaskHealth> {
        self.app.node.raw().task_health(task_of(container)?)
    }
}

impl NetworkAddition {
    fn add_endpoints(
        &self,
        host: &mut HostConfig,
        networks: &mut BTreeMap<String, EndpointSettings>,
    ) {
        if let Some(mode) = &self.mode {
            host.network_mode.clone_from(mode);
            networks.clear();
        }
        networks.extend(self.endpoints.clone());
    }
}

/// Adds the container's short ID and its host name to the `DNSNames` of one of its endpoints.
fn add_own_names(names: &mut Vec<String>, subject: &Subject<'_>) {
    let id = subject.id;
    let short_id = id.get(..12).unwrap_or(id);
    for name in [short_id, subject.hostname] {
        if !name.is_empty() && !names.iter().any(|known| known == name) {
            names.push(name.into());
        }
    }
}

/// Builds `State.Health`. As in Docker, a stopped container is always unhealthy.
fn health_state(health: &TaskHealth, is_alive: bool) -> Health {
    let status = if is_alive {
        health.status
    } else {
        HealthStatus::Unhealthy
    };

    let mut log = Vec::new();
    for result in &health.log {
        log.push(HealthLogEntry {
            start: result.start.to_string(),
            end: result.end.to_string(),
            exit_code: result.exit_code,
            output: result.output.clone(),
            ..HealthLogEntry::default()
        });
    }
    Health {
        status: status.as_str().to_owned(),
        failing_streak: health.failing_streak,
        log: Some(log),
        ..Health::default()
    }
}

/// The `docker ps` entry for a port such as `80/tcp` that is not published.
fn exposed_entry(port: &str) -> Option<PortSummary> {
    let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
    Some(PortSummary {
        private_port: number.parse().ok()?,
        protocol: protocol.to_owned(),
        ..PortSummary::default()
    })
}

fn host_addr(port: &HostPort) -> IpAddr {
    port.host_addr.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
}
