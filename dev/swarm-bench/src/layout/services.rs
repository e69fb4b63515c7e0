//! The networks and services of a swarm under test. Docker and our daemon get the same requests.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde_json::{Value, json};
use swarm_client::api::{Client, filters};
use swarm_demo::wait_until;

use crate::error::BenchError;
use crate::json::{items, number, text};
use crate::managers::host::{START_TIMEOUT, api_error};
use crate::testbed::PORT;

/// The way from the client to the server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Route {
    Address,
    Vip,
    /// From an outside host to a published port of the node without the server's task.
    Mesh,
    /// By address, on an encrypted network.
    Encrypted,
    /// By address, with both tasks on one node.
    Local,
    /// The same on an encrypted network.
    LocalEncrypted,
    /// From a task to an outside host.
    Outside,
    /// Between the nodes themselves: traffic that has nothing to do with the swarm.
    Uplink,
}

/// An overlay network with a client and a server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Network {
    name: &'static str,
    subnet: Ipv4Net,
}

/// The only task of a service. It only provides a network namespace.
pub(super) struct Task {
    pid: u64,
    pub(super) addr: Ipv4Addr,
    /// `None` unless its service publishes a port.
    pub(super) ingress_addr: Option<Ipv4Addr>,
}

impl Route {
    pub(super) const fn is_local(self) -> bool {
        matches!(self, Self::Local | Self::LocalEncrypted)
    }

    pub(super) const fn is_encrypted(self) -> bool {
        matches!(self, Self::Encrypted | Self::LocalEncrypted)
    }

    fn published_ports(self) -> Value {
        if self != Self::Mesh {
            return json!([]);
        }

        let ports = ["tcp", "udp"].map(
            |protocol| json!({"Protocol": protocol, "TargetPort": PORT, "PublishedPort": PORT}),
        );
        json!(ports)
    }
}

impl Network {
    /// The network that is measured.
    pub(super) const MAIN: Self = Self::new("main", 9);
    /// A second network between the same nodes.
    pub(super) const NEIGHBOUR: Self = Self::new("neighbour", 10);

    const fn new(name: &'static str, number: u8) -> Self {
        Self {
            name,
            subnet: Ipv4Net::new_assert(Ipv4Addr::new(10, 0, number, 0), 24),
        }
    }

    /// Creates the network, and returns the tasks of its client and its server. The client runs on the
    /// manager. `mode` is the endpoint mode of both services.
    pub(super) async fn deploy(
        self,
        api: &Client,
        route: Route,
        container: &Value,
        mode: &str,
    ) -> Result<[Task; 2], BenchError> {
        let options = if route.is_encrypted() {
            json!({"encrypted": ""})
        } else {
            json!({})
        };
        let network = json!({
            "Name": self.name,
            "Driver": "overlay",
            "Options": options,
            "IPAM": {"Driver": "default", "Config": [{"Subnet": self.subnet.to_string()}]},
        });
        let created = api.post("/networks/create", &network).await;
        created.map_err(api_error("network create"))?;

        let server_role = if route.is_local() {
            "manager"
        } else {
            "worker"
        };
        for (side, role, ports) in [
            (CLIENT, "manager", json!([])),
            (SERVER, server_role, route.published_ports()),
        ] {
            let service = json!({
                "Name": self.service(side),
                "TaskTemplate": {
                    "ContainerSpec": container,
                    "Networks": [{"Target": self.name}],
                    "Placement": {"Constraints": [format!("node.role=={role}")]},
                },
                "Mode": {"Replicated": {"Replicas": 1}},
                "EndpointSpec": {"Mode": mode, "Ports": ports},
            });
            let created = api.post("/services/create", &service).await;
            created.map_err(api_error("service create"))?;
        }

        Ok([
            self.wait_for_task(api, CLIENT).await?,
            self.wait_for_task(api, SERVER).await?,
        ])
    }

    /// Returns the virtual IP of the server.
    pub(super) async fn virtual_ip(self, api: &Client) -> Result<Ipv4Addr, BenchError> {
        let service = api
            .get(&format!("/services/{}", self.service(SERVER)))
            .await
            .map_err(api_error("service inspect"))?;
        items(&service, "/Endpoint/VirtualIPs")
            .iter()
            .find_map(|vip| address_in(self.subnet, text(vip, "/Addr")))
            .ok_or_else(|| BenchError::Testbed {
                report: "the server has no virtual IP".to_owned(),
            })
    }

    fn service(self, side: &str) -> String {
        format!("{}-{side}", self.name)
    }

    async fn wait_for_task(self, api: &Client, side: &str) -> Result<Task, BenchError> {
        let path = format!("/tasks?{}", filters(&[("service", &self.service(side))]));
        let (task, _) = wait_until("the task runs", START_TIMEOUT, async || {
            let tasks = api.get(&path).await.map_err(|error| error.to_string())?;
            items(&tasks, "")
                .iter()
                .find_map(|task| self.running_task(task))
                .ok_or_else(|| tasks.to_string())
        })
        .await?;
        Ok(task)
    }

    fn running_task(self, task: &Value) -> Option<Task> {
        if text(task, "/Status/State") != "running" {
            return None;
        }

        let address = |subnet| {
            items(task, "/NetworksAttachments")
                .iter()
                .find_map(|attachment| address_in(subnet, text(attachment, "/Addresses/0")))
        };
        Some(Task {
            pid: number(task, "/Status/ContainerStatus/PID"),
            addr: address(self.subnet)?,
            ingress_addr: address(INGRESS_SUBNET),
        })
    }
}

impl Task {
    /// The path of its network namespace, as its node sees it.
    pub(super) fn netns_path(&self) -> String {
        format!("/proc/{}/ns/net", self.pid)
    }
}

fn address_in(subnet: Ipv4Net, cidr: &str) -> Option<Ipv4Addr> {
    let addr = cidr.parse::<Ipv4Net>().ok()?.addr();
    subnet.contains(&addr).then_some(addr)
}

/// The name of the manager, and the end of the client's service name.
pub(super) const CLIENT: &str = "client";
/// The name of the worker, and the end of the server's service name.
pub(super) const SERVER: &str = "server";

const INGRESS_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 24);
