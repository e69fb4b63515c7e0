//! Subnet utilisation.

use ipnet::IpNet;

use crate::Owner;

/// Number of addresses of a subnet by state. `in_use + quarantined + reserved + free == capacity`.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Usage {
    /// The subnet.
    pub subnet: IpNet,
    /// All addresses of the prefix.
    pub capacity: u128,
    /// Leased to owners other than gateway and auxiliary addresses.
    pub in_use: u128,
    /// Released and in quarantine.
    pub quarantined: u128,
    /// Gateway, auxiliary, network, broadcast and anycast addresses.
    pub reserved: u128,
    /// Free, including addresses that can only be requested explicitly.
    pub free: u128,
    /// Free and available for dynamic allocation.
    pub available: u128,
}

/// Number of addresses of a subnet by state and kind of owner. The counts by owner,
/// [`Usage::quarantined`], [`Usage::free`] and `unassignable` add up to the capacity.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct UsageByOwner {
    /// The counts by state.
    pub usage: Usage,
    /// Network, broadcast and anycast address.
    pub unassignable: u128,
    /// Leased to [`Owner::Gateway`].
    pub gateways: u128,
    /// Leased to [`Owner::Aux`].
    pub aux: u128,
    /// Leased to [`Owner::Vip`].
    pub vips: u128,
    /// Leased to [`Owner::Node`].
    pub nodes: u128,
    /// Leased to [`Owner::Task`].
    pub tasks: u128,
    /// Leased to [`Owner::Static`].
    pub statics: u128,
}

impl UsageByOwner {
    pub(crate) fn count_lease(&mut self, owner: &Owner) {
        let count = match owner {
            Owner::Gateway => &mut self.gateways,
            Owner::Vip(_) => &mut self.vips,
            Owner::Node(_) => &mut self.nodes,
            Owner::Task(_) => &mut self.tasks,
            Owner::Static(_) => &mut self.statics,
            Owner::Aux(_) => &mut self.aux,
        };
        *count += 1;
    }
}
