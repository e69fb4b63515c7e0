//! wireguard-go, as a baseline for encryption in user space. It connects the two nodes directly, without containers,
//! bridges or veth pairs, which gives it an advantage.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use swarm_client::clock;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::process::{BackgroundProcess, Program, WG, WIREGUARD_GO, run_to_end};
use crate::testbed::{Node, Testbed, TestbedConfig, configure_link, with_prefix};

/// `WireGuard` in user space: ChaCha20-Poly1305, TUN.
///
/// # Errors
///
/// It is not installed, or did not start.
pub(super) fn wireguard_go(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    WIREGUARD_GO.find()?;
    WG.find()?;
    let nodes = config.create_nodes()?;
    let [a, b] = &nodes;
    let [(secret_a, public_a), (secret_b, public_b)] =
        &[wireguard_key_pair(a)?, wireguard_key_pair(b)?];
    let mut processes = Vec::new();
    // The names differ because both processes create a control socket, named after the interface,
    // in the same directory.
    for (node, peer, secret, public, dev) in [
        (a, b, secret_a, public_b, "bench1"),
        (b, a, secret_b, public_a, "bench2"),
    ] {
        let mut command = WIREGUARD_GO.command()?;
        command.args(["-f", dev]).env("LOG_LEVEL", "error");
        processes.push(BackgroundProcess::start(
            &node.netns,
            command,
            &config.log(),
        )?);
        configure_link(&node.netns, dev, |link| {
            link.with_mtu(1420_u16)
                .with_address(with_prefix(tunnel_addr(node)))
        })?;
        let key = write_config(config, &format!("{dev}.key"), secret)?;

        let endpoint = format!("{}:51820", peer.addr);
        let allowed = format!("{}/32", tunnel_addr(peer));
        let mut set = WG.command()?;
        set.args(["set", dev, "listen-port", "51820", "private-key"])
            .arg(key);
        set.args([
            "peer",
            public,
            "endpoint",
            &endpoint,
            "allowed-ips",
            &allowed,
        ]);
        retry_until_success(node, &set)?;
    }
    Ok(testbed(nodes, processes))
}

/// Returns a node's address in the tunnel.
fn tunnel_addr(node: &Node) -> Ipv4Addr {
    let [.., n] = node.addr.octets();
    Ipv4Addr::new(10, 0, 9, n)
}

fn testbed([client, server]: [Node; 2], processes: Vec<BackgroundProcess>) -> Testbed {
    let server_addr = tunnel_addr(&server);
    Testbed {
        forwarders: processes.iter().map(BackgroundProcess::pid).collect(),
        processes,
        ..Testbed::new(client.netns, server.netns, server_addr)
    }
}

/// Returns a secret key and its public key.
fn wireguard_key_pair(node: &Node) -> Result<(String, String), BenchError> {
    let secret = WG.run(&node.netns, &["genkey"])?;
    let mut command = WG.command()?;
    command.arg("pubkey");
    let public = run_to_end(&node.netns, command, &secret)?;
    Ok((secret, public.trim().to_owned()))
}

/// Repeats a command while it fails: wireguard-go creates its control socket after its interface.
fn retry_until_success(node: &Node, command: &Command) -> Result<(), BenchError> {
    let deadline = clock::now() + Duration::from_secs(3);
    loop {
        let mut attempt = Command::new(command.get_program());
        attempt.args(command.get_args());
        match run_to_end(&node.netns, attempt, "") {
            Err(_) if clock::now() < deadline => thread::sleep(Duration::from_millis(50)),
            result => return result.map(drop),
        }
    }
}

/// Writes a configuration file; returns its path.
fn write_config(config: &TestbedConfig, name: &str, text: &str) -> Result<PathBuf, BenchError> {
    let file = config.create_directory("config")?.join(name);
    fs::write(&file, text).context("write a configuration file")?;
    Ok(file)
}

/// Returns the command that installs the missing ones of these programs; `None` if all are
/// installed.
pub(super) fn install_command(programs: &[Program]) -> Option<String> {
    let mut packages: Vec<_> = programs
        .iter()
        .filter(|program| program.find().is_err())
        .map(|program| program.package)
        .collect();
    packages.dedup();
    (!packages.is_empty()).then(|| format!("apt install {}", packages.join(" ")))
}
