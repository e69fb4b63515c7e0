//! Creates subnets in two phases: a fallible plan that changes nothing, then a commit that cannot
//! fail.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    AddrPool, IpVersion, Ipam, IpamError, NetworkKey, Owner, OwnerKey, QuarantineClock, Reply,
    Subnet, SubnetPool, SubnetRequest, addr_bits,
    state::{
        ipam::{NO_NETWORK, check_purpose},
        leases::NewLease,
        network::Network,
        subnet_state::SubnetState,
    },
};

/// Planned subnets with their gateways and auxiliary addresses.
#[derive(Default)]
pub(crate) struct SubnetPlan {
    subnets: Vec<Subnet>,
    /// One for each of `subnets`.
    pools: Vec<AddrPool>,
    fixed: Vec<FixedAddress>,
}

/// A gateway or auxiliary address.
struct FixedAddress {
    owner: Owner,
    /// Index of the subnet.
    subnet: usize,
    offset: u128,
}

impl Ipam {
    pub(crate) fn create_network(
        &mut self,
        network: &NetworkKey,
        requests: &[SubnetRequest],
    ) -> Result<Reply, IpamError> {
        let plan = self.plan_create(self.clock, network, requests)?;
        let id = self.insert_network(Network::new(network.clone()));
        Ok(Reply::Subnets(self.commit_subnets(id, plan)))
    }

    pub(crate) fn plan_create(
        &self,
        clock: QuarantineClock,
        network: &NetworkKey,
        requests: &[SubnetRequest],
    ) -> Result<SubnetPlan, IpamError> {
        if self.network_ids.contains_key(network) {
            return Err(IpamError::NetworkExists {
                network: network.clone(),
            });
        }

        if requests.is_empty() {
            return self.plan_subnets(clock, network, &[SubnetRequest::default()]);
        }
        self.plan_subnets(clock, network, requests)
    }

    /// Plans subnets for a new or existing network.
    pub(crate) fn plan_subnets(
        &self,
        clock: QuarantineClock,
        network: &NetworkKey,
        requests: &[SubnetRequest],
    ) -> Result<SubnetPlan, IpamError> {
        // A lease stores the index of its subnet in 16 bits.
        if self.subnets(network).len() + requests.len() > usize::from(u16::MAX) {
            return Err(IpamError::TooManySubnets {
                network: network.clone(),
            });
        }

        // Plan against the pool as of `clock`, in which subnets whose quarantine has expired are free again.
        let pool = self.subnet_pool_at(clock);
        let mut plan = SubnetPlan::default();
        for request in requests {
            let net = self.choose_subnet(clock, &pool, network, request, &plan)?;
            plan.add(network, request, net)?;
        }
        Ok(plan)
    }

    /// Adds the subnets to the network and returns all its subnets.
    pub(crate) fn commit_subnets(&mut self, id: u32, plan: SubnetPlan) -> Vec<Subnet> {
        for subnet in &plan.subnets {
            self.claim_subnet(id, subnet.net);
        }
        self.generation = self.generation.saturating_add(1);

        let Some(network) = self.network_mut(id) else {
            return Vec::new();
        };
        let before = network.subnets.len();
        network.subnets.extend(plan.subnets);
        network
            .subnet_states
            .extend(plan.pools.into_iter().map(SubnetState::new));
        let subnets = network.subnets.clone();

        for fixed in plan.fixed {
            let lease = NewLease {
                network: id,
                // `plan_subnets` has checked that this fits.
                subnet: u16::try_from(before + fixed.subnet).unwrap_or(u16::MAX),
                offset: fixed.offset,
                generation: self.generation,
            };
            self.insert_lease(&fixed.owner, lease);
        }

        subnets
    }

    /// Assigns a subnet to a network, overriding any quarantine if it was requested explicitly.
    pub(crate) fn claim_subnet(&mut self, id: u32, net: IpNet) {
        // The plan has ruled out an overlap with other networks, so only quarantined subnets
        // remain.
        let quarantined: Vec<IpNet> = self.subnet_pool.overlapping(net).collect();
        for old in quarantined {
            self.subnet_pool.release(old);
            self.quarantined_subnets.retain(|net| *net != old);
        }
        self.subnet_pool.claim_for(net, id);
    }

    /// Records the lease of an address that is allocated in its pool.
    pub(crate) fn insert_lease(&mut self, owner: &Owner, lease: NewLease) -> u32 {
        let id = self.leases.insert(owner, lease);
        if let Some(subnet) = self.subnet_state_mut(lease.network, lease.subnet) {
            subnet.insert_lease(lease.offset, id, owner.is_fixed());
        }
        id
    }

    fn choose_subnet(
        &self,
        clock: QuarantineClock,
        pool: &SubnetPool,
        network: &NetworkKey,
        request: &SubnetRequest,
        plan: &SubnetPlan,
    ) -> Result<IpNet, IpamError> {
        // Subnets planned earlier in this command are not in the pool yet, so they have to be avoided separately.
        let planned: Vec<IpNet> = plan.subnets.iter().map(|subnet| subnet.net).collect();

        if let Some(named) = request.named_subnet() {
            let net = named.trunc();
            return match self.check_named_subnet(pool, network, net, &planned) {
                Ok(()) => Ok(net),
                Err(error) => Err(error.with_next_free(pool, net, &planned)),
            };
        }

        // A prefix like 0.0.0.0/26 asks for any subnet with that IP version and length, and /0
        // leaves the length to the pool.
        let (ip_version, len) = match request.subnet {
            None => (request.ip_version(), None),
            Some(any) if any.prefix_len() == 0 => (Some(IpVersion::of(any)), None),
            Some(any) => (Some(IpVersion::of(any)), Some(any.prefix_len())),
        };
        pool.find_free(ip_version, len, &planned)
            .ok_or_else(|| self.pools_exhausted(clock, ip_version, len))
    }

    /// Like [`check_subnet`](Self::check_subnet), but also checks against the other subnets in the
    /// same command.
    fn check_named_subnet(
        &self,
        pool: &SubnetPool,
        network: &NetworkKey,
        requested: IpNet,
        planned: &[IpNet],
    ) -> Result<(), IpamError> {
        for subnet in planned {
            if addr_bits::overlap(*subnet, requested) {
                return Err(IpamError::SubnetOverlap {
                    requested,
                    network: network.clone(),
                    subnet: *subnet,
                    next_free: None,
                });
            }
        }
        self.check_subnet(pool, requested, None)
    }

    /// Checks that an explicitly requested subnet is available. It may overlap `grown_from`, which
    /// it replaces.
    pub(crate) fn check_subnet(
        &self,
        pool: &SubnetPool,
        requested: IpNet,
        grown_from: Option<IpNet>,
    ) -> Result<(), IpamError> {
        check_purpose(requested)?;

        for (subnet, id) in pool.overlapping_networks(requested) {
            // An explicit request overrides a quarantine.
            if id == NO_NETWORK || Some(subnet) == grown_from {
                continue;
            }
            if let Some(holder) = self.network(id) {
                return Err(IpamError::SubnetOverlap {
                    requested,
                    network: holder.key.clone(),
                    subnet,
                    next_free: None,
                });
            }
        }

        match self.overlapping_exclusion(requested, grown_from) {
            Some((node, route)) => Err(IpamError::RouteOverlap {
                requested,
                node: node.clone(),
                route,
                next_free: None,
            }),
            None => Ok(()),
        }
    }

    fn pools_exhausted(
        &self,
        clock: QuarantineClock,
        ip_version: Option<IpVersion>,
        prefix_len: Option<u8>,
    ) -> IpamError {
        let ip_version = ip_version.unwrap_or(IpVersion::V4);
        let in_use = self
            .networks
            .iter()
            .flatten()
            .flat_map(|network| &network.subnets)
            .filter(|subnet| IpVersion::of(subnet.net) == ip_version)
            .count();

        let mut quarantined = self
            .quarantined_subnets
            .pending(&clock)
            .filter(|(net, _)| IpVersion::of(*net) == ip_version)
            .peekable();
        let free_at_ms = quarantined
            .peek()
            .map(|(_, quarantine)| quarantine.free_at_ms);

        IpamError::PoolsExhausted {
            ip_version,
            prefix_len,
            in_use,
            quarantined: quarantined.count(),
            free_at_ms,
        }
    }
}

impl SubnetPlan {
    fn add(
        &mut self,
        network: &NetworkKey,
        request: &SubnetRequest,
        net: IpNet,
    ) -> Result<(), IpamError> {
        let range = range_in(net, request.range)?;
        let mut pool = AddrPool::new(net, range)?;

        if let Some(gateway) = request.gateway {
            let offset = pool.offset(gateway).ok_or(IpamError::GatewayOutside {
                gateway,
                subnet: net,
            })?;
            self.claim_fixed(network, &mut pool, Owner::Gateway, offset)?;
        }

        for (name, addr) in &request.aux {
            let Some(offset) = pool.offset(*addr) else {
                return Err(IpamError::AuxOutside {
                    name: name.clone(),
                    addr: *addr,
                    subnet: net,
                });
            };
            let owner = Owner::Aux(OwnerKey::new(name.as_str()));
            self.claim_fixed(network, &mut pool, owner, offset)?;
        }

        // The default gateway is chosen last, so that it does not take an auxiliary address.
        let gateway = match request.gateway {
            Some(gateway) => gateway,
            None => self.allocate_gateway(network, &mut pool)?,
        };

        let normalised_from = request.named_subnet().filter(|named| *named != net);
        self.subnets.push(Subnet {
            net,
            gateway,
            normalised_from,
            range,
        });
        self.pools.push(pool);
        Ok(())
    }

    fn claim_fixed(
        &mut self,
        network: &NetworkKey,
        pool: &mut AddrPool,
        owner: Owner,
        offset: u128,
    ) -> Result<(), IpamError> {
        let addr = pool.addr(offset);
        if pool.is_unassignable(offset) {
            return Err(IpamError::Unassignable {
                addr,
                subnet: pool.net(),
            });
        }

        // This subnet's pool is only pushed once it is complete, so its index is the current length.
        let subnet = self.pools.len();
        if !pool.claim_offset(offset) {
            let holder = self
                .fixed
                .iter()
                .find(|fixed| fixed.subnet == subnet && fixed.offset == offset)
                .map_or(Owner::Gateway, |fixed| fixed.owner.clone());
            let next_free = pool.next_free(&[]).map(|offset| pool.addr(offset));
            return Err(IpamError::InUse {
                network: network.clone(),
                addr,
                holder,
                next_free,
            });
        }

        self.fixed.push(FixedAddress {
            owner,
            subnet,
            offset,
        });
        Ok(())
    }

    fn allocate_gateway(
        &mut self,
        network: &NetworkKey,
        pool: &mut AddrPool,
    ) -> Result<IpAddr, IpamError> {
        if let Some(offset) = pool.allocate_offset(&[]) {
            self.fixed.push(FixedAddress {
                owner: Owner::Gateway,
                subnet: self.pools.len(),
                offset,
            });
            return Ok(pool.addr(offset));
        }

        // Nothing has been leased yet, so whatever is in use is an auxiliary address and counts as reserved.
        let usage = pool.usage(&QuarantineClock::default());
        Err(IpamError::AddressesExhausted {
            network: network.clone(),
            ip_version: IpVersion::of(pool.net()),
            in_use: 0,
            quarantined: 0,
            reserved: usage.reserved + usage.in_use,
            outside_range: usage.free - usage.available,
            free_at_ms: None,
        })
    }
}

/// Clears the range's host bits and checks that it lies within `net`.
pub(crate) fn range_in(net: IpNet, range: Option<IpNet>) -> Result<Option<IpNet>, IpamError> {
    match range.map(|range| range.trunc()) {
        Some(range) if !net.contains(&range) => Err(IpamError::RangeOutside { range, subnet: net }),
        range => Ok(range),
    }
}

impl SubnetRequest {
    /// The requested subnet, unless the request leaves the choice to the pool.
    pub(crate) fn named_subnet(&self) -> Option<IpNet> {
        self.subnet.filter(|net| !net.network().is_unspecified())
    }

    /// Infers the IP version from the range, the gateway or an auxiliary address.
    fn ip_version(&self) -> Option<IpVersion> {
        let addr = self.gateway.or_else(|| self.aux.values().next().copied());
        self.range
            .map(IpVersion::of)
            .or_else(|| addr.map(addr_bits::ip_version))
    }
}

impl IpamError {
    /// Adds the lowest free subnet of the same length to an overlap error.
    pub(crate) fn with_next_free(
        mut self,
        pool: &SubnetPool,
        requested: IpNet,
        avoid: &[IpNet],
    ) -> Self {
        if let Self::SubnetOverlap { next_free, .. } | Self::RouteOverlap { next_free, .. } =
            &mut self
        {
            *next_free = pool.find_free(
                Some(IpVersion::of(requested)),
                Some(requested.prefix_len()),
                avoid,
            );
        }
        self
    }
}
