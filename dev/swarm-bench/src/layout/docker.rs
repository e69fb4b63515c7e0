//! A real Docker swarm: two engines from `dev/scripts/runtimes`, which run a client and a server.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use overlay_linux::mount;
use overlay_linux::netns::NetNs;
use serde_json::json;
use swarm_client::system_error::Context as _;

use super::services::{CLIENT, Network, Route, SERVER, Task};
use crate::containers::machine::{Machine, find_runtimes};
use crate::error::BenchError;
use crate::managers::host::{init_swarm, join_swarm};
use crate::testbed::{Node, PORT, PUBLIC_ADDR, Testbed, TestbedConfig, block_on};

/// Builds the testbed.
pub(super) fn build(config: &TestbedConfig, route: Route) -> Result<Testbed, BenchError> {
    block_on(start_swarm(config, route))
}

/// What translates a virtual IP or a published port for Docker.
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

async fn start_swarm(config: &TestbedConfig, route: Route) -> Result<Testbed, BenchError> {
    // The computer's file system may not support overlays.
    mount::tmpfs(&config.dir, DISKS_SIZE).context("mount the disks of the machines")?;

    let [first, second] = config.create_nodes()?;
    let manager = start_engine(config, &first, CLIENT).await?;
    let worker = start_engine(config, &second, SERVER).await?;
    let api = &manager.engine;
    init_swarm(api, false).await?;
    join_swarm(&worker.engine, api, first.addr.into(), "Worker").await?;

    // Docker only publishes the ports of a service that has a virtual IP.
    let has_ipvs = Balancer::available() == Balancer::Ipvs;
    let has_vip = route == Route::Mesh || (route == Route::Vip && has_ipvs);
    let mode = if has_vip { "vip" } else { "dnsrr" };
    let container = json!({"Image": "busybox", "Args": ["sleep", "1000000"]});
    let [client, server] = Network::MAIN.deploy(api, route, &container, mode).await?;

    let server_machine = if route.is_local() { &manager } else { &worker };
    let mut testbed = Testbed::new(
        netns(&manager, &client)?,
        netns(server_machine, &server)?,
        server.addr,
    );
    if route == Route::Vip {
        testbed.server_addr = if has_ipvs {
            Network::MAIN.virtual_ip(api).await?
        } else {
            add_vip_dnat(&manager, server.addr)?
        };
    }
    if route == Route::Mesh {
        testbed.client = config.create_outside_host(&first)?;
        testbed.server_addr = PUBLIC_ADDR;
        if !has_ipvs {
            add_mesh_dnat(&manager, &server)?;
        }
    }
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
fn add_vip_dnat(machine: &Machine, server: Ipv4Addr) -> Result<Ipv4Addr, BenchError> {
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

/// Without IPVS, Docker sets up its ingress namespace but no rules for the port. This adds those that it would
/// have on the host, and DNAT in that namespace.
fn add_mesh_dnat(machine: &Machine, server: &Task) -> Result<(), BenchError> {
    let addr = server.ingress_addr.ok_or_else(|| BenchError::Testbed {
        report: "the server has no address in the ingress network".to_owned(),
    })?;
    let script = format!(
        "set -e
        ingress='nsenter --net=/run/docker/netns/ingress_sbox'
        gateway=$($ingress ip -4 -o address show eth1 | grep -o 'inet [0-9.]*' | cut -c6-)
        iptables -t nat -N MESH
        iptables -t nat -I PREROUTING -m addrtype --dst-type LOCAL -j MESH
        iptables -N MESH
        iptables -I FORWARD 2 -j MESH
        for protocol in udp tcp; do
            iptables -t nat -I MESH -p $protocol --dport {PORT} -j DNAT --to $gateway
            iptables -I MESH -p $protocol --sport {PORT} -m state --state ESTABLISHED,RELATED -j ACCEPT
            iptables -I MESH -p $protocol --dport {PORT} -j ACCEPT
            $ingress iptables -t nat -I PREROUTING -p $protocol --dport {PORT} -j DNAT --to {addr}
        done
        $ingress iptables -t nat -A POSTROUTING -d {addr} -j MASQUERADE
        $ingress sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'"
    );
    machine.run(&script, Stdio::null())
}

fn netns(machine: &Machine, task: &Task) -> Result<Arc<NetNs>, BenchError> {
    let netns = NetNs::open(machine.node.path(task.netns_path()));
    Ok(Arc::new(netns.context("open the namespace of a task")?))
}

/// In bytes.
const DISKS_SIZE: u64 = 1 << 30;
