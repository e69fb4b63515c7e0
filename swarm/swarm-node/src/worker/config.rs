//! The settings of a worker.

use ipnet::IpNet;
use swarm_io::addresses::NodeAddresses;
use swarm_state::{Assignment, InstalledVersion, leader::Move};

use crate::config::NodeConfig;

/// Settings of a worker.
#[derive(Clone, Debug)]
pub(crate) struct WorkerConfig {
    pub(crate) node: NodeConfig,
    pub(crate) installed: InstalledVersion,
    pub(crate) addresses: NodeAddresses,
    /// The last change of the advertised address.
    pub(crate) moved: Option<Move>,
    /// Networks of the swarm and of other nodes, which the gateway bridge avoids.
    pub(crate) swarm_networks: Vec<IpNet>,
}

impl WorkerConfig {
    /// Whether this assignment was made for this host's address. If not, we may be a clone whose original is
    /// still using it, so the node must not start tasks or publish anything.
    pub(super) fn owns(&self, assignment: &Assignment) -> bool {
        assignment.is_for(self.addresses.control.advertised)
    }
}
