//! Third-party overlays in user space. They connect the two nodes directly, without containers,
//! bridges or veth pairs, which gives them an advantage.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use swarm_client::clock;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::process::{
    BackgroundProcess, FASTD, NEBULA, NEBULA_CERT, Program, TINCD, WG, WIREGUARD_GO, run_to_end,
};
use crate::testbed::{Node, Testbed, TestbedConfig, configure_link, wait_for_link, with_prefix};

/// nebula 1.x: AES-GCM, Noise, TUN.
///
/// # Errors
///
/// It is not installed, or did not start.
pub(super) fn nebula(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    NEBULA.find()?;
    let nodes = config.create_nodes()?;
    let [a, b] = &nodes;
    let dir = config.create_directory("keys")?;
    let mut ca = NEBULA_CERT.command()?;
    ca.current_dir(&dir).args(["ca", "-name", "bench"]);
    run_to_end(&a.netns, ca, "")?;
    let mut processes = Vec::new();
    for (node, peer, name) in [(a, b, "one"), (b, a, "two")] {
        let mut sign = NEBULA_CERT.command()?;
        sign.current_dir(&dir).args([
            "sign",
            "-name",
            name,
            "-ip",
            &with_prefix(tunnel_addr(node)).to_string(),
        ]);
        run_to_end(&node.netns, sign, "")?;
        let dir = dir.display();
        let settings = format!(
            "pki: {{ca: {dir}/ca.crt, cert: {dir}/{name}.crt, key: {dir}/{name}.key}}\n\
             static_host_map: {{'{peer_tunnel_addr}': ['{peer_addr}:4242']}}\n\
             lighthouse: {{am_lighthouse: false}}\n\
             listen: {{host: 0.0.0.0, port: 4242}}\n\
             tun: {{dev: bench, mtu: 1400}}\n\
             logging: {{level: warning, format: text}}\n\
             firewall:\n  outbound: [{{port: any, proto: any, host: any}}]\n  \
             inbound: [{{port: any, proto: any, host: any}}]\n",
            peer_addr = peer.addr,
            peer_tunnel_addr = tunnel_addr(peer),
        );
        let mut command = NEBULA.command()?;
        command
            .arg("-config")
            .arg(write_config(config, &format!("{name}.yml"), &settings)?);
        processes.push(BackgroundProcess::start(
            &node.netns,
            command,
            &config.log(),
        )?);
        wait_for_link(&node.netns, "bench", |dev| {
            dev.up && !dev.addresses.is_empty()
        })?;
    }
    Ok(testbed(nodes, processes))
}

/// fastd: neither encrypted nor authenticated after its handshake, TAP.
///
/// # Errors
///
/// It is not installed, or did not start.
pub(super) fn fastd(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let nodes = config.create_nodes()?;
    let [a, b] = &nodes;
    let [(secret_a, public_a), (secret_b, public_b)] = &[fastd_key_pair(a)?, fastd_key_pair(b)?];
    let mut processes = Vec::new();
    for (node, peer, secret, public) in [(a, b, secret_a, public_b), (b, a, secret_b, public_a)] {
        let settings = format!(
            "mode tap;\ninterface \"bench\";\nmtu 1450;\nmethod \"null\";\nlog level warn;\n\
             bind {}:10000;\nsecret \"{secret}\";\npeer \"far\" {{ key \"{public}\"; remote {}:10000; }}\n",
            node.addr, peer.addr,
        );
        let mut command = FASTD.command()?;
        command.arg("--config").arg(write_config(
            config,
            &format!("{}.conf", node.addr),
            &settings,
        )?);
        processes.push(BackgroundProcess::start(
            &node.netns,
            command,
            &config.log(),
        )?);
        configure_link(&node.netns, "bench", |link| {
            link.with_mtu(1450_u16)
                .with_address(with_prefix(tunnel_addr(node)))
        })?;
    }
    Ok(testbed(nodes, processes))
}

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

/// tinc 1.0: AES-256-CBC by default, TAP.
///
/// # Errors
///
/// It is not installed, or did not start.
pub(super) fn tinc(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let nodes = config.create_nodes()?;
    let [a, b] = &nodes;
    let mut processes = Vec::new();
    let [dir_a, dir_b] = &[
        config.create_directory("one")?,
        config.create_directory("two")?,
    ];
    for (node, dir, name, peer) in [(a, dir_a, "one", "two"), (b, dir_b, "two", "one")] {
        let settings =
            format!("Name = {name}\nMode = switch\nInterface = bench\nConnectTo = {peer}\n");
        fs::create_dir_all(dir.join("hosts")).context("create a directory")?;
        write(&dir.join("tinc.conf"), &settings)?;
        write(
            &dir.join("hosts").join(name),
            &format!("Address = {}\n", node.addr),
        )?;
        let mut keys = TINCD.command()?;
        keys.arg("-c").arg(dir).arg("-K2048");
        run_to_end(&node.netns, keys, "\n\n")?;
    }
    for (from, to, name) in [(dir_a, dir_b, "one"), (dir_b, dir_a, "two")] {
        let key = Path::new("hosts").join(name);
        fs::copy(from.join(&key), to.join(&key)).context("copy a key")?;
    }

    for (node, dir) in [(a, dir_a), (b, dir_b)] {
        let mut command = TINCD.command()?;
        command
            .arg("-D")
            .arg("-c")
            .arg(dir)
            .arg(format!("--pidfile={}/pid", dir.display()));
        processes.push(BackgroundProcess::start(
            &node.netns,
            command,
            &config.log(),
        )?);
        configure_link(&node.netns, "bench", |link| {
            link.with_mtu(1400_u16)
                .with_address(with_prefix(tunnel_addr(node)))
        })?;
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

/// Returns a secret key and its public key.
fn fastd_key_pair(node: &Node) -> Result<(String, String), BenchError> {
    let output = FASTD.run(&node.netns, &["--generate-key"])?;
    let secret = output.lines().find_map(|line| line.strip_prefix("Secret:"));
    let public = output.lines().find_map(|line| line.strip_prefix("Public:"));
    match (secret, public) {
        (Some(secret), Some(public)) => Ok((secret.trim().to_owned(), public.trim().to_owned())),
        _ => Err(BenchError::program("fastd --generate-key", output)),
    }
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
    write(&file, text)?;
    Ok(file)
}

fn write(file: &Path, text: &str) -> Result<(), BenchError> {
    Ok(fs::write(file, text).context("write a configuration file")?)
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
