//! Releases networks and leases, putting their subnets and addresses into quarantine.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    Ipam, IpamError, NetworkKey, Owner,
    state::{ipam::NO_NETWORK, leases::LeaseEntry, subnet_state::SubnetState},
};

impl Ipam {
    pub(crate) fn delete_network(&mut self, key: &NetworkKey) -> Result<(), IpamError> {
        let (id, network) = self.require(key)?;
        let leases: Vec<u32> = network
            .subnet_states
            .iter()
            .flat_map(SubnetState::leases)
            .collect();
        let nets: Vec<IpNet> = network.subnets.iter().map(|subnet| subnet.net).collect();

        // There is no need to quarantine the addresses, because the whole subnet will be.
        for lease in leases {
            self.leases.remove(lease);
        }

        self.network_ids.remove(key);
        if let Some(entry) = usize::try_from(id)
            .ok()
            .and_then(|id| self.networks.get_mut(id))
        {
            *entry = None;
        }
        self.free_ids.push(id);

        // A quarantined subnet stays in the pool without a network, so that it cannot be allocated
        // yet.
        let quarantine = self.subnet_quarantine();
        for net in nets {
            match quarantine {
                Some(quarantine) => {
                    self.subnet_pool.reassign(net, NO_NETWORK);
                    self.quarantined_subnets.push(net, quarantine);
                }
                None => {
                    self.subnet_pool.release(net);
                }
            }
        }
        self.count_release();
        Ok(())
    }

    pub(crate) fn release(&mut self, network: &NetworkKey, owner: &Owner, generation: u64) {
        if owner.is_fixed() {
            return;
        }
        let Some((id, _)) = self.find(network) else {
            return;
        };
        let Some(owner) = self.leases.pack(owner) else {
            return;
        };

        let mut released = false;
        loop {
            let next = self
                .leases
                .of_owner_in(id, owner)
                .next()
                .map(|(lease, entry)| (lease, *entry));
            let Some((lease, entry)) = next else { break };

            // A delayed release must not cancel a newer lease of the same owner.
            if entry.generation != generation {
                break;
            }
            self.release_lease(lease, &entry);
            released = true;
        }

        if released {
            self.count_release();
        }
    }

    pub(crate) fn release_owner(&mut self, owner: &Owner) {
        if owner.is_fixed() {
            return;
        }
        let Some(owner) = self.leases.pack(owner) else {
            return;
        };

        let mut released = false;
        loop {
            let next = self
                .leases
                .of_owner(owner)
                .next()
                .map(|(lease, entry)| (lease, *entry));
            let Some((lease, entry)) = next else { break };
            self.release_lease(lease, &entry);
            released = true;
        }

        if released {
            self.count_release();
        }
    }

    pub(crate) fn end_quarantine(&mut self, network: &NetworkKey, addr: IpAddr, release_seq: u64) {
        let Some((id, _)) = self.find(network) else {
            return;
        };
        let Some(network) = self.network_mut(id) else {
            return;
        };

        for subnet in &mut network.subnet_states {
            if let Some(offset) = subnet.offset(addr) {
                subnet.pool.end_quarantine(offset, release_seq);
            }
        }
    }

    fn release_lease(&mut self, id: u32, entry: &LeaseEntry) {
        let kind = entry.address_kind();
        let quarantine = self.address_quarantine(kind);
        if let Some(subnet) = self.subnet_state_mut(entry.network, entry.subnet) {
            subnet.remove_lease(entry.offset(), entry.is_fixed());
            subnet.pool.release_offset(entry.offset(), kind, quarantine);
        }
        self.leases.remove(id);
    }
}
