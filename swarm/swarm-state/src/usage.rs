//! Statistics on how full each subnet is.

use ipnet::IpNet;
use overlay_ipam::UsageByOwner;
use serde::{Deserialize, Serialize};

use crate::apply::network_key;
use crate::{NetworkId, State, Timestamp};

/// How many of a subnet's addresses are used for what.
///
/// `capacity` is the sum of all other fields except `available`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct SubnetUsage {
    /// The subnet.
    pub subnet: IpNet,
    /// All addresses of the subnet.
    pub capacity: u128,
    /// Network and broadcast address, or the anycast address of IPv6.
    pub unassignable: u128,
    /// The gateway.
    pub gateways: u128,
    /// Auxiliary addresses, which are used outside of the swarm.
    pub aux: u128,
    /// Virtual IPs of services.
    pub vips: u128,
    /// Addresses of nodes.
    pub nodes: u128,
    /// Addresses of tasks, and of containers outside of services.
    pub tasks: u128,
    /// Released addresses in quarantine.
    pub quarantined: u128,
    /// Free addresses.
    pub free: u128,
    /// Free addresses in the range for automatic assignment.
    pub available: u128,
}

impl SubnetUsage {
    /// Addresses that are not free: Docker's `IPsInUse`.
    pub const fn unavailable(&self) -> u128 {
        self.capacity.saturating_sub(self.free)
    }
}

impl State {
    /// The usage of a network's subnets at the given time on the leader's clock; none if the network does not
    /// exist. This accounts for quarantines that have expired since the last command.
    pub fn network_usage_at(&self, network: NetworkId, clock: Timestamp) -> Vec<SubnetUsage> {
        let now_ms = self.time_at(clock).as_millis();
        self.ipam
            .usage_by_owner(&network_key(network), now_ms)
            .into_iter()
            .map(usage)
            .collect()
    }
}

fn usage(counts: UsageByOwner) -> SubnetUsage {
    SubnetUsage {
        subnet: counts.usage.subnet,
        capacity: counts.usage.capacity,
        unassignable: counts.unassignable,
        gateways: counts.gateways,
        aux: counts.aux,
        vips: counts.vips,
        nodes: counts.nodes,
        tasks: counts.tasks.saturating_add(counts.statics),
        quarantined: counts.usage.quarantined,
        free: counts.usage.free,
        available: counts.usage.available,
    }
}
