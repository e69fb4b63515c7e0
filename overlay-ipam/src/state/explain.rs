//! The state of a single address.

use std::{fmt, net::IpAddr};

use ipnet::IpNet;

use crate::{Ipam, NetworkKey, Owner, OwnerKey, state::ipam::NO_NETWORK};

/// Everything known about an address. `Display` formats it as one sentence.
///
/// ```
/// use overlay_ipam::{AddressState, Command, Ipam};
///
/// let mut ipam = Ipam::default();
/// ipam.apply(0, &Command::CreateNetwork { network: "web".into(), subnets: vec![] })?;
/// let explanation = ipam.explain("10.0.0.1".parse().unwrap());
/// assert!(matches!(explanation.state, AddressState::Leased { .. }));
/// assert_eq!(
///     explanation.to_string(),
///     "10.0.0.1 is in 10.0.0.0/24 of network web and is leased to the gateway (generation 1)"
/// );
/// # Ok::<(), overlay_ipam::IpamError>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Explanation {
    /// The address.
    pub addr: IpAddr,
    /// The pool that contains the address.
    pub pool: Option<IpNet>,
    /// A node that excludes the address from new subnets, and the excluded prefix.
    pub excluded: Option<(OwnerKey, IpNet)>,
    /// Its current state.
    pub state: AddressState,
}

/// The current state of an address.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(missing_docs, reason = "the variants describe their fields")]
#[non_exhaustive]
pub enum AddressState {
    /// Not in any subnet.
    Outside,
    /// In the subnet of a deleted network, which is quarantined until `free_at_ms`.
    SubnetQuarantined { subnet: IpNet, free_at_ms: u64 },
    /// The network, broadcast or anycast address.
    Unassignable { network: NetworkKey, subnet: IpNet },
    /// Free. `dynamic` is whether it lies in the range used for dynamic allocation.
    Free {
        network: NetworkKey,
        subnet: IpNet,
        dynamic: bool,
    },
    /// Quarantined until `free_at_ms`, or until all nodes have acknowledged `release_seq`.
    Quarantined {
        network: NetworkKey,
        subnet: IpNet,
        free_at_ms: u64,
        release_seq: u64,
    },
    /// Leased to an owner.
    Leased {
        network: NetworkKey,
        subnet: IpNet,
        owner: Owner,
        generation: u64,
    },
}

impl Ipam {
    /// Describes the state of an address.
    pub fn explain(&self, addr: IpAddr) -> Explanation {
        let net = IpNet::from(addr);
        let excluded = self
            .overlapping_exclusion(net, None)
            .map(|(node, prefix)| (node.clone(), prefix));
        Explanation {
            addr,
            pool: self.subnet_pool.pool_of(net),
            excluded,
            state: self.address_state(addr),
        }
    }

    fn address_state(&self, addr: IpAddr) -> AddressState {
        let Some((subnet, id)) = self.subnet_pool.overlapping_networks(addr.into()).next() else {
            return AddressState::Outside;
        };

        // A subnet that is in the pool but belongs to no network is in quarantine.
        if id == NO_NETWORK {
            let quarantine = self
                .quarantined_subnets
                .iter()
                .find(|(net, _)| *net == subnet);
            let free_at_ms = quarantine.map_or(0, |(_, quarantine)| quarantine.free_at_ms);
            return AddressState::SubnetQuarantined { subnet, free_at_ms };
        }

        let Some(known) = self.network(id) else {
            return AddressState::Outside;
        };
        let Some(state) = known
            .subnet_states
            .iter()
            .find(|state| state.net() == subnet)
        else {
            return AddressState::Outside;
        };
        let Some(offset) = state.offset(addr) else {
            return AddressState::Outside;
        };

        let network = known.key.clone();
        if let Some(entry) = state.lease_at(offset).and_then(|id| self.leases.get(id)) {
            return AddressState::Leased {
                network,
                subnet,
                owner: self.leases.owner(entry),
                generation: entry.generation,
            };
        }

        // Expired quarantines are only removed at the next allocation, so check the expiry here.
        if let Some(quarantine) = state.pool.quarantine(offset)
            && !quarantine.is_over(&self.clock)
        {
            return AddressState::Quarantined {
                network,
                subnet,
                free_at_ms: quarantine.free_at_ms,
                release_seq: quarantine.release_seq,
            };
        }

        if state.pool.is_unassignable(offset) {
            return AddressState::Unassignable { network, subnet };
        }

        let range = known
            .subnets
            .iter()
            .find(|known| known.net == subnet)
            .and_then(|known| known.range);
        let dynamic = range.is_none_or(|range| range.contains(&addr));
        AddressState::Free {
            network,
            subnet,
            dynamic,
        }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addr = self.addr;
        match &self.state {
            AddressState::Outside => write!(f, "{addr} is in no subnet")?,
            AddressState::SubnetQuarantined { subnet, free_at_ms } => write!(
                f,
                "{addr} is in {subnet}, whose network was deleted and which is in quarantine until {free_at_ms} ms"
            )?,
            AddressState::Unassignable { network, subnet } => {
                write!(
                    f,
                    "{addr} is the first or last address of {subnet} of network {network}"
                )?;
            }
            AddressState::Free {
                network,
                subnet,
                dynamic,
            } => {
                write!(f, "{addr} is in {subnet} of network {network} and is free")?;
                if !dynamic {
                    f.write_str(", but outside of the range of dynamic allocation")?;
                }
            }
            AddressState::Quarantined {
                network,
                subnet,
                free_at_ms,
                release_seq,
            } => write!(
                f,
                "{addr} is in {subnet} of network {network} and in quarantine until {free_at_ms} ms or until all nodes acknowledge release {release_seq}"
            )?,
            AddressState::Leased {
                network,
                subnet,
                owner,
                generation,
            } => write!(
                f,
                "{addr} is in {subnet} of network {network} and is leased to {owner} (generation {generation})"
            )?,
        }

        if let Some((node, prefix)) = &self.excluded {
            write!(f, "; {node} uses {prefix}")?;
        }
        match (&self.state, self.pool) {
            (AddressState::Outside, Some(pool)) => write!(f, "; it is in pool {pool}"),
            _ => Ok(()),
        }
    }
}
