//! Node configuration, and the requests that create or join a swarm.

#[cfg(feature = "unstable")]
use std::sync::Arc;
use std::{fs, net::IpAddr, path::PathBuf, time::Duration};

#[cfg(feature = "manager")]
use ipnet::IpNet;
use ipnet::Ipv4Net;
use overlay_dataplane::FastPath;
#[cfg(feature = "manager")]
use swarm_state::spec::SwarmSpec;

/// Settings of a node. [`NodeConfig::new`] sets the defaults.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Directory for the node's identity, Raft log and tasks. Each node needs its own.
    pub data_dir: PathBuf,
    /// The name shown by `docker node ls`. Defaults to the system's hostname.
    pub hostname: String,
    /// Runs the tasks that the managers assign, with the privileges of this process. With `None`, the
    /// default, the node runs no tasks, and no manager can change that.
    #[cfg(feature = "unstable")]
    pub runtime: Option<Arc<dyn swarm_runtime::TaskRuntime>>,
    /// The TCP port that managers listen on. Defaults to 2377, as in Docker.
    pub manager_port: u16,
    /// The UDP and TCP port for gossip. Defaults to 7946, as in Docker.
    pub gossip_port: u16,
    /// How often the kernel's network state is checked against the desired state, even if nothing has
    /// changed. Defaults to 5 s.
    pub resync_interval: Duration,
    /// How often to look for images that the node pulled but that no current or previous service spec refers
    /// to. An image is removed once it has been found unused twice in a row. Defaults to 1 h.
    #[cfg(feature = "unstable")]
    pub image_cleanup_interval: Duration,
    /// Upstream DNS servers for names outside the swarm. If `None`, the node uses the container engine's
    /// servers and falls back to `/etc/resolv.conf`.
    pub upstream_dns: Option<Vec<IpAddr>>,
    /// Whether to forward with eBPF where that is safe. Defaults to [`FastPath::Auto`].
    pub fast_path: FastPath,
    /// Whether the node leaves the kernel alone, as one from [`Node::test_builder`](crate::Node::test_builder).
    pub is_test_node: bool,
    /// Version of the embedding program, which `docker version` shows.
    pub version: String,
}

impl NodeConfig {
    /// The default settings for a node that keeps its state in `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let hostname = nix::unistd::gethostname()
            .ok()
            .and_then(|name| name.into_string().ok());
        Self {
            data_dir: data_dir.into(),
            hostname: hostname.unwrap_or_else(|| "localhost".to_owned()),
            #[cfg(feature = "unstable")]
            runtime: None,
            manager_port: 2377,
            gossip_port: 7946,
            resync_interval: Duration::from_secs(5),
            #[cfg(feature = "unstable")]
            image_cleanup_interval: Duration::from_secs(3600),
            upstream_dns: None,
            fast_path: FastPath::Auto,
            is_test_node: false,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    /// Creates a root span that attributes events to this node.
    ///
    /// The directory tells nodes apart even if they share a hostname and have no id yet. The level is `error`, so
    /// that any level that lets an event through also keeps its span.
    #[must_use]
    pub fn span(&self) -> tracing::Span {
        tracing::error_span!(
            target: "swarm_node",
            parent: None,
            "node",
            hostname = self.hostname,
            dir = %self.data_dir.display()
        )
    }

    /// The file that stores the gateway bridge address chosen by the operator, such as `10.11.0.1/16`.
    pub(crate) fn gateway_file(&self) -> PathBuf {
        self.data_dir.join("gateway-network")
    }

    pub(crate) fn configured_gateway(&self) -> Option<Ipv4Net> {
        let text = fs::read_to_string(self.gateway_file()).ok()?;
        text.trim().parse().ok()
    }
}

/// The options of `docker swarm init`.
#[derive(Clone, Debug, Default)]
#[cfg(feature = "manager")]
pub struct InitRequest {
    /// The address or interface, and the port, that the manager listens on. If empty, it is `0.0.0.0:2377`,
    /// which also covers IPv6 when the node advertises an IPv6 address. Gossip ignores the wildcard and
    /// listens only on the address through which peers reach this node.
    pub listen_addr: String,
    /// The address or interface at which peers reach this node, with an optional port. It can be left empty
    /// if the host has only one address.
    ///
    /// An address that is not configured on the host is taken to be the public side of a 1:1 NAT. The private
    /// side is then `listen_addr` or the source address of the host's route, unless you specify it as
    /// `PUBLIC=PRIVATE`.
    pub advertise_addr: String,
    /// Like `advertise_addr`, but for VXLAN traffic and without a port. If empty, `advertise_addr` is used.
    pub data_path_addr: String,
    /// The UDP port for VXLAN, or 0 for the default of 4789.
    pub data_path_port: u16,
    /// The pools that subnets are allocated from. If empty, 10.0.0.0/8 is used, followed by 172.16.0.0/16.
    pub default_pools: Vec<IpNet>,
    /// The prefix length of subnets allocated from the pools, or 0 for the default of 24.
    pub subnet_size: u8,
    /// `active` (the default if empty), `pause` or `drain`.
    pub availability: String,
    /// The cluster's settings.
    pub spec: SwarmSpec,
    /// Recovers from a loss of quorum by making this manager the only one, keeping all of the swarm's
    /// objects. The addresses, `availability` and any values set in `spec` replace the current ones. Changing
    /// the pools or `data_path_port` is an error.
    pub force_new_cluster: bool,
    /// Lets a recovery go ahead although other managers are alive.
    pub replace: bool,
}

/// The options of `docker swarm join`.
#[derive(Clone, Debug, Default)]
pub struct JoinRequest {
    /// As in [`InitRequest`].
    pub listen_addr: String,
    /// As in [`InitRequest`]. If empty, the node advertises the address that the manager sees it connect from.
    pub advertise_addr: String,
    /// As in [`InitRequest`].
    pub data_path_addr: String,
    /// `host:port` of managers, tried in this order.
    pub remote_addrs: Vec<String>,
    /// Join token: `SWMTKN-1-…`
    pub token: String,
    /// As in [`InitRequest`].
    pub availability: String,
}
