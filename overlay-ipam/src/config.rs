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
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PoolSpec {
    /// The whole range.
    pub base: IpNet,
    /// Prefix length of the allocated subnets. If it is shorter than the length of `base`, the pool
    /// is one subnet.
    pub subnet_len: u8,
}

/// How long released addresses and subnets stay in quarantine, in milliseconds; 0 = no quarantine.
///
/// A quarantined address is never allocated, even if the network is full; the error says when the
/// next address is free.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct QuarantineTimes {
    /// Addresses of tasks, nodes and static owners. 30 s, as AWS's VPC CNI.
    pub address_ms: u64,
    /// Virtual addresses of services. 60 s, because clients cache them.
    pub vip_ms: u64,
    /// Subnets that came from a pool. 60 s, because hosts may still be removing the old network. A
    /// request that names a quarantined subnet is granted.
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
pub struct Config {
    /// Searched in the order of their addresses; a pool inside of another one is ignored.
    /// 10.0.0.0/8 with subnets of length 24, as Docker Swarm.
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
