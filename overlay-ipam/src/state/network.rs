//! One network.

use std::{borrow::Cow, net::IpAddr};

use crate::{
    AddrPool, IpVersion, Lease, NetworkKey, Owner, QuarantineClock, Subnet,
    state::{leases::LeaseEntry, subnet_state::SubnetState},
};

#[derive(Clone, Debug)]
pub(crate) struct Network {
    pub(crate) key: NetworkKey,
    pub(crate) subnets: Vec<Subnet>,
    /// One for each of `subnets`.
    pub(crate) subnet_states: Vec<SubnetState>,
}

impl Network {
    pub(crate) fn new(key: NetworkKey) -> Self {
        Self {
            key,
            subnets: Vec::new(),
            subnet_states: Vec::new(),
        }
    }

    pub(crate) fn lease(&self, entry: &LeaseEntry, owner: Owner) -> Lease {
        let subnet = self.subnet_states.get(usize::from(entry.subnet));
        let net = subnet.map(SubnetState::net).unwrap_or_default();
        Lease {
            network: self.key.clone(),
            owner,
            addr: subnet.map_or_else(|| net.addr(), |subnet| subnet.pool.addr(entry.offset())),
            prefix_len: net.prefix_len(),
            generation: entry.generation,
        }
    }

    /// The distinct IP versions of the subnets, in order of first appearance.
    pub(crate) fn ip_versions(&self) -> [Option<IpVersion>; 2] {
        let mut versions = self.subnets.iter().map(|subnet| IpVersion::of(subnet.net));
        let first = versions.next();
        [first, versions.find(|version| Some(*version) != first)]
    }

    /// Sorts an owner's leases. Gateways and auxiliary addresses go by subnet; for other owners,
    /// the IP version of the first subnet comes first.
    pub(crate) fn sort_leases(&self, owner: &Owner, leases: &mut [Lease]) {
        if leases.len() > 1 {
            leases.sort_by_key(|lease| (self.sort_key(owner, lease.addr), lease.addr));
        }
    }

    pub(crate) fn sort_key(&self, owner: &Owner, addr: IpAddr) -> usize {
        if owner.is_fixed() {
            return self
                .subnets
                .iter()
                .position(|subnet| subnet.net.contains(&addr))
                .unwrap_or(0);
        }

        let first_is_ipv4 = self
            .subnets
            .first()
            .map(|subnet| subnet.net.addr().is_ipv4());
        usize::from(first_is_ipv4 != Some(addr.is_ipv4()))
    }

    /// A subnet's pool as of `clock`, with expired quarantines lifted.
    pub(crate) fn pool_at(
        &self,
        subnet: usize,
        clock: &QuarantineClock,
    ) -> Option<Cow<'_, AddrPool>> {
        // Copy the pool only if there is something to lift, since it can be large.
        let mut pool = Cow::Borrowed(&self.subnet_states.get(subnet)?.pool);
        if pool.has_ended_quarantine(clock) {
            pool.to_mut().end_quarantines(clock);
        }
        Some(pool)
    }
}
