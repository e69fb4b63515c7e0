//! Commands for [`Ipam`](crate::Ipam).

use std::{collections::BTreeMap, net::IpAddr, ops::RangeInclusive};

use ipnet::IpNet;

use crate::{NetworkKey, Owner, OwnerKey, PoolSpec};

/// A change to the IPAM state, typically one entry of a replicated log. Each is applied atomically.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(missing_docs, reason = "the variants describe their fields")]
#[non_exhaustive]
pub enum Command {
    /// Creates a network and returns [`Reply::Subnets`](crate::Reply::Subnets). If `subnets` is
    /// empty, one subnet is allocated from the pools.
    CreateNetwork {
        network: NetworkKey,
        subnets: Vec<SubnetRequest>,
    },
    /// Adds address space to a network and returns all its subnets as
    /// [`Reply::Subnets`](crate::Reply::Subnets).
    ///
    /// If the requested prefix contains an existing subnet, that subnet grows in place, keeping its
    /// leases and (unless the request overrides it) its range. Otherwise the prefix becomes an
    /// additional subnet, used once the earlier ones are full. Requesting an existing subnet has no
    /// effect.
    GrowNetwork {
        network: NetworkKey,
        subnet: SubnetRequest,
    },
    /// Releases all subnets and all leases of a network.
    DeleteNetwork { network: NetworkKey },
    /// Allocates addresses for all requests or none, and returns
    /// [`Reply::Leases`](crate::Reply::Leases).
    ///
    /// This is idempotent: an owner that already has a lease in the network receives it again, even
    /// if it asks for a different address.
    Acquire { requests: Vec<AddressRequest> },
    /// Releases an owner's addresses in one network. The command is ignored unless `generation`
    /// matches the lease, so that a delayed release cannot cancel a newer one.
    Release {
        network: NetworkKey,
        owner: Owner,
        generation: u64,
    },
    /// Releases an owner's addresses in all networks. This never fails.
    ReleaseOwner { owner: Owner },
    /// Lifts an address's quarantine early, provided that its
    /// [release sequence](crate::Ipam::release_seq) matches. Use this only to return the address to
    /// its previous holder, for which any leftover state on the nodes is still correct.
    EndQuarantine {
        network: NetworkKey,
        addr: IpAddr,
        release_seq: u64,
    },
    /// Sets the prefixes that a node already uses and that new subnets must avoid, such as its
    /// on-link routes and DNS servers. Default routes are ignored, and existing networks are
    /// unaffected.
    SetExclusions {
        node: OwnerKey,
        prefixes: Vec<IpNet>,
    },
    /// Adds a pool, unless it already exists.
    AddPool { pool: PoolSpec },
    /// Stops allocating from a pool, if it exists. Existing networks are unaffected.
    DisablePool { base: IpNet },
    /// Sets the nodes that must all acknowledge a release for its quarantine to end early. New
    /// nodes start with nothing acknowledged. If the set is empty, quarantines always run their
    /// full time.
    SetNodes { nodes: Vec<OwnerKey> },
    /// Confirms that a node has dropped all state about the addresses released up to and including
    /// this [release sequence](crate::Ipam::release_seq). Unknown nodes are ignored.
    Ack { node: OwnerKey, release_seq: u64 },
    /// Moves the search for a network's free addresses ahead by half of each subnet. Use it after
    /// restoring an old snapshot, because the addresses that come next are the most likely to have
    /// been leased since. Has no effect if there is no such network.
    SkipAhead { network: NetworkKey },
    /// Advances the clock without changing anything else.
    Tick,
}

/// A request for a subnet.
///
/// ```
/// let any = overlay_ipam::SubnetRequest::default(); // the lowest free subnet of the pools
/// let named = overlay_ipam::SubnetRequest::new("172.19.0.0/24".parse()?);
/// assert!(named.gateway.is_none()); // the first free address
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct SubnetRequest {
    /// The subnet to use, or `None` for the lowest free one in the pools, preferring IPv4.
    ///
    /// `0.0.0.0/N` and `::/N` request any free subnet with that IP version and prefix length, where
    /// a length of 0 means the pool's default. Host bits are cleared, which is reported in
    /// [`Subnet::normalised_from`](crate::Subnet::normalised_from).
    pub subnet: Option<IpNet>,
    /// Restricts dynamic allocation to part of the subnet. Addresses outside it can still be
    /// requested explicitly.
    pub range: Option<IpNet>,
    /// The gateway, or `None` to use the first free address.
    pub gateway: Option<IpAddr>,
    /// Named addresses to reserve, as with Docker's `--aux-address`.
    pub aux: BTreeMap<String, IpAddr>,
}

impl SubnetRequest {
    /// Asks for this [`subnet`](Self::subnet).
    #[must_use]
    pub fn new(subnet: IpNet) -> Self {
        Self {
            subnet: Some(subnet),
            ..Self::default()
        }
    }
}

/// A request to lease addresses in a network.
///
/// In a dual-stack network, the owner receives both an IPv4 and an IPv6 address, or neither.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct AddressRequest {
    /// The network.
    pub network: NetworkKey,
    /// Who will hold the lease.
    pub owner: Owner,
    /// Specific addresses to lease, at most one per IP version. The request fails if one is
    /// unavailable. IP versions not listed here are allocated dynamically.
    pub addrs: Vec<IpAddr>,
    /// Ranges that dynamic allocation must skip because they are meant for other owners.
    #[cfg_attr(feature = "serde", serde(default))]
    pub avoid: Vec<RangeInclusive<IpAddr>>,
}

impl AddressRequest {
    /// Requests any free address.
    pub fn new(network: impl Into<NetworkKey>, owner: impl Into<Owner>) -> Self {
        Self {
            network: network.into(),
            owner: owner.into(),
            addrs: Vec::new(),
            avoid: Vec::new(),
        }
    }

    /// Asks for these specific addresses.
    #[must_use]
    pub fn with_addrs(mut self, addrs: impl IntoIterator<Item = IpAddr>) -> Self {
        self.addrs = addrs.into_iter().collect();
        self
    }
}
