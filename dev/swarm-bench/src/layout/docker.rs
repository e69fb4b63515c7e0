//! A real Docker swarm: two engines from `dev/scripts/runtimes`, with a task on each.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use overlay_linux::mount;
use overlay_linux::netns::NetNs;
use serde_json::json;
use swarm_client::system_error::Context as _;

use super::services::{CLIENT, SERVER, Task, create_network, run_task, virtual_ip};
use crate::containers::machine::{Machine, find_runtimes};
use crate::error::BenchError;
use crate::managers::host::{init_swarm, join_swarm};
use crate::testbed::{Node, Testbed, TestbedConfig, block_on};

/// Builds a testbed whose client connects to the address of the server's task.
pub(super) fn by_address(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    block_on(build(config, None))
}

/// Builds a testbed whose client connects through Docker's load balancer namespace.
pub(super) fn by_vip(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    block_on(build(config, Some(Balancer::available())))
}

/// What translates a virtual IP for Docker.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Balancer {
    Ipvs,
    /// A rule of ours stands in for IPVS, in the same namespace.
    Dnat,
}

impl Balancer {
    /// IPVS, if it is built into the kernel or its module is loaded.
    pub(crate) fn available() -> Self {
        if Path::new("/proc/net/ip_vs").exists() {
            Self::Ipvs
        } else {
            Self::Dnat
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Ipvs => "IPVS",
            Self::Dnat => "DNAT",
        }
    }
}

async fn build(config: &TestbedConfig, balancer: Option<Balancer>) -> Result<Testbed, BenchError> {
    // The computer's file system may not support overlays.
    mount::tmpfs(&config.dir, DISKS_SIZE).context("mount the disks of the machines")?;

    let [first, second] = config.create_nodes()?;
    let manager = start_engine(config, &first, CLIENT).await?;
    let worker = start_engine(config, &second, SERVER).await?;
    let api = &manager.engine;
    init_swarm(api, false).await?;
    join_swarm(&worker.engine, api, first.addr.into(), "Worker").await?;

    let mode = if balancer == Some(Balancer::Ipvs) {
        "vip"
    } else {
        "dnsrr"
    };
    let endpoint = json!({"Mode": mode});
    let container = json!({"Image": "busybox", "Args": ["sleep", "1000000"]});
    create_network(api, json!({})).await?;
    let client = run_task(api, CLIENT, &container, &endpoint).await?;
    let server = run_task(api, SERVER, &container, &endpoint).await?;

    let server_addr = match balancer {
        None => server.addr,
        Some(Balancer::Ipvs) => virtual_ip(api).await?,
        Some(Balancer::Dnat) => add_dnat(&manager, server.addr)?,
    };
    let mut testbed = Testbed::new(
        netns(&manager, &client)?,
        netns(&worker, &server)?,
        server_addr,
    );
    testbed.daemons = vec![manager.node, worker.node];
    Ok(testbed)
}

async fn start_engine(
    config: &TestbedConfig,
    node: &Node,
    name: &str,
) -> Result<Machine, BenchError> {
    let runtimes = find_runtimes(config.runtimes.as_deref())?;
    let node = config.boot(node, name, Machine::isolation(&runtimes, "docker")?)?;
    let machine = Machine::start_engine(node).await?;
    machine.run(
        "/usr/bin/docker load -i /var/lib/busybox.tar",
        Stdio::null(),
    )?;
    Ok(machine)
}

/// Returns the virtual IP. As with IPVS, the load balancer replaces both addresses.
fn add_dnat(machine: &Machine, server: Ipv4Addr) -> Result<Ipv4Addr, BenchError> {
    let vip = Ipv4Addr::new(10, 0, 9, 200);
    let script = format!(
        "nsenter --net=$(ls /run/docker/netns/lb_*) sh -ec '
            ip address add {vip}/32 dev eth0
            echo 1 > /proc/sys/net/ipv4/ip_forward
            iptables -t nat -A PREROUTING -d {vip} -j DNAT --to {server}
            iptables -t nat -A POSTROUTING -d {server} -j MASQUERADE'"
    );
    machine.run(&script, Stdio::null())?;
    Ok(vip)
}

fn netns(machine: &Machine, task: &Task) -> Result<Arc<NetNs>, BenchError> {
    let netns = NetNs::open(machine.node.path(task.netns_path()));
    Ok(Arc::new(netns.context("open the namespace of a task")?))
}

/// In bytes.
const DISKS_SIZE: u64 = 1 << 30;
