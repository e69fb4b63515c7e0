//! Configuration: pools and quarantine times.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};

/// A version of the Internet Protocol.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum IpVersion {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpVersion {
    /// The IP version of a prefix.
    pub fn of(net: IpNet) -> Self {
        match net {
            IpNet::V4(_) => Self::V4,
            IpNet::V6(_) => Self::V6,
        }
    }
}

impl From<IpAddr> for IpVersion {
    fn from(addr: IpAddr) -> Self {
        if addr.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

impl fmt::Display for IpVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

/// An address range from which subnets of equal length are allocated.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PoolSpec {
    /// The whole range.
    pub base: IpNet,
    /// The prefix length of allocated subnets. If it is shorter than `base`'s, the whole pool is a
    /// single subnet.
    pub subnet_len: u8,
}

/// How long released addresses and subnets are withheld from reuse, in milliseconds. Zero disables
/// the quarantine.
///
/// A quarantined address is not allocated even if the network is otherwise full. The error then
/// says when the next one becomes available.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct QuarantineTimes {
    /// For task, node and static addresses. Defaults to 30 s, as in the AWS VPC CNI plugin.
    pub address_ms: u64,
    /// For service VIPs. Defaults to a longer 60 s, because clients cache them.
    pub vip_ms: u64,
    /// For subnets. Defaults to 60 s, because hosts may still be tearing down the old network.
    /// Explicitly requesting a subnet overrides its quarantine.
    pub subnet_ms: u64,
}

impl Default for QuarantineTimes {
    fn default() -> Self {
        Self {
            address_ms: 30_000,
            vip_ms: 60_000,
            subnet_ms: 60_000,
        }
    }
}

/// Pools and quarantine times.
///
/// ```
/// let config = overlay_ipam::Config::default();
/// assert_eq!(config.pools[0].base.to_string(), "10.0.0.0/8");
/// assert_eq!(config.pools[0].subnet_len, 24);
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Config {
    /// The pools to allocate subnets from, searched in address order. A pool nested in another must
    /// have the same subnet length. Defaults to 10.0.0.0/8 in /24 subnets, as in Docker Swarm.
    pub pools: Vec<PoolSpec>,
    /// Quarantine of released addresses and subnets.
    pub quarantine: QuarantineTimes,
}

impl Default for Config {
    fn default() -> Self {
        let base = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8).into();
        Self {
            pools: vec![PoolSpec {
                base,
                subnet_len: 24,
            }],
            quarantine: QuarantineTimes::default(),
        }
    }
}
