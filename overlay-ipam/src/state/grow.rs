//! Adds address space to an existing network.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    AddrPool, Ipam, IpamError, NetworkKey, Owner, OwnerKey, QuarantineClock, Reply, Subnet,
    SubnetRequest, addr_bits,
    state::{
        create::{SubnetPlan, range_in},
        leases::NewLease,
        subnet_state::SubnetState,
    },
};

/// How a network will grow.
pub(crate) enum Growth {
    /// The network already has the requested subnet.
    Unchanged,
    /// A subnet becomes larger.
    InPlace(Box<GrownSubnet>),
    /// An additional subnet is added.
    NewSubnet(SubnetPlan),
}

/// The enlarged replacement for a subnet.
pub(crate) struct GrownSubnet {
    index: usize,
    subnet: Subnet,
    pool: AddrPool,
    /// The amount to add to every offset, since the larger subnet may start at a lower address.
    shift: u128,
    /// New auxiliary addresses with their offsets.
    aux: Vec<(Owner, u128)>,
}

impl Ipam {
    pub(crate) fn grow(
        &mut self,
        key: &NetworkKey,
        request: &SubnetRequest,
    ) -> Result<Reply, IpamError> {
        let (id, _) = self.require(key)?;
        self.end_quarantines(id);

        match self.plan_grow(self.clock, key, request)? {
            Growth::Unchanged => {}
            Growth::NewSubnet(plan) => {
                self.commit_subnets(id, plan);
            }
            Growth::InPlace(grown) => self.commit_in_place(id, *grown),
        }
        Ok(Reply::Subnets(self.subnets(key).to_vec()))
    }

    pub(crate) fn plan_grow(
        &self,
        clock: QuarantineClock,
        key: &NetworkKey,
        request: &SubnetRequest,
    ) -> Result<Growth, IpamError> {
        let (_, network) = self.require(key)?;

        // If the requested prefix contains one of the network's subnets, that subnet grows in place.
        if let Some(named) = request.named_subnet() {
            let net = named.trunc();
            for (index, subnet) in network.subnets.iter().enumerate() {
                if subnet.net == net {
                    return Ok(Growth::Unchanged);
                }
                if net.contains(&subnet.net) {
                    return self.plan_in_place(clock, key, request, index, net);
                }
            }
        }

        let plan = self.plan_subnets(clock, key, std::slice::from_ref(request))?;
        Ok(Growth::NewSubnet(plan))
    }

    fn plan_in_place(
        &self,
        clock: QuarantineClock,
        key: &NetworkKey,
        request: &SubnetRequest,
        index: usize,
        net: IpNet,
    ) -> Result<Growth, IpamError> {
        let (_, network) = self.require(key)?;
        let (Some(old), Some(state), Some(old_pool)) = (
            network.subnets.get(index),
            network.subnet_states.get(index),
            network.pool_at(index, &clock),
        ) else {
            return Err(IpamError::NetworkNotFound {
                network: key.clone(),
            });
        };

        let subnet_pool = self.subnet_pool_at(clock);
        self.check_subnet(&subnet_pool, net, Some(old.net))
            .map_err(|error| error.with_next_free(&subnet_pool, net, &[]))?;

        // Running tasks have routes through the gateway, so it cannot change.
        if let Some(gateway) = request.gateway
            && gateway != old.gateway
        {
            return Err(if net.contains(&gateway) {
                IpamError::GatewayChange {
                    subnet: net,
                    gateway: old.gateway,
                }
            } else {
                IpamError::GatewayOutside {
                    gateway,
                    subnet: net,
                }
            });
        }

        let range = range_in(net, request.range.or(old.range))?;
        let pool = self.grown_pool(state, &old_pool, AddrPool::new(net, range)?)?;

        let given = request.subnet.filter(|given| *given != net);
        let mut grown = GrownSubnet {
            index,
            subnet: Subnet {
                net,
                gateway: old.gateway,
                normalised_from: given.or(old.normalised_from),
                range,
            },
            pool,
            shift: addr_bits::first(old.net) - addr_bits::first(net),
            aux: Vec::new(),
        };

        for (name, addr) in &request.aux {
            let owner = Owner::Aux(OwnerKey::new(name.as_str()));
            // A request may repeat the auxiliary addresses that the subnet already has.
            if self.holder(key, *addr).as_ref() != Some(&owner) {
                self.add_aux(&mut grown, key, name, *addr)?;
            }
        }

        Ok(Growth::InPlace(Box::new(grown)))
    }

    /// Copies leased and quarantined addresses from the old pool to the larger new one.
    fn grown_pool(
        &self,
        state: &SubnetState,
        old: &AddrPool,
        mut new: AddrPool,
    ) -> Result<AddrPool, IpamError> {
        let shift = addr_bits::first(old.net()) - addr_bits::first(new.net());
        for entry in state.leases().filter_map(|lease| self.leases.get(lease)) {
            let offset = entry.offset() + shift;
            if !new.claim_offset(offset) {
                // Every address of a /31 or /32 can be leased, but this one would become the larger
                // subnet's network or broadcast address.
                return Err(IpamError::Unassignable {
                    addr: new.addr(offset),
                    subnet: new.net(),
                });
            }
        }

        for (kind, offset, quarantine) in old.quarantines() {
            // This only fails if the address has become unassignable, which makes its quarantine
            // moot.
            new.restore_quarantine(offset + shift, kind, quarantine);
        }
        new.set_cursor(old.cursor() + shift);
        Ok(new)
    }

    fn add_aux(
        &self,
        grown: &mut GrownSubnet,
        key: &NetworkKey,
        name: &str,
        addr: IpAddr,
    ) -> Result<(), IpamError> {
        let GrownSubnet {
            subnet, pool, aux, ..
        } = grown;
        let Some(offset) = pool.offset(addr) else {
            return Err(IpamError::AuxOutside {
                name: name.to_owned(),
                addr,
                subnet: subnet.net,
            });
        };
        if pool.is_unassignable(offset) {
            return Err(IpamError::Unassignable {
                addr,
                subnet: subnet.net,
            });
        }

        // The claim fails for both leased and quarantined addresses. The rest only works out which error to report.
        let quarantine = pool.quarantine(offset);
        if pool.claim_offset(offset) {
            aux.push((Owner::Aux(OwnerKey::new(name)), offset));
            return Ok(());
        }

        let network = key.clone();
        let next_free = pool.next_free(&[]).map(|offset| pool.addr(offset));
        if let Some(quarantine) = quarantine {
            let free_at_ms = quarantine.free_at_ms;
            return Err(IpamError::Quarantined {
                network,
                addr,
                free_at_ms,
                next_free,
            });
        }

        // The holder is either an earlier auxiliary address of this request or an existing lease.
        let in_request = aux
            .iter()
            .find(|(_, other)| *other == offset)
            .map(|(owner, _)| owner.clone());
        let holder = in_request
            .or_else(|| self.holder(key, addr))
            .unwrap_or(Owner::Gateway);
        Err(IpamError::InUse {
            network,
            addr,
            holder,
            next_free,
        })
    }

    fn commit_in_place(&mut self, id: u32, grown: GrownSubnet) {
        let GrownSubnet {
            index,
            subnet,
            pool,
            shift,
            aux,
        } = grown;
        let subnet_index = u16::try_from(index).unwrap_or(u16::MAX);
        let net = subnet.net;

        let Some(network) = self.network_mut(id) else {
            return;
        };
        let Some(old_subnet) = network.subnets.get_mut(index) else {
            return;
        };
        let old_net = std::mem::replace(old_subnet, subnet).net;
        let Some(state) = network.subnet_states.get_mut(index) else {
            return;
        };
        let old_state = std::mem::replace(state, SubnetState::new(pool));

        self.subnet_pool.release(old_net);
        self.claim_subnet(id, net);

        // Leases store offsets, which change if the subnet now begins at a lower address.
        for lease in old_state.leases() {
            let Some(entry) = self.leases.get(lease).copied() else {
                continue;
            };
            let offset = entry.offset() + shift;
            self.leases.set_offset(lease, offset);
            if let Some(state) = self.subnet_state_mut(id, subnet_index) {
                state.insert_lease(offset, lease, entry.is_fixed());
            }
        }

        if !aux.is_empty() {
            self.generation = self.generation.saturating_add(1);
        }
        for (owner, offset) in aux {
            let lease = NewLease {
                network: id,
                subnet: subnet_index,
                offset,
                generation: self.generation,
            };
            self.insert_lease(&owner, lease);
        }
    }
}
