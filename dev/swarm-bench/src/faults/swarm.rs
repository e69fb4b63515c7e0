//! The swarm that suffers the faults: three managers, a worker, and a published service with one
//! task on each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use ipnet::IpNet;
use overlay_lab::{Host, HttpClient, Lab, Load};
use serde_json::{Value, json};
use swarm_client::api::{Client, filters};
use swarm_client::system_error::Context as _;
use swarm_demo::{DemoError, wait_until};
use tokio::time::timeout;

use super::machine::{Machine, PREFIX_LEN};
use crate::error::BenchError;
use crate::json::{items, text};
use crate::managers::host::{START_TIMEOUT, api_error, init_swarm, join_swarm};

/// Four machines in one swarm, and a client outside of it.
#[derive(Debug)]
pub(super) struct Swarm {
    pub(super) lab: Lab,
    /// The leader first, as of the last [`settle`](Self::settle).
    pub(super) managers: [Machine; 3],
    pub(super) worker: Machine,
    /// The ids of the tasks, as of the last [`settle`](Self::settle).
    pub(super) tasks: BTreeSet<String>,
    client: Host,
}

/// The place of a machine in the swarm.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Role {
    Leader,
    Follower,
    Worker,
}

impl Swarm {
    /// Starts the machines in an empty directory, and waits until they are a healthy swarm.
    pub(super) async fn start(dir: &Path) -> Result<Self, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let client_address = IpNet::new_assert(IpAddr::V4(address(100)), PREFIX_LEN);
        let client = lab
            .add_host("client", &[client_address])
            .map_err(DemoError::from)?;

        let managers = [
            boot(&mut lab, Machine::new(dir, "manager1", address(1))?).await?,
            boot(&mut lab, Machine::new(dir, "manager2", address(2))?).await?,
            boot(&mut lab, Machine::new(dir, "manager3", address(3))?).await?,
        ];
        let worker = boot(&mut lab, Machine::new(dir, "worker", address(4))?).await?;

        let [first, second, third] = &managers;
        init_swarm(&first.client(), false).await?;
        for (machine, role) in [(second, "Manager"), (third, "Manager"), (&worker, "Worker")] {
            join_swarm(&machine.client(), &first.client(), first.addr.into(), role).await?;
        }

        let mut swarm = Self {
            lab,
            managers,
            worker,
            tasks: BTreeSet::new(),
            client,
        };
        swarm.settle().await?;
        Ok(swarm)
    }

    /// The lab and the machine with this role.
    pub(super) fn victim(&mut self, role: Role) -> (&mut Lab, &mut Machine) {
        let [leader, follower, _] = &mut self.managers;
        let machine = match role {
            Role::Leader => leader,
            Role::Follower => follower,
            Role::Worker => &mut self.worker,
        };
        (&mut self.lab, machine)
    }

    /// The manager that no fault of a single machine affects.
    pub(super) fn witness(&self) -> &Machine {
        let [_, _, witness] = &self.managers;
        witness
    }

    pub(super) fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.managers.iter().chain([&self.worker])
    }

    /// Waits until the swarm is healthy and each machine has a task.
    pub(super) async fn settle(&mut self) -> Result<(), BenchError> {
        let api = self.witness().client();
        let find_leader = async || healthy_leader(&get(&api, "/nodes").await?);
        wait_until("all nodes are ready", RECOVERY_TIMEOUT, find_leader).await?;

        // Tasks do not move back to a machine that has returned.
        let tasks = running_tasks(&api).await.unwrap_or_default();
        if tasks.values().collect::<BTreeSet<_>>().len() != REPLICAS {
            replace_service(&api).await?;
        }
        self.tasks = self.wait_for_service().await?;

        let (leader, _) = wait_until("there is a leader", RECOVERY_TIMEOUT, find_leader).await?;
        self.managers.sort_by_key(|manager| manager.name != leader);
        Ok(())
    }

    /// Waits until each machine leads to each task. Returns the ids of the tasks.
    pub(super) async fn wait_for_service(&self) -> Result<BTreeSet<String>, BenchError> {
        let api = self.witness().client();
        let (tasks, _) = wait_until("all tasks answer", RECOVERY_TIMEOUT, async || {
            let tasks = running_tasks(&api).await?;
            for machine in self.machines() {
                self.check_port(machine)?;
            }
            Ok(tasks.into_keys().collect())
        })
        .await?;
        Ok(tasks)
    }

    /// Starts requests of the client to the published port at these addresses.
    pub(super) fn start_requests(&self, addrs: &[Ipv4Addr]) -> Result<Load, BenchError> {
        let servers = addrs.iter().map(|addr| published_port(*addr)).collect();
        let started = self.client.run(|| http().start(servers, REQUEST_PERIOD));
        Ok(started.flatten().context("start requests")?)
    }

    fn check_port(&self, machine: &Machine) -> Result<(), String> {
        for _ in 0..REPLICAS {
            let request = self.client.run(|| http().get(published_port(machine.addr)));
            request
                .and_then(|outcome| outcome.body)
                .map_err(|error| format!("{}: {error}", machine.name))?;
        }
        Ok(())
    }
}

/// The tasks of the service with the ids of their nodes. Fails unless all replicas run.
pub(super) async fn running_tasks(api: &Client) -> Result<BTreeMap<String, String>, String> {
    let path = format!("/tasks?{}", filters(&[("desired-state", "running")]));
    let tasks = get(api, &path).await?;

    let mut running = BTreeMap::new();
    for task in items(&tasks, "") {
        if text(task, "/Status/State") == "running" {
            running.insert(
                text(task, "/ID").to_owned(),
                text(task, "/NodeID").to_owned(),
            );
        }
    }

    if running.len() != REPLICAS {
        return Err(format!("{} of {REPLICAS} tasks run", running.len()));
    }
    Ok(running)
}

/// A `GET` request with a timeout.
pub(super) async fn get(api: &Client, path: &str) -> Result<Value, String> {
    match timeout(READ_TIMEOUT, api.get(path)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer to {path}")),
    }
}

pub(super) const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 99, number)
}

/// Switches a machine on, and waits until its daemon answers.
pub(super) async fn boot(lab: &mut Lab, mut machine: Machine) -> Result<Machine, BenchError> {
    machine.power_on(lab).await?;
    wait_for_daemon(&machine).await?;
    Ok(machine)
}

pub(super) async fn wait_for_daemon(machine: &Machine) -> Result<(), BenchError> {
    let api = machine.client();
    let ping = async || get(&api, "/_ping").await;
    wait_until("the daemon answers", START_TIMEOUT, ping).await?;
    Ok(())
}

/// The host name of the leader. Fails unless all nodes are ready and all managers are reachable.
fn healthy_leader(nodes: &Value) -> Result<String, String> {
    let mut leader = Err("there is no leader".to_owned());
    for node in items(nodes, "") {
        let name = text(node, "/Description/Hostname");
        let state = text(node, "/Status/State");
        let reachability = text(node, "/ManagerStatus/Reachability");
        let is_manager = text(node, "/Spec/Role") == "manager";
        if state != "ready" || (is_manager && reachability != "reachable") {
            return Err(format!("{name} is {state} {reachability}"));
        }

        if node.pointer("/ManagerStatus/Leader") == Some(&true.into()) {
            leader = Ok(name.to_owned());
        }
    }
    leader
}

async fn replace_service(api: &Client) -> Result<(), BenchError> {
    // At the first call there is no service yet.
    let _ = api.delete("/services/web").await;

    let service = json!({
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "hello"}},
        "Mode": {"Replicated": {"Replicas": REPLICAS}},
        "EndpointSpec": {"Ports": [{"TargetPort": 8080, "PublishedPort": PORT}]},
    });
    api.post("/services/create", &service)
        .await
        .map_err(api_error("service create"))?;
    Ok(())
}

fn published_port(addr: Ipv4Addr) -> SocketAddr {
    SocketAddr::new(addr.into(), PORT)
}

fn http() -> HttpClient {
    HttpClient::new("/", REQUEST_TIMEOUT)
}

pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Shorter than the time after which TCP repeats a SYN, so that each lost SYN counts.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(900);
const REQUEST_PERIOD: Duration = Duration::from_millis(10);
const REPLICAS: usize = 4;
const PORT: u16 = 8080;
