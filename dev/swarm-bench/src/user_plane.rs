//! `swarm-bench bench-host`: the user-space data plane of one node, as a process in the node's
//! namespace.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::str::FromStr;

use clap::Args;
use overlay_core::seal::{Algorithm, KeyId, SealKey};
use overlay_core::{Location, MacAddr, Network, PortId, VXLAN_PORT};
use overlay_linux::link::Netlink;
use overlay_linux::netns::NetNs;
use overlay_linux::userspace::{PacketSocket, PortDevice, Tap, UserPlane, UserPlaneStats};
use swarm_client::out;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::load::READY;
use crate::process::own_program;
use crate::testbed::{Container, Side, UnusedEntries, link_name, unused_mac, vni};
use crate::tuning::Tuning;

/// Runs the user-space data plane of a node with one container (internal)
///
/// Prints `ready`, runs until standard input is closed, and prints its counters.
#[derive(Clone, Debug, Args)]
pub(crate) struct UserPlaneArgs {
    /// Address of this node on the underlay
    #[arg(long)]
    local: Ipv4Addr,
    /// Address of the other node
    #[arg(long)]
    remote: Ipv4Addr,
    /// Container on this node
    #[arg(long, value_name = "IP=MAC")]
    local_container: Endpoint,
    /// Container on the other node
    #[arg(long, value_name = "IP=MAC")]
    remote_container: Endpoint,
    /// MTU of the overlay network
    #[arg(long)]
    mtu: u16,
    /// Attaches the container by a packet socket on this veth device
    #[arg(long, value_name = "INTERFACE", conflicts_with = "tap")]
    veth: Option<String>,
    /// Attaches the container by a TAP device `eth0` in this namespace
    #[arg(long, value_name = "PATH")]
    tap: Option<PathBuf>,
    /// Encrypts the network
    #[arg(long)]
    algorithm: Option<Algorithm>,
    /// Number of unused forwarding entries
    #[arg(long, default_value_t = 0)]
    forwarding_entries: u16,
    /// Number of unused networks
    #[arg(long, default_value_t = 0)]
    networks: u16,
    #[command(flatten)]
    tuning: Tuning,
}

/// How the container is attached to the data plane.
#[derive(Clone, Debug)]
pub(crate) enum ContainerDevice {
    /// By a packet socket on the node's end of a veth pair.
    Veth { dev: String },
    /// By a TAP device in the container's namespace.
    Tap { netns: PathBuf },
}

/// Options of the overlay network.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkOptions {
    pub(crate) mtu: u16,
    /// `None`: not encrypted.
    pub(crate) algorithm: Option<Algorithm>,
    pub(crate) unused: UnusedEntries,
}

/// Addresses of a container; `10.0.9.3=02:42:0a:00:09:03` on the command line.
#[derive(Clone, Copy, Debug)]
struct Endpoint {
    ip: Ipv4Addr,
    mac: MacAddr,
}

impl UserPlaneArgs {
    /// Returns the command that runs the data plane of `local`.
    pub(crate) fn command(
        tuning: Tuning,
        device: &ContainerDevice,
        local: &Side,
        remote: &Side,
        options: NetworkOptions,
    ) -> Command {
        let mut command = own_program();
        command
            .arg("bench-host")
            .args(["--local", &local.node.addr.to_string()]);
        command.args([
            "--remote",
            &remote.node.addr.to_string(),
            "--mtu",
            &options.mtu.to_string(),
        ]);
        command.args([
            "--local-container",
            &Endpoint::from(&local.container).to_string(),
        ]);
        command.args([
            "--remote-container",
            &Endpoint::from(&remote.container).to_string(),
        ]);
        match device {
            ContainerDevice::Veth { dev } => command.arg("--veth").arg(dev),
            ContainerDevice::Tap { netns } => command.arg("--tap").arg(netns),
        };
        if let Some(algorithm) = options.algorithm {
            command.args(["--algorithm", &algorithm.to_string()]);
        }
        let UnusedEntries {
            forwarding_entries,
            networks,
        } = options.unused;
        command.args(["--forwarding-entries", &forwarding_entries.to_string()]);
        command.args(["--networks", &networks.to_string()]);
        command.args(tuning.command_line());
        command
    }

    /// Runs until standard input is closed.
    ///
    /// # Errors
    ///
    /// The data plane did not start.
    pub(crate) fn run(self) -> Result<(), BenchError> {
        let config = self.tuning.plane_config((self.local, VXLAN_PORT).into());
        let plane = UserPlane::start(config).map_err(user_plane_error("start"))?;
        let vni_under_test = vni(0)?;
        plane
            .set_network(vni_under_test, self.network())
            .map_err(user_plane_error("add the network"))?;
        for index in 1..=self.networks {
            let vteps = [self.remote.into()].into();
            let network = Network {
                vteps,
                mtu: Some(self.mtu),
                ..Network::default()
            };
            plane
                .set_network(vni(index)?, network)
                .map_err(user_plane_error("add an unused network"))?;
        }
        if let Some(algorithm) = self.algorithm {
            // The key needs no secrecy: only the namespaces of this testbed are connected.
            let key = SealKey::new(algorithm, &vec![0x5a; algorithm.key_len()]);
            let keys = BTreeMap::from([(
                KeyId::new(1),
                key.map_err(user_plane_error("create a key"))?,
            )]);
            plane
                .set_keys(vni_under_test, KeyId::new(1), keys)
                .map_err(user_plane_error("set the keys"))?;
        }
        plane
            .attach(PORT, self.port_device()?)
            .map_err(user_plane_error("attach the container"))?;
        out::line(READY);
        let _ = io::stdin().lock().read(&mut [0]);
        out::line(format_stats(&plane.stats()));
        drop(plane);
        Ok(())
    }

    fn network(&self) -> Network {
        let local = self.local_container;
        let remote = self.remote_container;
        let remote_node = Location::Vtep(self.remote.into());
        let unused = (0..self.forwarding_entries).map(|index| (unused_mac(index), remote_node));
        let used = [(local.mac, Location::Port(PORT)), (remote.mac, remote_node)];
        Network {
            vteps: [self.remote.into()].into(),
            forwarding_table: unused.chain(used).collect(),
            neighbours: [(local.ip.into(), local.mac), (remote.ip.into(), remote.mac)].into(),
            encrypted: self.algorithm.is_some(),
            mtu: Some(self.mtu),
            allowed_sources: [(PORT, [local.ip.into()].into())].into(),
            ..Network::default()
        }
    }

    fn port_device(&self) -> Result<PortDevice, BenchError> {
        if let Some(netns) = &self.tap {
            let netns = NetNs::open(netns).context("open the container's namespace")?;
            let eth0 = link_name("eth0")?;
            let tap = netns.run(|| Tap::open(&eth0)).and_then(|tap| tap);
            return Ok(PortDevice::Tap(tap.context("create a TAP device")?));
        }
        let dev = self.veth.as_deref().unwrap_or_default();
        let netlink = Netlink::open().context("open a netlink socket")?;
        let index = netlink
            .interface(dev)?
            .map(|veth| veth.index)
            .unwrap_or_default();
        Ok(PortDevice::Packet(
            PacketSocket::open(index)
                .context("open a packet socket")?
                .with_big_tcp(&netlink),
        ))
    }
}

impl From<&Container> for Endpoint {
    fn from(container: &Container) -> Self {
        Self {
            ip: container.addr,
            mac: container.mac,
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.ip, self.mac)
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (ip, mac) = text.split_once('=').ok_or("not IP=MAC")?;
        let ip = ip.parse().map_err(|_| "not an IPv4 address")?;
        Ok(Self {
            ip,
            mac: mac.parse().map_err(|_| "not a MAC address")?,
        })
    }
}

/// Returns the counters as text. Reasons for dropped packets are listed only if they occurred.
fn format_stats(stats: &UserPlaneStats) -> String {
    let drops: Vec<_> = stats
        .vtep
        .drops()
        .filter(|(_, count)| *count > 0)
        .map(|(reason, count)| format!("{count} × {reason}"))
        .collect();
    let UserPlaneStats {
        underlay,
        ports,
        sleeps,
        spins,
        scheduling_error,
        ..
    } = stats;
    let mut lines = vec![
        format!(
            "  dropped: {}",
            if drops.is_empty() {
                "nothing".to_owned()
            } else {
                drops.join(", ")
            }
        ),
        format!(
            "  slept {sleeps} times, polled without packets {spins} times, scheduling error: {scheduling_error:?}"
        ),
        format!("  {underlay:?}"),
    ];
    lines.extend(ports.values().map(|port| format!("  {port:?}")));
    lines.join("\n")
}

fn user_plane_error<E>(action: &'static str) -> impl FnOnce(E) -> BenchError
where
    E: std::error::Error + Send + Sync + 'static,
{
    move |source| BenchError::UserPlane {
        action,
        source: Box::new(source),
    }
}

const PORT: PortId = PortId::new(1);
