//! Command and snapshot errors.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{IpVersion, NetworkKey, Owner, OwnerKey, SpecialPurpose};

/// Why a command was rejected. Apart from its clock, the state is unchanged.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum IpamError {
    /// The subnet overlaps an existing subnet, or another one in the same request.
    #[error(
        "{requested} overlaps {subnet} of network {network}{}",
        hint(next_free)
    )]
    SubnetOverlap {
        requested: IpNet,
        network: NetworkKey,
        subnet: IpNet,
        next_free: Option<IpNet>,
    },
    /// The subnet overlaps a prefix that a node excludes.
    #[error("{requested} overlaps {route}, which {node} uses{}", hint(next_free))]
    RouteOverlap {
        requested: IpNet,
        node: OwnerKey,
        route: IpNet,
        next_free: Option<IpNet>,
    },
    /// A subnet or pool contains addresses that cannot be assigned to hosts.
    #[error("{prefix} cannot be used for networks: it contains {purpose} addresses")]
    SpecialPurpose {
        prefix: IpNet,
        purpose: SpecialPurpose,
    },
    /// The subnets of a pool would have no address besides the gateway.
    #[error("/{subnet_len} subnets of pool {base} have no room for hosts; use a shorter prefix")]
    SubnetLength { base: IpNet, subnet_len: u8 },
    /// No pool has a free subnet of that length. The next quarantine expires at `free_at_ms`.
    #[error(
        "no {ip_version} pool has a free subnet{} ({in_use} in use, {quarantined} in quarantine)",
        of_length(prefix_len)
    )]
    PoolsExhausted {
        ip_version: IpVersion,
        prefix_len: Option<u8>,
        in_use: usize,
        quarantined: usize,
        free_at_ms: Option<u64>,
    },
    /// The network is full. The next quarantine expires at `free_at_ms`, and `outside_range` counts
    /// the free addresses that lie outside the dynamic range.
    #[error(
        "network {network} has no free {ip_version} address ({in_use} in use, {quarantined} in quarantine, {reserved} reserved{})",
        free_outside_range(*outside_range)
    )]
    AddressesExhausted {
        network: NetworkKey,
        ip_version: IpVersion,
        in_use: u128,
        quarantined: u128,
        reserved: u128,
        outside_range: u128,
        free_at_ms: Option<u64>,
    },
    /// An owner has at most one address of each IP version in a network.
    #[error("two {ip_version} addresses were requested; the limit is one")]
    TwoAddresses { ip_version: IpVersion },
    /// The address is leased to another owner.
    #[error("{addr} in network {network} is in use by {holder}{}", hint(next_free))]
    InUse {
        network: NetworkKey,
        addr: IpAddr,
        holder: Owner,
        next_free: Option<IpAddr>,
    },
    /// The address was released recently.
    #[error(
        "{addr} in network {network} is in quarantine until {free_at_ms} ms{}",
        hint(next_free)
    )]
    Quarantined {
        network: NetworkKey,
        addr: IpAddr,
        free_at_ms: u64,
        next_free: Option<IpAddr>,
    },
    /// The address is the subnet's network, broadcast or anycast address.
    #[error("{addr} cannot be assigned: it is the first or last address of {subnet}")]
    Unassignable { addr: IpAddr, subnet: IpNet },
    #[error("{addr} is not in network {network} ({})", list(subnets))]
    OutsideNetwork {
        network: NetworkKey,
        addr: IpAddr,
        subnets: Vec<IpNet>,
    },
    #[error("gateway {gateway} is not in {subnet}")]
    GatewayOutside { gateway: IpAddr, subnet: IpNet },
    #[error("auxiliary address {name}={addr} is not in {subnet}")]
    AuxOutside {
        name: String,
        addr: IpAddr,
        subnet: IpNet,
    },
    #[error("range {range} is not in {subnet}")]
    RangeOutside { range: IpNet, subnet: IpNet },
    #[error("network {network} does not exist")]
    NetworkNotFound { network: NetworkKey },
    #[error("network {network} already exists")]
    NetworkExists { network: NetworkKey },
    /// A subnet that grows in place keeps its gateway.
    #[error("{subnet} must keep its gateway {gateway} when it grows")]
    GatewayChange { subnet: IpNet, gateway: IpAddr },
    #[error("pool {base} overlaps pool {pool}")]
    PoolOverlap { base: IpNet, pool: IpNet },
    /// A network has at most 65,535 subnets.
    #[error("network {network} has too many subnets")]
    TooManySubnets { network: NetworkKey },
    /// Gateway and auxiliary addresses are set when the network is created.
    #[error("{owner} of network {network} can only be set when the network is created")]
    FixedOwner { network: NetworkKey, owner: Owner },
}

/// Why a snapshot could not be restored.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum RestoreError {
    #[error("the snapshot has an unknown format or version")]
    Version,
    #[error("the snapshot is truncated")]
    Truncated,
    #[error("{len} bytes follow the end of the snapshot")]
    TrailingBytes { len: usize },
    #[error("the snapshot contains a number that is out of range")]
    Number,
    #[error("the snapshot contains a name that is not valid UTF-8")]
    Text,
    #[error("{net} is not a valid subnet, or overlaps another one")]
    Subnet { net: IpNet },
    #[error("an address in {net} has two leases, or a lease that is not valid")]
    Lease { net: IpNet },
    #[error("times or sequence numbers in the snapshot are out of order")]
    Order,
}

fn hint<T: ToString>(next_free: &Option<T>) -> String {
    next_free
        .as_ref()
        .map(|free| format!("; {} is free", free.to_string()))
        .unwrap_or_default()
}

fn free_outside_range(count: u128) -> String {
    if count == 0 {
        String::new()
    } else {
        format!(", {count} free outside of its range")
    }
}

fn of_length(prefix_len: &Option<u8>) -> String {
    prefix_len
        .map(|len| format!(" of length /{len}"))
        .unwrap_or_default()
}

fn list(subnets: &[IpNet]) -> String {
    subnets
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}
