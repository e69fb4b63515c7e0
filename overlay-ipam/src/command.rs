//! Commands for [`Ipam`](crate::Ipam).

use std::{collections::BTreeMap, net::IpAddr, ops::RangeInclusive};

use ipnet::IpNet;

use crate::{NetworkKey, Owner, OwnerKey, PoolSpec};

/// One entry of the replicated log. It is carried out completely or not at all.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Command {
    /// Creates a network with its subnets; answered by [`Reply::Subnets`](crate::Reply::Subnets).
    /// Without requests the network gets one subnet from the pools.
    CreateNetwork {
        network: NetworkKey,
        subnets: Vec<SubnetRequest>,
    },
    /// Adds addresses to a network; answered by [`Reply::Subnets`](crate::Reply::Subnets) with all
    /// its subnets.
    ///
    /// If the requested prefix contains one of the network's subnets, that subnet grows in place:
    /// all leases stay, and so does the range unless the request names another one. Otherwise the
    /// network gets one more subnet, which is used when the earlier ones are full. Requesting a
    /// subnet that the network already has is not an error.
    GrowNetwork {
        network: NetworkKey,
        subnet: SubnetRequest,
    },
    /// Releases all subnets and all leases of a network.
    DeleteNetwork { network: NetworkKey },
    /// Allocates addresses, all or none; answered by [`Reply::Leases`](crate::Reply::Leases). An
    /// owner that already has a lease in the network gets the same lease again, even if it requests
    /// another address.
    Acquire { requests: Vec<AddressRequest> },
    /// Releases the addresses of an owner in one network if the generation is that of its lease;
    /// otherwise it does nothing and is not an error.
    Release {
        network: NetworkKey,
        owner: Owner,
        generation: u64,
    },
    /// Releases the addresses of an owner in all networks; never an error.
    ReleaseOwner { owner: Owner },
    /// Ends the quarantine of an address that was released with this
    /// [release sequence](crate::Ipam::release_seq); otherwise it does nothing and is not an error.
    /// Use it only to give the address back to its last holder, for which stale entries are correct.
    EndQuarantine {
        network: NetworkKey,
        addr: IpAddr,
        release_seq: u64,
    },
    /// Replaces the prefixes of a node that new subnets must not overlap, for instance its on-link
    /// routes and name servers. Default routes are ignored; existing networks stay.
    SetExclusions {
        node: OwnerKey,
        prefixes: Vec<IpNet>,
    },
    /// Adds a pool. Adding a pool that exists is not an error.
    AddPool { pool: PoolSpec },
    /// Takes no new subnets from a pool any more. Existing networks stay. A pool that does not
    /// exist is not an error.
    DisablePool { base: IpNet },
    /// Replaces the set of nodes whose acknowledgements can end a quarantine early. A new node has
    /// acknowledged nothing. Without nodes quarantines end only by time.
    SetNodes { nodes: Vec<OwnerKey> },
    /// A node has removed all state about addresses that were released up to and including this
    /// [release sequence](crate::Ipam::release_seq). Nodes that are not in the set are ignored.
    Ack { node: OwnerKey, release_seq: u64 },
    /// Only advances the time.
    Tick,
}

/// A request for a subnet.
///
/// ```
/// let any = overlay_ipam::SubnetRequest::default(); // the lowest free subnet of the pools
/// let named = overlay_ipam::SubnetRequest { subnet: "172.19.0.0/24".parse().ok(), ..any };
/// assert!(named.gateway.is_none()); // the first free address
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SubnetRequest {
    /// `None` allocates the lowest free subnet of the first pool that has one, IPv4 first.
    /// `0.0.0.0/N` and `::/N` allocate a subnet of length N from the pools of that IP version (N =
    /// 0: of the pool's own length). Host bits are cleared and reported in
    /// [`Subnet::normalised_from`](crate::Subnet::normalised_from).
    pub subnet: Option<IpNet>,
    /// Limits dynamic allocation to a part of the subnet. Requests for a certain address may lie
    /// outside of it.
    pub range: Option<IpNet>,
    /// `None` takes the first free address.
    pub gateway: Option<IpAddr>,
    /// Addresses that are never allocated, by name.
    pub aux: BTreeMap<String, IpAddr>,
}

/// A request for the addresses of an owner in a network.
///
/// If the network has IPv4 and IPv6 subnets, the owner gets one address of each version, or none.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct AddressRequest {
    /// The network.
    pub network: NetworkKey,
    /// The future owner of the addresses.
    pub owner: Owner,
    /// Exactly these addresses, at most one of each IP version, or the request fails. The others
    /// are chosen dynamically.
    pub addrs: Vec<IpAddr>,
    /// Addresses that are not chosen dynamically, because they are meant for other owners. The time
    /// for a request grows with the number of those that are free.
    #[cfg_attr(feature = "serde", serde(default))]
    pub avoid: Vec<RangeInclusive<IpAddr>>,
}
