//! Asks a manager of the demo for the published ports.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use swarm_api::{NodeView, ServiceView, TaskView};
use swarm_client::api::{ApiError, Client, filters};
use swarm_state::spec::{self, PortConfig, PublishMode};
use tokio::time::timeout;

use crate::topology::DemoNode;

/// Each port with the address of a node that serves it.
pub(super) type PublishedPorts = BTreeMap<Port, Ipv4Addr>;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Port {
    pub(super) number: u16,
    pub(super) protocol: Protocol,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

/// Returns the ports reported by the first manager that responds, if any does.
pub(super) async fn read(nodes: &[DemoNode]) -> Option<PublishedPorts> {
    for node in nodes {
        if let Ok(Ok(ports)) = timeout(ANSWER_TIMEOUT, ask(node)).await {
            return Some(ports);
        }
    }
    None
}

async fn ask(manager: &DemoNode) -> Result<PublishedPorts, ApiError> {
    let client = Client::new(manager.docker_host());
    let services: Vec<ServiceView> = client.get_as("/services").await?;

    let mut ports = PublishedPorts::new();
    for service in &services {
        let mut has_host_ports = false;
        for port in &service.endpoint.ports {
            if port.mode() == PublishMode::Host {
                has_host_ports = true;
            } else if let Some(port) = Port::parse(port) {
                ports.insert(port, manager.addr);
            }
        }

        if has_host_ports {
            ports.append(&mut host_ports(&client, &service.id).await?);
        }
    }
    Ok(ports)
}

/// Looks up a service's `mode=host` ports. They are open only where a task runs, and that node may pick the number.
async fn host_ports(client: &Client, service: &str) -> Result<PublishedPorts, ApiError> {
    let filters = filters(&[("service", service), ("desired-state", "running")]);
    let tasks: Vec<TaskView> = client.get_as(&format!("/tasks?{filters}")).await?;
    let nodes: Vec<NodeView> = client.get_as("/nodes").await?;

    let mut ports = PublishedPorts::new();
    for task in &tasks {
        let node = nodes.iter().find(|node| node.id == task.node_id);
        let Some(Ok(address)) = node.map(|node| node.status.addr.parse()) else {
            continue;
        };

        ports.extend(
            task.status
                .port_status
                .ports
                .iter()
                .filter_map(|port| Some((Port::parse(port)?, address))),
        );
    }
    Ok(ports)
}

impl Port {
    /// Reads a `PortConfig` of the API; `None` for SCTP, and for a port without a number.
    fn parse(config: &PortConfig) -> Option<Self> {
        let protocol = match config.protocol() {
            spec::Protocol::Tcp => Protocol::Tcp,
            spec::Protocol::Udp => Protocol::Udp,
            spec::Protocol::Sctp => return None,
        };
        let number = config.published_port;
        (number != 0).then_some(Self { number, protocol })
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        write!(f, "{}/{protocol}", self.number)
    }
}

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
