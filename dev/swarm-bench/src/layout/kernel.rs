//! Our kernel data plane: a VXLAN device that answers ARP from its tables and learns no addresses.
//!
//! The container has a macvlan on that device or, as in Docker's layout, a veth pair to a bridge.

use overlay_linux::link::{Desired, FdbEntry, Link, RemoteEndpoint, Vxlan};

use crate::error::BenchError;
use crate::testbed::{
    Side, Testbed, TestbedConfig, UnusedEntries, VXLAN_MTU, link_name, reconcile, unused_mac, vni,
};

/// Builds the testbed with macvlans.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn macvlan(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, Attachment::Macvlan, UnusedEntries::default())
}

/// Builds the testbed with macvlans and 10 000 unused forwarding entries.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn many_forwarding_entries(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let unused = UnusedEntries {
        forwarding_entries: 10_000,
        networks: 0,
    };
    build(config, Attachment::Macvlan, unused)
}

/// Builds the testbed with macvlans and 255 unused networks.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn many_networks(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(
        config,
        Attachment::Macvlan,
        UnusedEntries {
            forwarding_entries: 0,
            networks: 255,
        },
    )
}

/// Builds the testbed with bridges.
///
/// # Errors
///
/// The kernel refused.
pub(super) fn bridge(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    build(config, Attachment::Bridge, UnusedEntries::default())
}

/// How the container is connected to the VXLAN device.
#[derive(Clone, Copy)]
enum Attachment {
    Macvlan,
    Bridge,
}

fn build(
    config: &TestbedConfig,
    attachment: Attachment,
    unused: UnusedEntries,
) -> Result<Testbed, BenchError> {
    let sides = config.create_sides()?;
    let [a, b] = &sides;
    for (local, remote) in [(a, b), (b, a)] {
        let mut desired = desired_links(local, attachment)?;
        let dev = link_name(TUNNEL)?;
        let vtep = remote.node.addr.into();
        let ip = remote.container.addr.into();
        let mac = remote.container.mac;
        desired.add_remote(&dev, RemoteEndpoint { ip, mac, vtep });

        for mac in (0..unused.forwarding_entries).map(unused_mac) {
            desired.fdb.insert(FdbEntry {
                dev: dev.clone(),
                mac,
                dst: vtep,
                vni: None,
            });
        }
        for network in 1..=unused.networks {
            let tunnel =
                Link::vxlan(Vxlan::new(vni(network)?, local.node.addr.into()).with_proxy());
            desired
                .links
                .insert(link_name(&format!("of{network}"))?, tunnel);
        }
        reconcile(&local.node.netns, "overlay", &desired)?;
    }
    Ok(Testbed::between_containers(sides))
}

fn desired_links(side: &Side, attachment: Attachment) -> Result<Desired, BenchError> {
    let tunnel =
        Link::vxlan(Vxlan::new(vni(0)?, side.node.addr.into()).with_proxy()).with_mtu(VXLAN_MTU);
    let eth0 = side.container.eth0(VXLAN_MTU)?;
    let mut desired = Desired::default();
    match attachment {
        Attachment::Macvlan => {
            desired.links.insert(link_name(TUNNEL)?, tunnel);
            desired
                .links
                .insert(link_name("ve1")?, Link::macvlan(link_name(TUNNEL)?, eth0));
        }
        Attachment::Bridge => {
            let bridge = link_name("ob1")?;
            desired
                .links
                .insert(bridge.clone(), Link::bridge().with_mtu(VXLAN_MTU));
            desired
                .links
                .insert(link_name(TUNNEL)?, tunnel.with_master(bridge.clone()));
            let veth = Link::veth(eth0).with_mtu(VXLAN_MTU).with_master(bridge);
            desired.links.insert(link_name("ve1")?, veth);
        }
    }
    Ok(desired)
}

const TUNNEL: &str = "ov1";
