//! Assigns the addresses in the labels `virtual-ip` and `task-addresses`, and keeps other workloads off
//! them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use overlay_ipam::{AddressRequest, AddressState, Command as IpamCommand, Owner};

use super::address::{network_key, task_networks, vip_owner};
use super::invalid_argument;
use crate::object::{Service, Task};
use crate::spec::{FixedAddresses, NodeState};
use crate::table::Key;
use crate::{NetworkId, RequestError, ServiceId, State};

impl State {
    /// Checks the fixed addresses of a new or changed service against its networks and their users.
    pub(super) fn check_fixed_addresses(&self, service: &Service) -> Result<(), RequestError> {
        let fixed = FixedAddresses::of_service(&service.spec).map_err(invalid_argument)?;
        self.check_networks(
            service,
            FixedAddresses::VIRTUAL_IP_LABEL,
            &fixed.virtual_ips,
        )?;
        self.check_networks(service, FixedAddresses::TASKS_LABEL, &fixed.of_slot(1))?;

        let mut wanted = fixed.virtual_ips.clone();
        wanted.extend(fixed.by_slot().map(|(_, addr)| addr));
        self.check_outside_fixed_ranges(&wanted, Some(service.id))?;

        for (slot, addr) in fixed.by_slot() {
            if fixed.virtual_ips.contains(&addr) || !self.can_become_address_of(service, slot, addr)
            {
                let text = format!("the task address {addr} is not available; use another range");
                return Err(invalid_argument(text).for_docker_rpc(format!(
                    "label task-addresses: {addr} is not available; use another range, or see \"swarm-bin ipam explain {addr}\""
                )));
            }
        }
        Ok(())
    }

    /// Rejects addresses that are reserved for the replicas of any service but `except`.
    pub(super) fn check_outside_fixed_ranges(
        &self,
        wanted: &[IpAddr],
        except: Option<ServiceId>,
    ) -> Result<(), RequestError> {
        let services = self.services.find(&Key::FixedTaskAddresses);
        for service in services.filter(|service| Some(service.id) != except) {
            let ranges = service.spec.fixed_addresses().task_ranges;
            if let Some(addr) = wanted.iter().find(|addr| is_in(&ranges, **addr)) {
                let name = &service.spec.name;
                return Err(invalid_argument(format!(
                    "{addr} is among the task-addresses of service {name}"
                )));
            }
        }
        Ok(())
    }

    /// Tells the operator what to do if a task is waiting for an address held on a node that is down.
    pub(crate) fn fixed_address_obstacle(&self, task: &Task) -> Option<String> {
        let fixed = self.service(task.service_id)?.spec.fixed_addresses();

        fixed.of_slot(task.slot).into_iter().find_map(|addr| {
            let node = self.node(self.task_holding(addr)?.node_id?)?;

            // The command has the ID, because a node chooses its own name.
            let (name, id) = (node.display_name(), node.id);
            (node.status.state == NodeState::Down).then(|| format!(
                "{addr} may still be in use on {name}, which is down. Bring the node back. If it is gone for good, run \"docker node rm {id}\""
            ))
        })
    }

    fn task_holding(&self, addr: IpAddr) -> Option<&Task> {
        let AddressState::Leased {
            owner: Owner::Task(key),
            ..
        } = self.ipam.explain(addr).state
        else {
            return None;
        };
        self.tasks.get(&key.to_string().parse().ok()?)
    }

    /// Checks that each address is in one of the service's networks, with at most one address per network and IP
    /// version.
    fn check_networks(
        &self,
        service: &Service,
        label: &str,
        addresses: &[IpAddr],
    ) -> Result<(), RequestError> {
        let mut taken = BTreeSet::new();
        for &addr in addresses {
            let Some(network) = self.network_with(service, addr) else {
                let text = format!("{addr} is in no network of the service");
                return Err(invalid_argument(text).for_docker_rpc(format!(
                    "label {label}: {addr} is in no network of the service; create a network with --subnet, and attach the service to it"
                )));
            };
            if !taken.insert((network, addr.is_ipv4())) {
                return Err(invalid_argument(format!(
                    "label {label}: {addr} is the second entry for its network and IP version"
                )));
            }
        }
        Ok(())
    }

    /// Whether an address is free, will be soon, or already belongs to this replica.
    fn can_become_address_of(&self, service: &Service, slot: u64, addr: IpAddr) -> bool {
        if self.network_with(service, addr).is_none() {
            return false;
        }

        match self.task_holding(addr) {
            Some(task) => {
                !task.should_run() || (task.service_id == service.id && task.slot == slot)
            }
            None if self.removed_holder_of(addr).is_some() => true,
            None => matches!(
                self.ipam.explain(addr).state,
                AddressState::Free { .. } | AddressState::Quarantined { .. }
            ),
        }
    }

    /// The network of a service that contains an address. The ingress network does not count.
    fn network_with(&self, service: &Service, addr: IpAddr) -> Option<NetworkId> {
        task_networks(self, service)
            .into_iter()
            .map(|network| network.id)
            .find(|id| self.is_in_network(*id, addr))
    }

    pub(super) fn is_in_network(&self, network: NetworkId, addr: IpAddr) -> bool {
        let network = self
            .network(network)
            .filter(|network| !network.is_ingress());
        network.is_some_and(|network| {
            network
                .subnets
                .iter()
                .any(|subnet| subnet.net.contains(&addr))
        })
    }

    /// Returns the virtual IPs to request in a network, and makes them available. This changes the
    /// allocator, so the caller must restore it after an error.
    pub(super) fn prepare_fixed_vips(
        &mut self,
        service: &Service,
        network: NetworkId,
    ) -> Vec<IpAddr> {
        let mut wanted = service.spec.fixed_addresses().virtual_ips;
        wanted.retain(|addr| self.is_in_network(network, *addr));

        let present: Vec<IpAddr> = service
            .endpoint
            .virtual_ips
            .iter()
            .filter(|vip| vip.network == network)
            .map(|vip| vip.addr.addr())
            .collect();
        if wanted.iter().all(|addr| present.contains(addr)) {
            return wanted;
        }

        // Releasing drops the VIPs of both IP versions, so request the one that stays again.
        self.release(network, vip_owner(service.id));
        for addr in present {
            if wanted
                .iter()
                .all(|wanted| wanted.is_ipv4() != addr.is_ipv4())
            {
                wanted.push(addr);
            }
        }

        // A redeployed stack needs its VIP back immediately. Skipping the quarantine is safe, because
        // no frame is ever addressed to a VIP, so stale entries cannot misdirect traffic.
        for &addr in &wanted {
            self.reclaim_vip(network, addr);
            if let AddressState::Quarantined { release_seq, .. } = self.ipam.explain(addr).state {
                let network = network_key(network);
                self.apply_to_ipam(&IpamCommand::EndQuarantine {
                    network,
                    addr,
                    release_seq,
                });
            }
        }
        wanted
    }

    /// Keeps dynamic allocation out of all `task-addresses` ranges, even where no replica is running.
    pub(super) fn avoid_fixed_addresses(&self, requests: &mut [AddressRequest]) {
        let ranges = self.fixed_task_ranges();
        for request in requests {
            request.avoid.extend_from_slice(&ranges);
        }
    }

    /// Returns the `task-addresses` ranges of all services.
    pub(crate) fn fixed_task_ranges(&self) -> Vec<RangeInclusive<IpAddr>> {
        let services = self.services.find(&Key::FixedTaskAddresses);
        services
            .flat_map(|service| service.spec.fixed_addresses().task_ranges)
            .collect()
    }
}

impl Task {
    /// Whether one of its addresses is in one of these ranges.
    pub(crate) fn has_address_in(&self, ranges: &[RangeInclusive<IpAddr>]) -> bool {
        self.networks
            .iter()
            .flat_map(|interface| &interface.addresses)
            .any(|address| is_in(ranges, address.addr()))
    }
}

fn is_in(ranges: &[RangeInclusive<IpAddr>], addr: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(&addr))
}
