//! New subnets: planned without changes, then committed.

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
        let default = [SubnetRequest::default()];
        self.plan_subnets(
            clock,
            network,
            if requests.is_empty() {
                &default
            } else {
                requests
            },
        )
    }

    /// Plans subnets for a new or existing network.
    pub(crate) fn plan_subnets(
        &self,
        clock: QuarantineClock,
        network: &NetworkKey,
        requests: &[SubnetRequest],
    ) -> Result<SubnetPlan, IpamError> {
        if self.subnets(network).len() + requests.len() > usize::from(u16::MAX) {
            return Err(IpamError::TooManySubnets {
                network: network.clone(),
            });
        }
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
        for FixedAddress {
            owner,
            subnet,
            offset,
        } in plan.fixed
        {
            let subnet = u16::try_from(before + subnet).unwrap_or(u16::MAX); // `plan_subnets` checks the number
            self.insert_lease(
                &owner,
                NewLease {
                    network: id,
                    subnet,
                    offset,
                    generation: self.generation,
                },
            );
        }
        subnets
    }

    /// Assigns a subnet to a network. A subnet that was requested by name can be in quarantine.
    pub(crate) fn claim_subnet(&mut self, id: u32, net: IpNet) {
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
        let planned: Vec<IpNet> = plan.subnets.iter().map(|subnet| subnet.net).collect();
        let (ip_version, len) = match request.subnet {
            None => (request.ip_version(), None),
            Some(any) if any.network().is_unspecified() => (
                Some(IpVersion::of(any)),
                Some(any.prefix_len()).filter(|len| *len > 0),
            ),
            Some(named) => {
                let net = named.trunc();
                let overlapping = planned
                    .iter()
                    .find(|planned| addr_bits::overlap(**planned, net));
                let result = match overlapping {
                    Some(subnet) => Err(IpamError::SubnetOverlap {
                        requested: net,
                        network: network.clone(),
                        subnet: *subnet,
                        next_free: None,
                    }),
                    None => self.check_subnet(pool, net, None),
                };
                return match result {
                    Ok(()) => Ok(net),
                    Err(error) => Err(error.with_next_free(pool, net, &planned)),
                };
            }
        };
        pool.find_free(ip_version, len, &planned)
            .ok_or_else(|| self.pools_exhausted(clock, ip_version, len))
    }

    /// Checks a subnet that was requested by name. It may contain `grown_from`, the subnet that it
    /// replaces.
    pub(crate) fn check_subnet(
        &self,
        pool: &SubnetPool,
        requested: IpNet,
        grown_from: Option<IpNet>,
    ) -> Result<(), IpamError> {
        check_purpose(requested)?;
        let overlapping = pool.overlapping_networks(requested);
        for (subnet, id) in overlapping.filter(|(subnet, _)| Some(*subnet) != grown_from) {
            // A quarantined subnet can be requested by name.
            if let Some(holder) = self.network(id).filter(|_| id != NO_NETWORK) {
                let network = holder.key.clone();
                return Err(IpamError::SubnetOverlap {
                    requested,
                    network,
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
        let subnets = self
            .networks
            .iter()
            .flatten()
            .flat_map(|network| &network.subnets);
        let mut quarantined = self
            .quarantined_subnets
            .pending(&clock)
            .filter(|(net, _)| IpVersion::of(*net) == ip_version)
            .peekable();
        IpamError::PoolsExhausted {
            ip_version,
            prefix_len,
            in_use: subnets
                .filter(|subnet| IpVersion::of(subnet.net) == ip_version)
                .count(),
            free_at_ms: quarantined
                .peek()
                .map(|(_, quarantine)| quarantine.free_at_ms),
            quarantined: quarantined.count(),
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
        let mut pool = AddrPool::new(net, range);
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
            self.claim_fixed(
                network,
                &mut pool,
                Owner::Aux(OwnerKey::new(name.as_str())),
                offset,
            )?;
        }
        let gateway = match request.gateway {
            Some(gateway) => gateway,
            None => self.allocate_gateway(network, &mut pool)?,
        };
        let named = request
            .subnet
            .filter(|named| !named.network().is_unspecified());
        let normalised_from = named.filter(|named| *named != net);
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
        let subnet = self.pools.len();
        if !pool.claim_offset(offset) {
            let holder = self
                .fixed
                .iter()
                .find(|fixed| (fixed.subnet, fixed.offset) == (subnet, offset));
            let holder = holder.map_or(Owner::Gateway, |fixed| fixed.owner.clone());
            let next_free = pool.next_free().map(|offset| pool.addr(offset));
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
        if let Some(offset) = pool.allocate_offset() {
            self.fixed.push(FixedAddress {
                owner: Owner::Gateway,
                subnet: self.pools.len(),
                offset,
            });
            return Ok(pool.addr(offset));
        }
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

/// The range without host bits.
pub(crate) fn range_in(net: IpNet, range: Option<IpNet>) -> Result<Option<IpNet>, IpamError> {
    match range.map(|range| range.trunc()) {
        Some(range) if !net.contains(&range) => Err(IpamError::RangeOutside { range, subnet: net }),
        range => Ok(range),
    }
}

impl SubnetRequest {
    /// The IP version of the range, the gateway or an auxiliary address.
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
