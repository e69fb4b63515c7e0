//! The settings of a node.

use std::{net::IpAddr, path::PathBuf};

use super::{Error, ErrorKind, Node, loopback, membership::Addresses};
use crate::{FastPath, check_privileges, config::NodeConfig, errors::host_problem, node::RawNode};

/// Configures and starts a [`Node`]. On a host with one IP address, the defaults are enough.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let node = swarm_node::Node::builder("/var/lib/mine")
///     .advertise("192.0.2.1".parse()?)
///     .start()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    config: NodeConfig,
    addresses: Addresses,
}

impl Node {
    /// Returns a builder for a node that stores its keys and state in `data_dir`. Each node needs its own
    /// directory, which is created if necessary.
    pub fn builder(data_dir: impl Into<PathBuf>) -> Builder {
        Builder {
            config: NodeConfig::new(data_dir),
            addresses: Addresses::default(),
        }
    }

    /// Returns a builder for a *test node*: a real node that leaves the kernel alone, even as root. It needs no
    /// privileges, and any number of them can run in one process or in several.
    ///
    /// Unless you choose an address, the node gets an unused one in 127.0.0.0/8, and keeps it when you start it
    /// again from the same directory. Its ports default to 12377 and 17946, since a real node on the same host
    /// may have the usual ones.
    ///
    /// Elections, the store, peers, networks, services and events work as usual. [`attach`](Self::attach),
    /// [`expose`](Self::expose) and [`trace`](Self::trace) fail with `FailedPrecondition`.
    ///
    /// ```no_run
    /// # async fn example(dir: &std::path::Path) -> Result<(), swarm_node::Error> {
    /// let node = swarm_node::Node::test_builder(dir).hostname("host1").start().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn test_builder(data_dir: impl Into<PathBuf>) -> Builder {
        let mut builder = Self::builder(data_dir)
            .manager_port(12377)
            .gossip_port(17946);
        builder.config.is_test_node = true;
        builder
    }
}

impl Builder {
    /// Sets the name that peers see for this node. Defaults to the system's hostname. `init` and `join`
    /// reject a name that has control characters or is longer than 255 bytes.
    pub fn hostname(mut self, hostname: impl Into<String>) -> Self {
        self.config.hostname = hostname.into();
        self
    }

    /// Sets the version of your program, which the node reports to the managers. It is only for display, and
    /// defaults to the version of this crate.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.config.version = version.into();
        self
    }

    /// Sets the address at which other nodes reach this one. Behind 1:1 NAT, this is the public one.
    ///
    /// By default, the first node uses the host's only address, and joining nodes use the address from which
    /// they reach the manager. A node keeps its addresses until it leaves the cluster or they disappear from
    /// the host. Until then, `init` and `join` fail if you ask for different ones.
    pub const fn advertise(mut self, addr: IpAddr) -> Self {
        self.addresses.advertise = Some(addr);
        self
    }

    /// Restricts a manager's port to one local address. By default it listens on all of them.
    pub const fn listen(mut self, addr: IpAddr) -> Self {
        self.addresses.listen = Some(addr);
        self
    }

    /// Sets a separate address for workload traffic. Defaults to the advertised address.
    pub const fn data_path(mut self, addr: IpAddr) -> Self {
        self.addresses.data_path = Some(addr);
        self
    }

    /// Sets the TCP port that the node listens on as a manager. Defaults to 2377.
    pub const fn manager_port(mut self, port: u16) -> Self {
        self.config.manager_port = port;
        self.addresses.manager_port = Some(port);
        self
    }

    /// Sets the TCP and UDP port for gossip, which must be the same on all nodes. Defaults to 7946.
    pub const fn gossip_port(mut self, port: u16) -> Self {
        self.config.gossip_port = port;
        self
    }

    /// Sets the upstream DNS servers for names outside the cluster. Defaults to the servers in `/etc/resolv.conf`.
    pub fn dns_servers(mut self, servers: impl IntoIterator<Item = IpAddr>) -> Self {
        self.config.upstream_dns = Some(servers.into_iter().collect());
        self
    }

    /// Sets whether eBPF programs carry the traffic of workloads, which saves CPU time. Defaults to
    /// [`FastPath::Auto`]. Where the programs cannot be loaded, as in a user namespace, the node works without
    /// them. Nodes with different settings work together.
    ///
    /// Like the node's links and rules, the programs keep forwarding after the node has stopped.
    /// [`Node::leave`] removes them, and so does a node that is started with [`FastPath::Off`].
    pub const fn fast_path(mut self, setting: FastPath) -> Self {
        self.config.fast_path = setting;
        self
    }

    /// Lets the managers run tasks on this node, with this runtime. Without one, the node runs
    /// nothing, whatever the managers ask.
    #[cfg(feature = "unstable")]
    pub fn runtime(mut self, runtime: std::sync::Arc<dyn swarm_runtime::TaskRuntime>) -> Self {
        self.config.runtime = Some(runtime);
        self
    }

    /// Starts the node on the current tokio runtime, which must have I/O and time enabled. If the data
    /// directory belongs to a cluster member, the node resumes that membership and its attachments. A failure
    /// to resume is not an error: the node starts in [`State::Failed`](crate::State::Failed).
    /// After a reboot, the call waits up to 15 s for the host's network to be set up again.
    ///
    /// - **Repeating:** fails while the first node is running. If that node has been dropped, the call waits
    ///   for it to stop.
    /// - **Cancelling:** stops the node again.
    /// - **Needs:** nothing.
    ///
    /// # Errors
    /// `DataDirInUse`; `InvalidArgument` for port 0, or a test node with a runtime or a real node's directory;
    /// `Host` if the process lacks a [capability](check_privileges), or the data directory cannot be created;
    /// `FailedPrecondition` if it belongs to a version that is too old or too new.
    pub async fn start(mut self) -> Result<Node, Error> {
        if self.config.manager_port == 0 || self.config.gossip_port == 0 {
            let message = "port 0 is not allowed, because other nodes must know the port";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }

        if self.config.is_test_node {
            self.prepare_test_node().await?;
        } else if let Err(error) = check_privileges() {
            return Err(Error::from_request(host_problem(error.to_string())));
        }

        let raw = RawNode::start(self.config)
            .await
            .map_err(Error::from_start)?;
        raw.load_store().await;
        Ok(Node {
            raw,
            addresses: self.addresses,
        })
    }

    async fn prepare_test_node(&mut self) -> Result<(), Error> {
        if self.config.has_runtime() {
            let message =
                "a test node cannot have a runtime, because tasks need the kernel's network";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }

        let chosen = self.addresses.advertise.or(self.addresses.listen);
        let addr = loopback::address_for(&self.config.data_dir, chosen)
            .await
            .map_err(Error::from_request)?;
        self.addresses.advertise = Some(addr);
        self.addresses.listen.get_or_insert(addr);
        Ok(())
    }
}
