//! Replies to commands.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{NetworkKey, Owner};

/// The result of a successful command.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Reply {
    /// The subnets of the network, in the order of the requests.
    Subnets(Vec<Subnet>),
    /// The leases, in request order. A request in a dual-stack network yields two consecutive
    /// leases.
    Leases(Vec<Lease>),
    /// The command has no result.
    Done,
}

/// A subnet of a network.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Subnet {
    /// The prefix, without host bits.
    pub net: IpNet,
    /// Its gateway.
    pub gateway: IpAddr,
    /// The requested prefix, if host bits had to be cleared.
    pub normalised_from: Option<IpNet>,
    /// The part of the subnet used for dynamic allocation, if restricted.
    pub range: Option<IpNet>,
}

impl Subnet {
    /// Describes a subnet that allocates from all of its addresses.
    #[must_use]
    pub fn new(net: IpNet, gateway: IpAddr) -> Self {
        Self {
            net,
            gateway,
            normalised_from: None,
            range: None,
        }
    }
}

/// An address that is leased to an owner.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Lease {
    /// The network.
    pub network: NetworkKey,
    /// The owner.
    pub owner: Owner,
    /// The address.
    pub addr: IpAddr,
    /// Prefix length of the subnet that contains the address.
    pub prefix_len: u8,
    /// Distinguishes this lease from the owner's earlier and later ones, and must be passed to
    /// [`Release`](crate::Command::Release). Both addresses of a dual-stack lease share a
    /// generation.
    pub generation: u64,
}

impl Lease {
    /// Rebuilds a lease from its parts, for example to [deallocate](crate::Ipam::deallocate) it.
    #[must_use]
    pub fn new(
        network: NetworkKey,
        owner: Owner,
        addr: IpAddr,
        prefix_len: u8,
        generation: u64,
    ) -> Self {
        Self {
            network,
            owner,
            addr,
            prefix_len,
            generation,
        }
    }
}
