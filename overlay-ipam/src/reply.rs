//! Replies to commands.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{NetworkKey, Owner};

/// The reply to a command that was carried out.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Reply {
    /// The subnets of the network, in the order of the requests.
    Subnets(Vec<Subnet>),
    /// The leases, in the order of the requests; two in a row for a request in a network with IPv4
    /// and IPv6.
    Leases(Vec<Lease>),
    /// The command has no result.
    Done,
}

/// A subnet of a network.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Subnet {
    /// The prefix, without host bits.
    pub net: IpNet,
    /// Its gateway.
    pub gateway: IpAddr,
    /// The requested prefix, if host bits had to be cleared.
    pub normalised_from: Option<IpNet>,
    /// The range of dynamic allocation, if it is limited.
    pub range: Option<IpNet>,
}

/// An address that is leased to an owner.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Lease {
    /// The network.
    pub network: NetworkKey,
    /// The owner.
    pub owner: Owner,
    /// The address.
    pub addr: IpAddr,
    /// Prefix length of the subnet that contains the address.
    pub prefix_len: u8,
    /// Distinguishes this lease from earlier and later ones of the same owner;
    /// [`Release`](crate::Command::Release) needs it. The IPv4 and the IPv6 address of one request
    /// have the same generation.
    pub generation: u64,
}
