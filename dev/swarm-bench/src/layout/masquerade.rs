//! Docker's layout for published ports: a host DNATs to a container on another host, and
//! masquerades with its own address on the ingress network, so that the replies return. Thus the
//! client's address is lost. The ingress network consists of a bridge and a VXLAN device on each
//! host.
//!
//! nf_tables selects the container, because many kernels have no IPVS. Docker's packets pass one
//! more namespace and bridge on the first host.

use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;

use overlay_core::MacAddr;
use overlay_linux::link::{Desired, FdbEntry, Link, NetnsLink, Vxlan};
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Nft, Rule, Ruleset, Statement, TableKey,
};
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::testbed::{
    Node, PORT, PUBLIC_ADDR, Testbed, TestbedConfig, VXLAN_MTU, create_netns, link_name, reconcile,
    vni, with_prefix,
};

/// Builds the testbed.
///
/// # Errors
///
/// The kernel refused a link or a rule.
pub(super) fn build(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let [front, back] = config.create_nodes()?;
    let container = create_netns()?;
    let eth0 = NetnsLink::new(Arc::clone(&container), link_name("eth0")?)
        .with_mtu(VXLAN_MTU)
        .with_address(with_prefix(CONTAINER));
    let veth = Link::veth(eth0)
        .with_mtu(VXLAN_MTU)
        .with_master(link_name(BRIDGE)?);
    prepare_host([&front, &back], FRONT, None)?;
    prepare_host([&back, &front], BACK, Some(veth))?;

    let mut testbed = Testbed::new(config.create_outside_host(&front)?, container, PUBLIC_ADDR);
    testbed.namespaces = vec![front.netns, back.netns];
    Ok(testbed)
}

/// Connects a host with the ingress network, where it has the address `own`, and loads the rules,
/// which are the same on all hosts.
fn prepare_host(
    [host, other]: [&Node; 2],
    own: Ipv4Addr,
    container: Option<Link>,
) -> Result<(), BenchError> {
    let netns = &host.netns;
    let bridge = link_name(BRIDGE)?;
    let tunnel = link_name("ov1")?;
    let vxlan = Link::vxlan(Vxlan::new(vni(0)?, host.addr.into())).with_mtu(VXLAN_MTU);
    let to_other = FdbEntry {
        dev: tunnel.clone(),
        mac: MacAddr::ZERO,
        dst: other.addr.into(),
        vni: None,
    };

    let mut desired = Desired::default();
    desired.fdb.insert(to_other);
    desired
        .links
        .insert(tunnel, vxlan.with_master(bridge.clone()));
    desired.links.insert(
        bridge,
        Link::bridge()
            .with_mtu(VXLAN_MTU)
            .with_address(with_prefix(own)),
    );
    let veth = link_name("ve1")?;
    desired
        .links
        .extend(container.map(|container| (veth, container)));
    desired
        .sysctls
        .insert("net.ipv4.ip_forward".to_owned(), "1".to_owned());
    reconcile(netns, "overlay", &desired)?;
    load_rules(netns)?;
    // Docker's bridge is in a namespace without rules. The second file exists when connection
    // tracking is active.
    let settings = [
        ("/proc/sys/net/bridge/bridge-nf-call-iptables", "0"),
        (
            "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_time_wait",
            "10",
        ),
    ];
    let written = netns.run(|| {
        settings
            .iter()
            .try_for_each(|(file, value)| fs::write(file, value))
    });
    Ok(written
        .and_then(|written| written)
        .context("configure connection tracking")?)
}

fn load_rules(netns: &NetNs) -> Result<(), BenchError> {
    let mut incoming = Chain::base(BaseChain::nat(Hook::Prerouting, -100));
    for port in [Field::TcpDestination, Field::UdpDestination] {
        let to_container = Rule::new()
            .when(port, PORT)
            .when(Field::RouteOfDestination, Field::LOCAL)
            .then(Statement::DestinationNat(NatTarget::socket(
                (CONTAINER, PORT).into(),
            )));
        incoming = incoming.rule(to_container);
    }

    let from_host = Rule::new()
        .when(Field::OifName, BRIDGE)
        .then(Statement::Masquerade);
    let outgoing = Chain::base(BaseChain::nat(Hook::Postrouting, 100)).rule(from_host);
    let mut ruleset = Ruleset::default();
    ruleset
        .table(TableKey::ip("nat"))
        .chain("incoming", incoming)
        .chain("outgoing", outgoing);
    Nft::open_in(netns)?.reconcile(&ruleset)?;
    Ok(())
}

const BRIDGE: &str = "ob1";
const FRONT: Ipv4Addr = Ipv4Addr::new(10, 0, 9, 1);
const BACK: Ipv4Addr = Ipv4Addr::new(10, 0, 9, 2);
const CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 0, 9, 3);
