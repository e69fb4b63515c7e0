//! Adds what the engine doesn't know to its container responses: overlay networks, our published ports and
//! task health.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use serde_json::{Value, json};
use swarm_node::{
    HostPort,
    unstable::{HealthStatus, OwnTask, TaskHealth},
};
use swarm_state::object::Task;
use swarm_state::spec::NetworkTarget;
use swarm_state::{AssignedNetwork, Assignment};

use super::mounts::restore_task_mounts;
use crate::api::app::AppState;
use crate::api::json::Fields as _;
use crate::engine::endpoints::{NetworkAddition, endpoint_settings};
use crate::engine::kind::{is_running, is_task, name_of, task_of};
use crate::engine::{api_socket, attached};

/// A snapshot of the node's state, shared by all containers in one response.
pub(super) struct Additions<'a> {
    app: &'a AppState,
    /// Keyed by container ID.
    tasks: BTreeMap<String, OwnTask>,
    networks: Vec<AssignedNetwork>,
    assignment: Option<Arc<Assignment>>,
}

impl<'a> Additions<'a> {
    pub(super) fn new(app: &'a AppState) -> Self {
        let tasks = app.node.raw().own_tasks().into_iter();
        Self {
            app,
            tasks: tasks
                .map(|task| (task.container.id.clone(), task))
                .collect(),
            networks: app.node.raw().networks(),
            assignment: app.node.raw().assignment(),
        }
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &OwnTask> {
        self.tasks.values()
    }

    /// Augments a `docker ps` entry.
    pub(super) fn add_to_summary(&self, container: &mut Value) {
        let network = self.network(container);
        api_socket::restore(self.app, container);
        network.add_endpoints(container);

        let mut ports = container.items("/Ports").to_vec();
        if ports.is_empty()
            && is_alive(container)
            && let Some(record) = self.app.containers.of(container.text("/Id"))
        {
            ports.extend(
                record
                    .exposed_ports
                    .iter()
                    .filter_map(|port| exposed_entry(port)),
            );
        }
        for port in &network.ports {
            let protocol = port.protocol.to_string();

            // The engine lists an exposed port without a public one. Our published port replaces that entry.
            ports.retain(|listed| {
                let is_same = listed.at("/PrivatePort") == port.target_port
                    && listed.at("/Type") == protocol.as_str();
                !is_same || !listed.at("/PublicPort").is_null()
            });
            ports.push(json!({
                "IP": host_addr(port),
                "PrivatePort": port.target_port,
                "PublicPort": port.host_port,
                "Type": protocol,
            }));
        }
        container.set(&["Ports"], ports);

        if let Some(health) = self.health(container)
            && is_alive(container)
        {
            let health = health_state(&health, true);
            let word = health.text("/Status");
            let prefix = if word == "starting" { "health: " } else { "" };
            let status = format!("{} ({prefix}{word})", container.text("/Status"));
            container.set(&["Status"], status);
            container.set(&["Health", "Status"], word);
            container.set(
                &["Health", "FailingStreak"],
                health.at("/FailingStreak").clone(),
            );
        }
    }

    /// Augments a `docker inspect` response.
    pub(super) fn add_to_details(&self, container: &mut Value) {
        let network = self.network(container);
        api_socket::restore(self.app, container);
        network.add_endpoints(container);

        // Reverse proxies look here for the image's exposed ports. The engine omits them for a container that
        // shares another's network.
        let has_record = self.app.containers.of(container.text("/Id")).is_some();
        if (is_task(container) || has_record)
            && is_alive(container)
            && network.mode.as_deref() != Some(NetworkTarget::HOST)
        {
            let exposed = container.at("/Config/ExposedPorts").clone();
            for (port, _) in exposed.entries("") {
                if container.at("/NetworkSettings/Ports").get(port).is_none() {
                    container.set(&["NetworkSettings", "Ports", port], Value::Null);
                }
            }
        }

        let mut ports: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for port in &network.ports {
            let key = format!("{}/{}", port.target_port, port.protocol);
            let binding =
                json!({"HostIp": host_addr(port), "HostPort": port.host_port.to_string()});
            ports.entry(key).or_default().push(binding);
        }
        for (key, bindings) in ports {
            container.set(&["NetworkSettings", "Ports", &key], bindings);
        }

        if is_task(container) {
            self.add_task_settings(container);
        }
    }

    /// Fills in the task settings that the node implements in place of the engine.
    fn add_task_settings(&self, container: &mut Value) {
        let task = self.task(container);
        let spec = task.and_then(|task| task.spec.container_spec.as_ref());

        let mut check = spec.and_then(|spec| spec.health_check());
        if let Some(health) = self.health(container) {
            let state = health_state(&health, is_alive(container));
            container.set(&["State", "Health"], state);
            check = Some(health.check);
        }
        if let Some(check) = check {
            container.set(&["Config", "Healthcheck"], json!(check));
        } else if let Some(Value::Object(config)) = container.get_mut("Config") {
            config.remove("Healthcheck");
        }

        let Some(spec) = spec else {
            return;
        };
        if let Some(dns) = &spec.dns_config {
            container.set(&["HostConfig", "Dns"], json!(dns.nameservers));
            container.set(&["HostConfig", "DnsSearch"], json!(dns.search));
            container.set(&["HostConfig", "DnsOptions"], json!(dns.options));
        }

        // Services use `ADDRESS NAME`, whereas containers use `NAME:ADDRESS`.
        let entries = spec.hosts.iter().filter_map(|line| line.split_once(' '));
        let hosts = Vec::from_iter(entries.map(|(address, name)| format!("{name}:{address}")));
        if !hosts.is_empty() {
            container.set(&["HostConfig", "ExtraHosts"], hosts);
        }
    }

    fn task(&self, container: &Value) -> Option<&Task> {
        if let Some(own) = self.tasks.get(container.text("/Id")) {
            return Some(&own.task);
        }

        // Fall back on the labels, since a container can inspect itself before the node has learned its ID.
        if !is_alive(container) {
            return None;
        }
        let id = task_of(container)?;
        Some(&self.assignment.as_ref()?.task(id)?.task)
    }

    /// Returns the container's overlay networking, and hides the changes that we made to its create request.
    fn network(&self, container: &mut Value) -> NetworkAddition {
        if is_task(container) {
            restore_task_mounts(container);
        }
        if let Some(task) = self.task(container) {
            return self.network_of_task(task, container);
        }

        if let Some(record) = self.app.containers.of(container.text("/Id")) {
            attached::restore_request(self.app, &record, container);
            return attached::network_addition(self.app, &record, name_of(container));
        }

        // This may be an exited task that the worker has already forgotten. Its pause container must still be
        // hidden.
        let is_in_host = container.text("/HostConfig/NetworkMode") == NetworkTarget::HOST;
        NetworkAddition {
            mode: (is_task(container) && !is_in_host).then(|| "default".to_owned()),
            ..NetworkAddition::default()
        }
    }

    fn network_of_task(&self, task: &Task, container: &Value) -> NetworkAddition {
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
            if let Some(network) = self
                .networks
                .iter()
                .find(|network| network.id == interface.network_id)
            {
                let mut endpoint = endpoint_settings(&name, interface);
                let assigned = json!({
                    "IPv4Address": endpoint.at("/IPAddress"),
                    "IPv6Address": endpoint.at("/GlobalIPv6Address"),
                });
                endpoint.set(&["IPAMConfig"], assigned);
                add_own_names(&mut endpoint, container);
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

    fn health(&self, container: &Value) -> Option<TaskHealth> {
        self.app.node.raw().task_health(task_of(container)?)
    }
}

impl NetworkAddition {
    fn add_endpoints(&self, container: &mut Value) {
        if let Some(mode) = &self.mode {
            container.set(&["HostConfig", "NetworkMode"], mode.as_str());
            container.set(&["NetworkSettings", "Networks"], json!({}));
        }
        for (name, endpoint) in &self.endpoints {
            container.set(&["NetworkSettings", "Networks", name], endpoint.clone());
        }
    }
}

/// Adds the container's short ID and its host name to the `DNSNames` of one of its endpoints.
fn add_own_names(endpoint: &mut Value, container: &Value) {
    let id = container.text("/Id");
    let short_id = id.get(..12).unwrap_or(id);
    let mut names = endpoint.items("/DNSNames").to_vec();
    for name in [short_id, container.text("/Config/Hostname")] {
        if !name.is_empty() && !names.iter().any(|known| known == name) {
            names.push(name.into());
        }
    }
    endpoint.set(&["DNSNames"], names);
}

/// Builds `State.Health`. As in Docker, a stopped container is always unhealthy.
fn health_state(health: &TaskHealth, is_alive: bool) -> Value {
    let status = if is_alive {
        health.status
    } else {
        HealthStatus::Unhealthy
    };

    let mut log = Vec::new();
    for result in &health.log {
        log.push(json!({"Start": result.start, "End": result.end, "ExitCode": result.exit_code, "Output": result.output}));
    }
    json!({"Status": status.as_str(), "FailingStreak": health.failing_streak, "Log": log})
}

/// Accepts both `inspect` output and list entries.
fn is_alive(container: &Value) -> bool {
    is_running(container) || matches!(container.text("/State"), "running" | "paused")
}

/// The `docker ps` entry for a port such as `80/tcp` that is not published.
fn exposed_entry(port: &str) -> Option<Value> {
    let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
    Some(json!({"PrivatePort": number.parse::<u16>().ok()?, "Type": protocol}))
}

fn host_addr(port: &HostPort) -> IpAddr {
    port.host_addr.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
}
