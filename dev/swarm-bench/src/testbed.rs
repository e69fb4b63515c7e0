//! Testbeds: two nodes with an underlay between them and a container on each, built from network
//! namespaces.

use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ipnet::Ipv4Net;
use overlay_core::{MacAddr, Vni};
use overlay_lab::Host;
use overlay_linux::link::{Desired, Interface, Link, LinkName, Netlink, NetnsLink, Ownership};
use overlay_linux::netns::NetNs;
use swarm_client::clock;
use swarm_client::system_error::Context as _;
use swarm_demo::DemoError;
use test_cluster::{Isolation, SubprocessNode};

use crate::error::BenchError;
use crate::process::{BackgroundProcess, ETHTOOL};

/// A client and a server that reach each other over the data plane under test.
#[derive(Debug)]
pub(crate) struct Testbed {
    /// Namespace of the client.
    pub(crate) client: Arc<NetNs>,
    /// Namespace of the server.
    pub(crate) server: Arc<NetNs>,
    /// The server's address as seen by the client.
    pub(crate) server_addr: Ipv4Addr,
    /// Other namespaces that must stay open.
    pub(crate) namespaces: Vec<Arc<NetNs>>,
    /// Programs that forward the traffic.
    pub(crate) processes: Vec<BackgroundProcess>,
    /// A client and a server in a second network between the same nodes.
    pub(crate) neighbour: Option<Box<Self>>,
    /// The nodes of a swarm.
    pub(crate) daemons: Vec<SubprocessNode>,
    /// The IDs of the processes that packets pass through. Their CPU time counts as the path's.
    pub(crate) forwarders: Vec<u32>,
}

/// Settings for the construction of a testbed.
#[derive(Clone, Debug)]
pub(crate) struct TestbedConfig {
    /// Directory for this testbed's files.
    pub(crate) dir: PathBuf,
    pub(crate) underlay: Underlay,
    /// The folder of `dev/scripts/runtimes`, unless it is the default one.
    pub(crate) runtimes: Option<PathBuf>,
    /// Another build of `swarm-bin` to compare with.
    pub(crate) other: Option<PathBuf>,
}

/// What the link between two nodes does with a packet that is longer than its MTU.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum Underlay {
    /// Segments it, and the receiver has to coalesce the segments again, as with network cards
    #[default]
    Segmenting,
    /// Passes it on in one piece, as a veth pair does by default. That flatters all data planes
    Veth,
}

/// A node: a namespace with `eth1` on the underlay.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    host: Host,
    pub(crate) netns: Arc<NetNs>,
    pub(crate) addr: Ipv4Addr,
}

/// A container: a namespace with `eth0` on the overlay network.
#[derive(Clone, Debug)]
pub(crate) struct Container {
    pub(crate) netns: Arc<NetNs>,
    pub(crate) addr: Ipv4Addr,
    pub(crate) mac: MacAddr,
}

/// A node with its container.
#[derive(Clone, Debug)]
pub(crate) struct Side {
    pub(crate) node: Node,
    pub(crate) container: Container,
}

impl Testbed {
    /// A testbed without other namespaces or processes.
    pub(crate) fn new(client: Arc<NetNs>, server: Arc<NetNs>, server_addr: Ipv4Addr) -> Self {
        Self {
            client,
            server,
            server_addr,
            namespaces: Vec::new(),
            processes: Vec::new(),
            neighbour: None,
            daemons: Vec::new(),
            forwarders: Vec::new(),
        }
    }

    /// A testbed with the client in the first container and the server in the second one.
    pub(crate) fn between_containers([client, server]: [Side; 2]) -> Self {
        let mut testbed = Self::new(
            client.container.netns,
            server.container.netns,
            server.container.addr,
        );
        testbed.namespaces = vec![client.node.netns, server.node.netns];
        testbed
    }

    /// Checks that all programs that forward the traffic still run.
    ///
    /// # Errors
    ///
    /// One has ended.
    pub(crate) fn check_processes(&mut self) -> Result<(), BenchError> {
        self.processes
            .iter_mut()
            .try_for_each(BackgroundProcess::check)
    }
}

impl TestbedConfig {
    /// Creates two nodes, connected by an underlay with an MTU of 1500 bytes.
    ///
    /// # Errors
    ///
    /// The kernel refused.
    pub(crate) fn create_nodes(&self) -> Result<[Node; 2], BenchError> {
        let addresses = [1, 2].map(|host| Ipv4Addr::new(192, 0, 2, host));
        let hosts = Host::pair(UPLINK, addresses.map(|addr| with_prefix(addr).into()))
            .map_err(DemoError::from)?;
        for host in &hosts {
            self.set_offloads(host.netns(), UPLINK)?;
        }

        let [first, second] = hosts;
        let [first_addr, second_addr] = addresses;
        Ok([Node::new(first, first_addr), Node::new(second, second_addr)])
    }

    /// Creates a host that reaches `node` at [`PUBLIC_ADDR`], over a link of its own.
    ///
    /// # Errors
    ///
    /// The kernel refused.
    pub(crate) fn create_outside_host(&self, node: &Node) -> Result<Arc<NetNs>, BenchError> {
        let host = create_netns()?;
        let name = link_name(PUBLIC_LINK)?;
        let node_end = NetnsLink::new(Arc::clone(&node.netns), name.clone())
            .with_address(with_prefix(PUBLIC_ADDR));
        let host_end = Link::veth(node_end).with_address(with_prefix(OUTSIDE_ADDR));

        let mut desired = Desired::default();
        desired.links.insert(name, host_end);
        reconcile(&host, "outside", &desired)?;

        self.set_offloads(&host, PUBLIC_LINK)?;
        self.set_offloads(&node.netns, PUBLIC_LINK)?;
        Ok(host)
    }

    fn set_offloads(&self, netns: &NetNs, dev: &str) -> Result<(), BenchError> {
        if self.underlay == Underlay::Segmenting {
            let args = format!(
                "-K {dev} tso off tx-udp-segmentation off tx-udp_tnl-segmentation off \
                 tx-udp_tnl-csum-segmentation off gro on"
            );
            ETHTOOL.run(netns, &args.split(' ').collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Prepares a node for a daemon, whose output goes to the testbed's [`log`](Self::log).
    ///
    /// # Errors
    ///
    /// The kernel refused.
    pub(crate) fn boot(
        &self,
        node: &Node,
        name: &str,
        isolation: Isolation,
    ) -> Result<SubprocessNode, BenchError> {
        let node = SubprocessNode::boot_on(node.host.clone(), &self.dir, name, isolation)
            .context("start a machine")?;
        symlink(self.log(), node.log_path()).context("link a log file")?;
        Ok(node)
    }

    /// Creates two nodes with a container on each. The containers are not connected yet.
    ///
    /// # Errors
    ///
    /// The kernel refused.
    pub(crate) fn create_sides(&self) -> Result<[Side; 2], BenchError> {
        let [a, b] = self.create_nodes()?;
        let [client, server] = Container::create_pair()?;
        Ok([
            Side {
                node: a,
                container: client,
            },
            Side {
                node: b,
                container: server,
            },
        ])
    }

    /// Creates a directory below the testbed's.
    ///
    /// # Errors
    ///
    /// The directory cannot be created.
    pub(crate) fn create_directory(&self, name: &str) -> Result<PathBuf, BenchError> {
        let dir = self.dir.join(name);
        std::fs::create_dir_all(&dir).context("create a directory")?;
        Ok(dir)
    }

    /// Path of the file with the output of the testbed's programs.
    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("log")
    }
}

impl Node {
    fn new(host: Host, addr: Ipv4Addr) -> Self {
        Self {
            netns: Arc::clone(host.netns()),
            host,
            addr,
        }
    }
}

impl Container {
    /// Creates the client's and the server's container, with addresses of 10.0.9.0/24.
    ///
    /// # Errors
    ///
    /// The kernel refused another namespace.
    pub(crate) fn create_pair() -> Result<[Self; 2], BenchError> {
        Ok([
            Self::create(Ipv4Addr::new(10, 0, 9, 3))?,
            Self::create(Ipv4Addr::new(10, 0, 9, 4))?,
        ])
    }

    fn create(addr: Ipv4Addr) -> Result<Self, BenchError> {
        Ok(Self {
            netns: create_netns()?,
            addr,
            mac: MacAddr::from_ipv4(addr),
        })
    }
}

/// Runs the asynchronous part of a testbed's construction.
pub(crate) fn block_on<T>(
    work: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.context("start a runtime")?.block_on(work)
}

/// Waits until another program has created the interface `dev`, and applies the settings that
/// `configure` adds.
///
/// # Errors
///
/// The interface did not appear in time, or the kernel refused.
pub(crate) fn configure_link(
    netns: &NetNs,
    dev: &str,
    configure: impl Fn(Link) -> Link,
) -> Result<(), BenchError> {
    wait_for_link(netns, dev, |_| true)?;
    let links = [(link_name(dev)?, configure(Link::existing()))].into();
    reconcile(
        netns,
        "configure_link",
        &Desired {
            links,
            ..Desired::default()
        },
    )
}

/// Waits until the interface `dev` exists and `is_ready`.
///
/// # Errors
///
/// It was not ready within [`LINK_TIMEOUT`].
pub(crate) fn wait_for_link(
    netns: &NetNs,
    dev: &str,
    is_ready: impl Fn(&Interface) -> bool,
) -> Result<(), BenchError> {
    let netlink = Netlink::open_in(netns).context("open a netlink socket")?;
    let deadline = clock::now() + LINK_TIMEOUT;
    while !netlink.interface(dev)?.as_ref().is_some_and(&is_ready) {
        if clock::now() > deadline {
            let action = format!("waiting for the interface {dev}");
            return Err(BenchError::Timeout {
                action,
                seconds: LINK_TIMEOUT.as_secs(),
            });
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Changes the links of a namespace to the desired ones. Other links of this owner are deleted.
///
/// # Errors
///
/// The kernel refused a change.
pub(crate) fn reconcile(netns: &NetNs, owner: &str, desired: &Desired) -> Result<(), BenchError> {
    let netlink = Netlink::open_in(netns).context("open a netlink socket")?;
    let report = netlink.reconcile(&Ownership::new(owner), desired)?;
    if report.is_ok() {
        Ok(())
    } else {
        Err(BenchError::Testbed {
            report: report.to_string(),
        })
    }
}

/// Creates a network namespace.
///
/// # Errors
///
/// The kernel refused.
pub(crate) fn create_netns() -> Result<Arc<NetNs>, BenchError> {
    Ok(NetNs::create()
        .map(Arc::new)
        .context("create a network namespace")?)
}

/// Parses the name of an interface.
///
/// # Errors
///
/// The name is invalid.
pub(crate) fn link_name(text: &str) -> Result<LinkName, BenchError> {
    LinkName::new(text).map_err(|error| BenchError::Testbed {
        report: error.to_string(),
    })
}

/// Returns a path at which other programs can open a namespace while this process has it open.
pub(crate) fn netns_path(netns: &NetNs) -> String {
    use std::os::fd::{AsFd as _, AsRawFd as _};
    format!(
        "/proc/{}/fd/{}",
        std::process::id(),
        netns.as_fd().as_raw_fd()
    )
}

/// Returns the VNI of a network; the tests use network 0.
///
/// # Errors
///
/// None.
pub(crate) fn vni(network: u16) -> Result<Vni, BenchError> {
    let vni = Vni::new(4097 + u32::from(network));
    vni.map_err(|error| BenchError::Testbed {
        report: error.to_string(),
    })
}

/// Returns the address with the prefix length of its network. All networks of the testbeds are /24.
pub(crate) fn with_prefix(addr: Ipv4Addr) -> Ipv4Net {
    Ipv4Net::new_assert(addr, 24)
}

/// MTU of a VXLAN network on an underlay with an MTU of 1500 bytes.
pub(crate) const VXLAN_MTU: u16 = 1450;

/// The server's port, for TCP and UDP.
pub(crate) const PORT: u16 = 5201;

/// The address at which an outside host reaches a node.
pub(crate) const PUBLIC_ADDR: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
pub(crate) const OUTSIDE_ADDR: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);
const PUBLIC_LINK: &str = "eth2";
const UPLINK: &str = "eth1";

const LINK_TIMEOUT: Duration = Duration::from_secs(10);
