//! Addresses of one network.

use super::*;

impl Network {
    pub(super) fn leases_of(&self, key: &NetworkKey, owner: &Owner) -> Vec<Lease> {
        let (generation, addrs) = &self.leases[owner];
        let subnet_index = |addr: IpAddr| {
            self.subnets
                .iter()
                .position(|subnet| subnet.subnet.net.contains(&addr))
                .unwrap()
        };
        let mut addrs = addrs.clone();
        addrs.sort_by_key(|addr| match owner.is_fixed() {
            true => (subnet_index(*addr), *addr),
            false => (usize::from(addr.is_ipv4() != self.is_ipv4_first()), *addr),
        });
        let lease = |addr: IpAddr| {
            Lease::new(
                key.clone(),
                owner.clone(),
                addr,
                self.subnets[subnet_index(addr)].subnet.net.prefix_len(),
                *generation,
            )
        };
        addrs.into_iter().map(lease).collect()
    }

    pub(super) fn is_ipv4_first(&self) -> bool {
        self.subnets[0].is_ipv4()
    }

    /// `outside` is the error for an address that is in no subnet.
    pub(super) fn check_free(
        &self,
        addr: IpAddr,
        outside: &'static str,
    ) -> Result<(), &'static str> {
        let subnet = self
            .subnets
            .iter()
            .find(|subnet| subnet.subnet.net.contains(&addr))
            .ok_or(outside)?;
        if is_unassignable(subnet.subnet.net, addr) {
            Err("Unassignable")
        } else if self.leases.values().any(|(_, addrs)| addrs.contains(&addr)) {
            Err("InUse")
        } else if subnet
            .quarantined
            .iter()
            .any(|(quarantined, _)| *quarantined == addr)
        {
            Err("Quarantined")
        } else {
            Ok(())
        }
    }

    /// The next free address of a subnet.
    pub(super) fn allocate(&mut self, index: usize) -> Option<IpAddr> {
        let SubnetModel { subnet, cursor, .. } = &self.subnets[index];
        let range = subnet.range.unwrap_or(subnet.net);
        let (low, high) = (bits(range.network()), bits(range.broadcast()));
        let found = (*cursor..=high)
            .chain(low..*cursor)
            .map(|bits| addr(range, bits))
            .find(|candidate| self.check_free(*candidate, "").is_ok())?;
        self.subnets[index].cursor = if bits(found) == high {
            low
        } else {
            bits(found) + 1
        };
        Some(found)
    }

    /// Adds a gateway or an auxiliary address to the last subnet.
    pub(super) fn add_fixed(
        &mut self,
        owner: Owner,
        addr: IpAddr,
        generation: u64,
        outside: &'static str,
    ) -> Result<(), &'static str> {
        if !self.subnets.last().unwrap().subnet.net.contains(&addr) {
            return Err(outside);
        }
        self.check_free(addr, outside)?;
        self.leases
            .entry(owner)
            .or_insert((generation, Vec::new()))
            .1
            .push(addr);
        Ok(())
    }
}

impl SubnetModel {
    pub(super) fn is_ipv4(&self) -> bool {
        self.subnet.net.addr().is_ipv4()
    }
}
