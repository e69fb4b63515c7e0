//! Options for creating and leaving a cluster.

/// Options for [`Node::init`](crate::Node::init). They cannot be changed once the cluster exists.
///
/// ```
/// use swarm_node::ClusterOptions;
///
/// let options = ClusterOptions::default().address_pool("10.200.0.0/16".parse()?);
/// # Ok::<(), ipnet::AddrParseError>(())
/// ```
#[cfg(feature = "manager")]
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct ClusterOptions {
    /// The ranges that subnets are allocated from. Defaults to 10.0.0.0/8, followed by 172.16.0.0/16.
    pub address_pools: Vec<ipnet::IpNet>,
    /// The prefix length of those subnets. 24 by default.
    pub subnet_prefix_len: Option<u8>,
    /// The UDP port that all nodes use for VXLAN. Defaults to 4789. The port after it must also be free.
    pub data_path_port: Option<u16>,
}

#[cfg(feature = "manager")]
impl ClusterOptions {
    /// Adds a range to allocate subnets from.
    #[must_use]
    pub fn address_pool(mut self, pool: ipnet::IpNet) -> Self {
        self.address_pools.push(pool);
        self
    }

    /// Sets the prefix length of the subnets from the pools.
    #[must_use]
    pub const fn subnet_prefix_len(mut self, prefix_len: u8) -> Self {
        self.subnet_prefix_len = Some(prefix_len);
        self
    }

    /// Sets the UDP port for VXLAN.
    #[must_use]
    pub const fn data_path_port(mut self, port: u16) -> Self {
        self.data_path_port = Some(port);
        self
    }
}

/// Options for [`Node::leave`](crate::Node::leave).
///
/// ```
/// let options = swarm_node::LeaveOptions::default().force();
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct LeaveOptions {
    /// Whether a manager may leave. If it is the last one, the cluster's state is lost.
    pub force: bool,
}

impl LeaveOptions {
    /// Lets a manager leave.
    #[must_use]
    pub const fn force(mut self) -> Self {
        self.force = true;
        self
    }
}
