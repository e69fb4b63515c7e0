//! Docker's layout for published ports: a host DNATs to a container on another host, and
//! masquerades with its own address on the ingress network, so that the replies return. Thus the
//! client's address is lost. The ingress network consists of a bridge and a VXLAN device on each
//! host.
//!
//! nf_tables selects the container, because many kernels have no IPVS. Docker's packets pass one
//! more namespace and bridge on the first host.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use overlay_core::MacAddr;
use overlay_linux::link::{Desired, FdbEntry, Link, NetnsLink, Vxlan};
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Nft, Rule, Ruleset, Statement, TableKey,
};
use swarm_client::system_error::Context as _;
use swarm_demo::{Cluster, DemoNode, RunningNode};

use crate::error::BenchError;
use crate::load::{CONNECT_TIMEOUT, READY};
use crate::process::{PipedProcess, own_program};
use crate::testbed::{VXLAN_MTU, create_netns, link_name, reconcile, vni, with_prefix};

/// The hosts with their container, whose program runs as long as this value exists.
#[derive(Debug)]
pub(super) struct MasqueradeHosts {
    /// Where clients connect.
    pub(super) address: SocketAddr,
    _server: PipedProcess,
}

impl MasqueradeHosts {
    /// The hosts, for [`Cluster::start`].
    pub(super) fn list(dir: &Path) -> Vec<DemoNode> {
        [("nat-front", 20), ("nat-back", 21)]
            .map(|(name, host)| DemoNode::without_daemon(dir, name, host))
            .into()
    }

    /// Starts the container and loads the rules.
    ///
    /// # Errors
    ///
    /// The kernel refused a link or a rule, or the server did not start.
    pub(super) fn start(cluster: &Cluster, port: u16) -> Result<Self, BenchError> {
        let [front, back] = cluster.others.as_slice() else {
            return Err(BenchError::Testbed {
                report: "the hosts for masquerade are missing".to_owned(),
            });
        };
        let container = create_netns()?;
        let eth0 = NetnsLink::new(Arc::clone(&container), link_name("eth0")?)
            .with_mtu(VXLAN_MTU)
            .with_address(with_prefix(CONTAINER));
        let veth = Link::veth(eth0)
            .with_mtu(VXLAN_MTU)
            .with_master(link_name(BRIDGE)?);
        prepare_host([front, back], FRONT, port, None)?;
        prepare_host([back, front], BACK, port, Some(veth))?;
        let mut server = own_program();
        server.args([
            "bench-load",
            "answer",
            &SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).to_string(),
        ]);
        let mut server = PipedProcess::start(&container, server, None)?;
        match server.next_line(CONNECT_TIMEOUT)? {
            line if line == READY => Ok(Self {
                address: (front.node.addr, port).into(),
                _server: server,
            }),
            line => Err(BenchError::program("bench-load", line)),
        }
    }
}

/// Connects a host with the ingress network, where it has the address `own`, and loads the rules,
/// which are the same on all hosts.
fn prepare_host(
    [host, other]: [&RunningNode; 2],
    own: Ipv4Addr,
    port: u16,
    container: Option<Link>,
) -> Result<(), BenchError> {
    let netns = host.netns();
    let bridge = link_name(BRIDGE)?;
    let tunnel = link_name("ov1")?;
    let vxlan = Link::vxlan(Vxlan::new(vni(0)?, host.node.addr.into())).with_mtu(VXLAN_MTU);
    let to_other = FdbEntry {
        dev: tunnel.clone(),
        mac: MacAddr::ZERO,
        dst: other.node.addr.into(),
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
    load_rules(netns, port)?;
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

fn load_rules(netns: &NetNs, port: u16) -> Result<(), BenchError> {
    let to_container = Rule::new()
        .when(Field::RouteOfDestination, Field::LOCAL)
        .when(Field::TcpDestination, port)
        .then(Statement::DestinationNat(NatTarget::socket(
            (CONTAINER, port).into(),
        )));
    let from_host = Rule::new()
        .when(Field::OifName, BRIDGE)
        .then(Statement::Masquerade);
    let incoming = Chain::base(BaseChain::nat(Hook::Prerouting, -100)).rule(to_container);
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
