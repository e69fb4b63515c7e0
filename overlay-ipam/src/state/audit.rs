//! Verifies the state's invariants.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;

use crate::{
    Ipam, NetworkKey, Owner,
    state::{ipam::NO_NETWORK, leases::LeaseEntry, network::Network, subnet_state::SubnetState},
};

/// A violated invariant, which indicates a bug or a tampered snapshot.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum AuditError {
    #[error("{addr} in network {network} has more than one lease; one belongs to {owner}")]
    Holder {
        network: NetworkKey,
        addr: IpAddr,
        owner: Owner,
    },
    #[error("the address counts of {subnet} in network {network} do not add up to its capacity")]
    Count { network: NetworkKey, subnet: IpNet },
    #[error(
        "{addr} in network {network} is leased, but is a network, broadcast or anycast address"
    )]
    Unassignable { network: NetworkKey, addr: IpAddr },
    #[error("{addr} is leased in network {network}, but is in none of its subnets")]
    Outside { network: NetworkKey, addr: IpAddr },
    #[error("{subnet} of network {network} overlaps another subnet")]
    Overlap { network: NetworkKey, subnet: IpNet },
    #[error("{owner} has more than one address of an IP version in network {network}")]
    DuplicateLease { network: NetworkKey, owner: Owner },
    #[error("the indices of networks and leases do not match the leases")]
    Index,
    #[error("generation {generation} of {owner} in network {network} was never assigned")]
    Generation {
        network: NetworkKey,
        owner: Owner,
        generation: u64,
    },
    #[error("the subnet pool does not match the subnets of the networks")]
    Pool,
    #[error("the acknowledgements or exclusions of nodes are inconsistent")]
    Nodes,
    #[error("network {network} has no subnet, or a subnet without gateway")]
    Gateway { network: NetworkKey },
}

impl Ipam {
    /// Checks all invariants, in time linear in the size of the state:
    ///
    /// 1. no address has two leases, and no owner has two addresses of an IP version in a network;
    /// 2. leased, quarantined, reserved and free addresses add up to the capacity;
    /// 3. network, broadcast and anycast addresses are not leased;
    /// 4. every lease is in a subnet of its network, and every subnet has its gateway;
    /// 5. subnets in use and in quarantine are disjoint, and are exactly those of the subnet pool;
    /// 6. the indices find every lease by its owner and by its address.
    ///
    /// # Errors
    ///
    /// The first violation.
    pub fn audit(&self) -> Result<(), AuditError> {
        let mut lease_count = 0;
        for (key, id) in &self.network_ids {
            let network = self
                .network(*id)
                .filter(|network| network.key == *key)
                .ok_or(AuditError::Index)?;
            if network.subnets.is_empty() || network.subnet_states.len() != network.subnets.len() {
                return Err(AuditError::Gateway {
                    network: key.clone(),
                });
            }

            for index in 0..network.subnets.len() {
                lease_count += self.audit_subnet(*id, network, index)?;
            }
        }

        let network_count = self.networks.iter().flatten().count();
        let finds_all_networks = network_count == self.network_ids.len()
            && network_count + self.free_ids.len() == self.networks.len();
        let finds_all_leases = lease_count == self.leases.len() && self.leases.is_consistent();
        if !finds_all_networks || !finds_all_leases {
            return Err(AuditError::Index);
        }

        self.audit_subnet_pool()?;
        self.audit_nodes()
    }

    /// Audits one subnet and returns how many leases it has.
    fn audit_subnet(&self, id: u32, network: &Network, index: usize) -> Result<usize, AuditError> {
        let (Some(subnet), Some(state)) =
            (network.subnets.get(index), network.subnet_states.get(index))
        else {
            return Err(AuditError::Gateway {
                network: network.key.clone(),
            });
        };

        let mut count = 0;
        let mut fixed_count = 0;
        for lease in state.leases() {
            let entry = self.leases.get(lease).ok_or(AuditError::Index)?;
            if entry.network != id || usize::from(entry.subnet) != index {
                return Err(AuditError::Index);
            }
            self.audit_lease(network, state, lease, entry)?;
            count += 1;
            fixed_count += usize::from(entry.is_fixed());
        }

        let gateway = state
            .offset(subnet.gateway)
            .and_then(|offset| state.lease_at(offset))
            .and_then(|lease| self.leases.get(lease))
            .map(|entry| self.leases.owner(entry));
        if gateway != Some(Owner::Gateway) || subnet.net != state.net() {
            return Err(AuditError::Gateway {
                network: network.key.clone(),
            });
        }

        let usage = state.usage(&self.clock);
        let sum = usage.in_use + usage.quarantined + usage.reserved + usage.free;
        let adds_up = sum == usage.capacity && usage.available <= usage.free;
        if !state.is_consistent(fixed_count) || !adds_up {
            return Err(AuditError::Count {
                network: network.key.clone(),
                subnet: subnet.net,
            });
        }

        Ok(count)
    }

    fn audit_lease(
        &self,
        network: &Network,
        state: &SubnetState,
        lease: u32,
        entry: &LeaseEntry,
    ) -> Result<(), AuditError> {
        let key = network.key.clone();
        let owner = self.leases.owner(entry);
        let offset = entry.offset();
        let addr = state.pool.addr(offset);

        if state.offset(addr) != Some(offset) {
            return Err(AuditError::Outside { network: key, addr });
        }
        if state.pool.is_unassignable(offset) {
            return Err(AuditError::Unassignable { network: key, addr });
        }
        if state.lease_at(offset) != Some(lease) {
            return Err(AuditError::Holder {
                network: key,
                addr,
                owner,
            });
        }

        let generation = entry.generation;
        if generation > self.generation {
            return Err(AuditError::Generation {
                network: key,
                owner,
                generation,
            });
        }

        // A gateway or auxiliary name has one lease per subnet, so only other owners are limited to one address per IP
        // version.
        let packed = self.leases.pack(&owner).ok_or(AuditError::Index)?;
        let leases = self.leases.of_owner_in(entry.network, packed);
        let ip_version = self.ip_version(entry);
        let same_version = leases
            .filter(|(_, other)| self.ip_version(other) == ip_version)
            .count();
        if same_version > 1 && !owner.is_fixed() {
            return Err(AuditError::DuplicateLease {
                network: key,
                owner,
            });
        }
        Ok(())
    }

    fn audit_subnet_pool(&self) -> Result<(), AuditError> {
        let mut count = self.quarantined_subnets.len();
        for (key, id) in &self.network_ids {
            for subnet in self.subnets(key) {
                count += 1;

                // The pool must have the subnet itself, for this network, and nothing else that
                // overlaps it.
                let mut overlapping = self.subnet_pool.overlapping_networks(subnet.net);
                if overlapping.next() != Some((subnet.net, *id)) || overlapping.next().is_some() {
                    return Err(AuditError::Overlap {
                        network: key.clone(),
                        subnet: subnet.net,
                    });
                }
            }
        }

        let has_all_quarantined = self.quarantined_subnets.iter().all(|(net, _)| {
            self.subnet_pool
                .overlapping_networks(net)
                .eq(std::iter::once((net, NO_NETWORK)))
        });

        // The pool is a set, so equal counts mean that it contains no other subnets.
        let has_same_subnets = has_all_quarantined && count == self.subnet_pool.count();
        if has_same_subnets
            && self.subnet_pool.is_consistent()
            && self.quarantined_subnets.is_sorted()
        {
            Ok(())
        } else {
            Err(AuditError::Pool)
        }
    }

    fn audit_nodes(&self) -> Result<(), AuditError> {
        let mut exclusion_counts = BTreeMap::new();
        for net in self.exclusions.values().flatten() {
            *exclusion_counts.entry(*net).or_insert(0) += 1;
        }

        if self.has_valid_acks()
            && self.acks.is_consistent()
            && exclusion_counts == self.exclusion_counts
        {
            Ok(())
        } else {
            Err(AuditError::Nodes)
        }
    }

    /// Whether no node has acknowledged a future release, and the clock reflects all
    /// acknowledgements.
    pub(crate) fn has_valid_acks(&self) -> bool {
        let all_are_released = self.acks.iter().all(|(_, acked)| acked <= self.release_seq);
        let acked_by_all = self.acks.acked_by_all().unwrap_or(0);
        all_are_released && (acked_by_all..=self.release_seq).contains(&self.clock.acked_seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_without_its_lease_or_its_subnet_is_reported() {
        for (net, gateway) in [("10.0.0.0/24", "10.0.0.9"), ("10.0.0.0/25", "10.0.0.1")] {
            let network = NetworkKey::from("web");
            let mut ipam = Ipam::default();
            let create = crate::Command::CreateNetwork {
                network: network.clone(),
                subnets: Vec::new(),
            };
            ipam.apply(0, &create).unwrap();
            assert_eq!(ipam.audit(), Ok(()));

            let subnet = &mut ipam.networks[0].as_mut().unwrap().subnets[0];
            subnet.net = net.parse().unwrap();
            subnet.gateway = gateway.parse().unwrap();
            assert_eq!(ipam.audit(), Err(AuditError::Gateway { network }));
        }
    }
}
