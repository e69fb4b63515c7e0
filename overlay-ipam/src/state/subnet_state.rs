//! The addresses of one subnet and their leases.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{AddrPool, QuarantineClock, Usage, addr_bits, state::lease_map::LeaseMap};

#[derive(Clone, Debug)]
pub(crate) struct SubnetState {
    pub(crate) pool: AddrPool,
    leases: LeaseMap,
    /// The number of leases of gateway and auxiliary addresses.
    fixed_count: u32,
}

impl SubnetState {
    /// A state without leases.
    pub(crate) fn new(pool: AddrPool) -> Self {
        Self {
            leases: LeaseMap::new(addr_bits::last_offset(pool.net())),
            pool,
            fixed_count: 0,
        }
    }

    pub(crate) fn net(&self) -> IpNet {
        self.pool.net()
    }

    pub(crate) fn offset(&self, addr: IpAddr) -> Option<u128> {
        self.pool.offset(addr)
    }

    #[inline]
    pub(crate) fn lease_at(&self, offset: u128) -> Option<u32> {
        self.leases.get(offset)
    }

    /// Records the lease of an address that is allocated in the pool.
    #[inline]
    pub(crate) fn insert_lease(&mut self, offset: u128, lease: u32, is_fixed: bool) {
        self.fixed_count += u32::from(is_fixed);
        self.leases.insert(offset, lease);
    }

    /// Removes the lease of an address, which stays allocated in the pool.
    #[inline]
    pub(crate) fn remove_lease(&mut self, offset: u128, is_fixed: bool) {
        self.fixed_count -= u32::from(is_fixed);
        self.leases.remove(offset);
    }

    /// Leases by address.
    pub(crate) fn leases(&self) -> impl Iterator<Item = u32> {
        self.leases.iter().map(|(_, lease)| lease)
    }

    pub(crate) fn fixed_count(&self) -> u32 {
        self.fixed_count
    }

    pub(crate) fn usage(&self, clock: &QuarantineClock) -> Usage {
        // The pool does not know about owners, so it counts gateways and auxiliary addresses as in use.
        let usage = self.pool.usage(clock);
        let fixed = u128::from(self.fixed_count);
        Usage {
            in_use: usage.in_use - fixed,
            reserved: usage.reserved + fixed,
            ..usage
        }
    }

    /// Whether the pool and the leases agree.
    pub(crate) fn is_consistent(&self, fixed_count: usize) -> bool {
        self.pool
            .is_consistent(self.leases.iter().map(|(offset, _)| offset))
            && usize::try_from(self.fixed_count) == Ok(fixed_count)
    }
}
