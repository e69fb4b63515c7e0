//! The network and the two services of a swarm under test. Docker and our daemon get the same requests.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde_json::{Value, json};
use swarm_client::api::{Client, filters};
use swarm_demo::wait_until;

use crate::error::BenchError;
use crate::json::{items, number, text};
use crate::managers::host::{START_TIMEOUT, api_error};

/// The only task of a service.
pub(super) struct Task {
    pid: u64,
    pub(super) addr: Ipv4Addr,
}

impl Task {
    /// The path of its network namespace, as its node sees it.
    pub(super) fn netns_path(&self) -> String {
        format!("/proc/{}/ns/net", self.pid)
    }
}

/// Creates the network, with these driver options.
pub(super) async fn create_network(api: &Client, options: Value) -> Result<(), BenchError> {
    let network = json!({
        "Name": NETWORK,
        "Driver": "overlay",
        "Options": options,
        "IPAM": {"Driver": "default", "Config": [{"Subnet": SUBNET.to_string()}]},
    });
    let created = api.post("/networks/create", &network).await;
    created.map(drop).map_err(api_error("network create"))
}

/// Runs the service [`CLIENT`] or [`SERVER`]. Its task only provides a network namespace.
pub(super) async fn run_task(
    api: &Client,
    name: &str,
    container: &Value,
    endpoint: &Value,
) -> Result<Task, BenchError> {
    let role = if name == CLIENT { "manager" } else { "worker" };
    let service = json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": container,
            "Networks": [{"Target": NETWORK}],
            "Placement": {"Constraints": [format!("node.role=={role}")]},
        },
        "Mode": {"Replicated": {"Replicas": 1}},
        "EndpointSpec": endpoint,
    });
    let created = api.post("/services/create", &service).await;
    created.map_err(api_error("service create"))?;

    let path = format!("/tasks?{}", filters(&[("service", name)]));
    let (task, _) = wait_until("the task runs", START_TIMEOUT, async || {
        let tasks = api.get(&path).await.map_err(|error| error.to_string())?;
        items(&tasks, "")
            .iter()
            .find_map(running_task)
            .ok_or_else(|| tasks.to_string())
    })
    .await?;
    Ok(task)
}

/// Returns the virtual IP of the service [`SERVER`].
pub(super) async fn virtual_ip(api: &Client) -> Result<Ipv4Addr, BenchError> {
    let service = api
        .get(&format!("/services/{SERVER}"))
        .await
        .map_err(api_error("service inspect"))?;
    items(&service, "/Endpoint/VirtualIPs")
        .iter()
        .find_map(|vip| address_in_subnet(text(vip, "/Addr")))
        .ok_or_else(|| BenchError::Testbed {
            report: "the server has no virtual IP".to_owned(),
        })
}

fn running_task(task: &Value) -> Option<Task> {
    if text(task, "/Status/State") != "running" {
        return None;
    }

    let addr = items(task, "/NetworksAttachments")
        .iter()
        .find_map(|attachment| address_in_subnet(text(attachment, "/Addresses/0")))?;
    let pid = number(task, "/Status/ContainerStatus/PID");
    Some(Task { pid, addr })
}

fn address_in_subnet(cidr: &str) -> Option<Ipv4Addr> {
    let addr = cidr.parse::<Ipv4Net>().ok()?.addr();
    SUBNET.contains(&addr).then_some(addr)
}

/// The name of the manager, and of the service on it.
pub(super) const CLIENT: &str = "client";
/// The name of the worker, and of the service on it.
pub(super) const SERVER: &str = "server";

const NETWORK: &str = "bench";
const SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 9, 0), 24);
