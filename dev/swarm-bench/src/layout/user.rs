//! Our user-space data plane: one process per node, as in production.

use overlay_core::seal::{Algorithm, Seal};
use overlay_linux::link::{Desired, Link};
use overlay_linux::userspace::GSO_MAX_SIZE;

use crate::error::BenchError;
use crate::load::{CONNECT_TIMEOUT, READY};
use crate::process::PipedProcess;
use crate::testbed::{
    Side, Testbed, TestbedConfig, UnusedEntries, VXLAN_MTU, configure_link, link_name, netns_path,
    reconcile, with_prefix,
};
use crate::user_plane::{ContainerDevice, NetworkOptions, UserPlaneArgs};

/// Builds the testbed with packet sockets on veth pairs.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn packet(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, false, PLAIN)
}

/// Builds the same testbed with 10 000 unused forwarding entries.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn many_forwarding_entries(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let unused = UnusedEntries {
        forwarding_entries: 10_000,
        networks: 0,
    };
    build(config, false, NetworkOptions { unused, ..PLAIN })
}

/// Builds the same testbed with 255 unused networks.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn many_networks(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let unused = UnusedEntries {
        forwarding_entries: 0,
        networks: 255,
    };
    build(config, false, NetworkOptions { unused, ..PLAIN })
}

/// Builds the testbed with TAP devices in the containers.
///
/// # Errors
///
/// There is no `/dev/net/tun`, or the kernel refused.
pub(super) fn tap(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    if !std::path::Path::new("/dev/net/tun").exists() {
        return Err(BenchError::Absent {
            name: "/dev/net/tun".to_owned(),
            remedy: "modprobe tun".to_owned(),
        });
    }
    build(config, true, PLAIN)
}

/// As [`packet`], encrypted with AES-128-GCM.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn aes_128_gcm(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, false, encrypted(Algorithm::Aes128Gcm))
}

/// As [`packet`], encrypted with AES-256-GCM.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn aes_256_gcm(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, false, encrypted(Algorithm::Aes256Gcm))
}

/// As [`packet`], encrypted with ChaCha20-Poly1305.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn chacha20_poly1305(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, false, encrypted(Algorithm::ChaCha20Poly1305))
}

const fn encrypted(algorithm: Algorithm) -> NetworkOptions {
    NetworkOptions {
        algorithm: Some(algorithm),
        mtu: VXLAN_MTU - Seal::OVERHEAD,
        ..PLAIN
    }
}

fn build(
    config: &TestbedConfig,
    use_tap: bool,
    options: NetworkOptions,
) -> Result<Testbed, BenchError> {
    let sides = config.create_sides()?;
    let [a, b] = &sides;
    let mtu = options.mtu;
    let mut user_planes = Vec::new();
    for (local, remote) in [(a, b), (b, a)] {
        let container = &local.container;
        let device = if use_tap {
            ContainerDevice::Tap {
                netns: netns_path(&container.netns).into(),
            }
        } else {
            create_veth(local, mtu)?;
            ContainerDevice::Veth {
                dev: VETH.to_owned(),
            }
        };
        let command = UserPlaneArgs::command(config.tuning, &device, local, remote, options);
        let mut user_plane = PipedProcess::start(&local.node.netns, command, Some(&config.log()))?;
        match user_plane.next_line(CONNECT_TIMEOUT)? {
            line if line == READY => user_planes.push(user_plane),
            line => return Err(BenchError::program("bench-host", line)),
        }
        if use_tap {
            configure_link(&container.netns, "eth0", |link| {
                let link = link
                    .with_mac(container.mac)
                    .with_mtu(mtu)
                    .with_gso_max_size(GSO_MAX_SIZE);
                link.with_address(with_prefix(container.addr))
            })?;
        }
    }
    let mut testbed = Testbed::between_containers(sides);
    testbed.user_planes = user_planes;
    Ok(testbed)
}

/// Creates a veth pair to the container. The node's own network stack ignores it.
fn create_veth(side: &Side, mtu: u16) -> Result<(), BenchError> {
    let eth0 = side.container.eth0(mtu)?.with_gso_max_size(GSO_MAX_SIZE);
    let mut desired = Desired::default();
    desired
        .links
        .insert(link_name(VETH)?, Link::veth(eth0).with_mtu(mtu));
    for (key, value) in [
        ("ipv6/conf/ve1/disable_ipv6", "1"),
        ("ipv4/conf/ve1/arp_ignore", "8"),
    ] {
        desired
            .sysctls
            .insert(format!("net/{key}"), value.to_owned());
    }
    reconcile(&side.node.netns, "overlay", &desired)
}

const PLAIN: NetworkOptions = NetworkOptions {
    mtu: VXLAN_MTU,
    algorithm: None,
    unused: UnusedEntries {
        forwarding_entries: 0,
        networks: 0,
    },
};
const VETH: &str = "ve1";
