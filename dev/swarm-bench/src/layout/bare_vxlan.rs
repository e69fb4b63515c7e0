//! Docker's devices without its rules and conntrack: a namespace with a bridge and a VXLAN device,
//! and a veth pair to the container.
//!
//! As in Docker, the VXLAN device is created in the node's namespace and then moved, so that its
//! UDP socket stays there. It learns addresses, answers ARP from its neighbour table, and has
//! permanent forwarding entries. The bridge netfilter settings are the kernel's defaults.

use std::fmt::Write as _;
use std::sync::Arc;

use overlay_linux::netns::NetNs;

use crate::error::BenchError;
use crate::process::{BRIDGE, IP, run_to_end};
use crate::testbed::{
    Side, Testbed, TestbedConfig, VXLAN_MTU, create_netns, netns_path, vni, with_prefix,
};

/// Builds the testbed.
///
/// # Errors
///
/// iproute2 is not installed, or the kernel refused.
pub(super) fn build(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let sides = config.create_sides()?;
    let [a, b] = &sides;
    let overlay_namespaces = [build_side(a, b)?, build_side(b, a)?];
    let mut testbed = Testbed::between_containers(sides);
    testbed.namespaces.extend(overlay_namespaces);
    Ok(testbed)
}

/// Connects the container of `local` to the one of `remote`; returns the namespace of the bridge.
fn build_side(local: &Side, remote: &Side) -> Result<Arc<NetNs>, BenchError> {
    let overlay_netns = create_netns()?;
    let mut commands = String::new();
    let _ = writeln!(
        commands,
        "link add vxlan0 mtu {VXLAN_MTU} type vxlan id {vni} dstport 4789 learning proxy l2miss l3miss\n\
         link set vxlan0 netns {}",
        netns_path(&overlay_netns),
        vni = vni(0)?,
    );
    run_ip_commands(&local.node.netns, &commands)?;
    let mut commands = String::new();
    let _ = writeln!(
        commands,
        "link add br0 mtu {VXLAN_MTU} type bridge\n\
         addr add 10.0.9.1/24 dev br0\n\
         link set br0 up\n\
         link set vxlan0 mtu {VXLAN_MTU} master br0 up\n\
         link add veth0 mtu {VXLAN_MTU} type veth peer name eth0 mtu {VXLAN_MTU} address {mac} netns {container}\n\
         link set veth0 master br0 up\n\
         neigh add {remote_ip} lladdr {remote_mac} dev vxlan0 nud permanent",
        mac = local.container.mac,
        container = netns_path(&local.container.netns),
        remote_ip = remote.container.addr,
        remote_mac = remote.container.mac,
    );
    run_ip_commands(&overlay_netns, &commands)?;

    let mac = remote.container.mac.to_string();
    let dst = remote.node.addr.to_string();
    BRIDGE.run(
        &overlay_netns,
        &[
            "fdb",
            "add",
            &mac,
            "dev",
            "vxlan0",
            "dst",
            &dst,
            "self",
            "permanent",
        ],
    )?;
    let address = with_prefix(local.container.addr);
    run_ip_commands(
        &local.container.netns,
        &format!("addr add {address} dev eth0\nlink set eth0 up\n"),
    )?;
    Ok(overlay_netns)
}

/// Runs `ip -batch` with one command per line.
fn run_ip_commands(netns: &NetNs, commands: &str) -> Result<(), BenchError> {
    let mut command = IP.command()?;
    command.args(["-batch", "-"]);
    run_to_end(netns, command, commands).map(drop)
}
