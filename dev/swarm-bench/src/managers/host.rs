//! Hosts with a daemon, and what it costs them.

use std::fs;
use std::net::IpAddr;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use overlay_lab::Lab;
use serde_json::json;
use swarm_client::api::{ApiError, Client};
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::system_error::Context as _;
use swarm_demo::{DemoError, Processes, wait_until};
use test_cluster::{Isolation, SubprocessNode};

use crate::error::BenchError;
use crate::json::text;
use crate::process::own_program;

/// A host with a daemon.
#[derive(Debug)]
pub(crate) struct ManagerHost {
    pub(crate) node: SubprocessNode,
}

impl Deref for ManagerHost {
    type Target = SubprocessNode;

    fn deref(&self) -> &SubprocessNode {
        &self.node
    }
}

impl DerefMut for ManagerHost {
    fn deref_mut(&mut self) -> &mut SubprocessNode {
        &mut self.node
    }
}

impl From<SubprocessNode> for ManagerHost {
    fn from(node: SubprocessNode) -> Self {
        Self { node }
    }
}

impl ManagerHost {
    /// Adds a host with the address 192.168.99.`number` and starts its daemon.
    ///
    /// # Errors
    ///
    /// The kernel refused a namespace or a link, or the daemon does not answer.
    pub(crate) async fn start(lab: &mut Lab, dir: &Path, number: u8) -> Result<Self, BenchError> {
        let name = format!("manager{number}");
        let addr = [192, 168, 99, number].into();
        let node = SubprocessNode::boot(lab, dir, &name, addr, Isolation::Network)
            .context("add a host")?;

        let mut manager = Self { node };
        manager.start_daemon()?;
        wait_for_answer(&manager, &manager.client()).await?;
        Ok(manager)
    }

    /// Starts the daemon. It may not answer yet.
    ///
    /// # Errors
    ///
    /// The process did not start.
    pub(crate) fn start_daemon(&mut self) -> Result<(), BenchError> {
        let command = self.daemon_command(own_program().get_program(), "data");
        Ok(self.spawn_daemon(command).context("start a daemon")?)
    }

    /// Creates a swarm.
    ///
    /// # Errors
    ///
    /// The request failed.
    pub(crate) async fn init_swarm(&self) -> Result<(), BenchError> {
        init_swarm(&self.client(), false).await
    }

    /// Joins the swarm of another host as a manager.
    ///
    /// # Errors
    ///
    /// A request failed.
    pub(crate) async fn join_swarm(&self, first: &Self) -> Result<(), BenchError> {
        self.join_swarm_as(first, "Manager").await
    }

    /// Joins the swarm of another host with this role: `Manager` or `Worker`.
    ///
    /// # Errors
    ///
    /// A request failed.
    pub(crate) async fn join_swarm_as(&self, first: &Self, role: &str) -> Result<(), BenchError> {
        join_swarm(&self.client(), &first.client(), first.host.addr(), role).await
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(DaemonAddress::Unix(self.socket()))
    }

    /// The CPU time that the daemon has used, in seconds.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        // The times in `stat` have steps of 10 ms, which is more than a job takes.
        let pid = self.daemon_pid().ok().map(u32::cast_signed);
        let time = pid.and_then(|pid| clock_getcpuclockid(Pid::from_raw(pid)).ok()?.now().ok());
        time.map_or(0.0, |time| Duration::from(time).as_secs_f64())
    }

    /// The bytes that the host has received and sent on its uplink.
    pub(crate) fn traffic(&self) -> f64 {
        let devices = self.read_proc("net/dev");
        let uplink = devices
            .lines()
            .find_map(|line| line.trim().strip_prefix("eth1:"));

        // Each direction has eight counters, of which the first is the bytes.
        let counters = uplink.unwrap_or_default().split_whitespace();
        counters
            .step_by(8)
            .filter_map(|counter| counter.parse::<f64>().ok())
            .sum()
    }

    fn read_proc(&self, file: &str) -> String {
        let pid = self.daemon_pid().unwrap_or(0);
        fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
    }

    /// Resident memory of the daemon in bytes.
    pub(crate) fn memory(&self) -> f64 {
        let pid = self.daemon_pid().unwrap_or(0);
        let processes = Processes::read();
        let kib = processes
            .tree(pid)
            .first()
            .map_or(0, |daemon| daemon.resident_kib);
        kib as f64 * 1024.0
    }
}

/// Waits until a daemon of the node answers.
///
/// # Errors
///
/// It does not answer in time. The error has the node's log.
pub(crate) async fn wait_for_answer(
    node: &SubprocessNode,
    client: &Client,
) -> Result<(), BenchError> {
    wait_until("the daemon answers", START_TIMEOUT, async || {
        let answer = client.get("/_ping").await;
        answer.map_err(|error| format!("{error}\n{}", node.log()))
    })
    .await?;
    Ok(())
}

/// Creates a swarm, or forces a new cluster from the state of a manager.
///
/// # Errors
///
/// The request failed.
pub(crate) async fn init_swarm(node: &Client, force_new_cluster: bool) -> Result<(), BenchError> {
    let body = json!({
        "ListenAddr": "0.0.0.0:2377",
        "AdvertiseAddr": "eth1",
        "ForceNewCluster": force_new_cluster,
        "Spec": {},
    });
    node.post("/swarm/init", &body)
        .await
        .map_err(api_error("swarm init"))?;
    Ok(())
}

/// Lets a node join the swarm of the manager at `addr` with this role: `Manager` or `Worker`.
///
/// # Errors
///
/// A request failed.
pub(crate) async fn join_swarm(
    node: &Client,
    manager: &Client,
    addr: IpAddr,
    role: &str,
) -> Result<(), BenchError> {
    let swarm = manager
        .get("/swarm")
        .await
        .map_err(api_error("swarm join-token"))?;

    let body = json!({
        "ListenAddr": "0.0.0.0:2377",
        "RemoteAddrs": [format!("{addr}:2377")],
        "JoinToken": text(&swarm, &format!("/JoinTokens/{role}")),
    });
    node.post("/swarm/join", &body)
        .await
        .map_err(api_error("swarm join"))?;
    Ok(())
}

/// Adds the step to the error of a request.
pub(crate) fn api_error(step: &'static str) -> impl Fn(ApiError) -> BenchError {
    move |source| DemoError::Api { step, source }.into()
}

/// Time until a process answers.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);
