//! One network, its endpoints and the tables derived from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::IpAddr,
    sync::Arc,
};

use overlay_lb::swarm::{self, View};
use overlay_linux::link::RemoteEndpoint;

use super::error::UpdateError;
use crate::{
    Endpoint, HostId, Network, NetworkId, Service, ServiceId, WorkloadId,
    model::tables::{self, FloodList, Members, RemoteEndpoints, VirtualIps},
};

#[derive(Clone, Debug)]
pub(super) struct NetworkState {
    pub(super) network: Network,
    pub(super) endpoints: BTreeMap<WorkloadId, Endpoint>,
    /// The endpoints that are not gone, by name, VIP and port.
    pub(super) view: View,
    /// The FDB and neighbour entries for the endpoints of other hosts.
    pub(super) remote: RemoteEndpoints,
    pub(super) flood_list: FloodList,
    /// Whether it has ever had an endpoint on another host.
    pub(super) needs_tunnel: bool,
    /// Empty in the ingress network.
    pub(super) members: Members,
    /// The number of entries in `remote` for each VTEP of the flood list.
    entries_per_vtep: BTreeMap<IpAddr, usize>,
    pub(super) vips: VirtualIps,
    /// VIPs whose entry in `vips` is out of date until the end of the update.
    pub(super) changed_vips: BTreeSet<IpAddr>,
}

impl NetworkState {
    pub(super) fn new(id: &NetworkId, network: Network, this_host: &HostId) -> Self {
        Self {
            view: View::default()
                .named(dns_name(id, &network))
                .seen_from(this_host.as_str()),
            members: Members::default(),
            network,
            endpoints: BTreeMap::new(),
            remote: RemoteEndpoints::default(),
            flood_list: FloodList::default(),
            needs_tunnel: false,
            entries_per_vtep: BTreeMap::new(),
            vips: VirtualIps::default(),
            changed_vips: BTreeSet::new(),
        }
    }

    pub(super) fn set_network(&mut self, id: &NetworkId, network: Network) {
        self.view = mem::take(&mut self.view).named(dns_name(id, &network));
        self.network = network;
    }

    /// Gives a service its names and VIPs, if it is in this network.
    pub(super) fn add_service(&mut self, network: &NetworkId, id: &ServiceId, service: &Service) {
        if !service.networks().contains(network) {
            return;
        }

        let mut entry = swarm::Service::new(&service.name);
        entry.stack.clone_from(&service.stack);
        entry.aliases = service.aliases.get(network).cloned().unwrap_or_default();

        // A removed service has its VIPs only through its last members.
        if !service.is_removed {
            entry.vips = service.vips.get(network).cloned().unwrap_or_default();
        }
        self.changed_vips.extend(&entry.vips);
        self.view.insert_service(id.as_str(), entry);
    }

    pub(super) fn remove_service(&mut self, id: &ServiceId) {
        if let Some(service) = self.view.remove_service(id.as_str()) {
            self.changed_vips.extend(service.vips);
        }
    }

    /// Checks that an interface or a service may have this address.
    pub(super) fn check_address(&self, id: &NetworkId, addr: IpAddr) -> Result<(), UpdateError> {
        if self.network.with_prefix_len(addr).is_none() {
            let network = id.clone();
            return Err(UpdateError::OutsideOfSubnets { addr, network });
        }
        if self.network.is_reserved(addr) {
            let network = id.clone();
            return Err(UpdateError::ReservedAddress { addr, network });
        }
        Ok(())
    }

    /// Adds or removes a remote address. A VTEP stays in the flood list as long as it has at least one.
    pub(super) fn set_remote(&mut self, entry: RemoteEndpoint, is_present: bool) {
        if self.remote.get(&entry).is_some() == is_present {
            return;
        }
        self.remote.set(entry, is_present.then_some(()));

        let count = self.entries_per_vtep.entry(entry.vtep).or_default();
        if is_present {
            *count += 1;
            self.flood_list.set(entry.vtep, Some(()));
            return;
        }

        *count -= 1;
        if *count == 0 {
            self.entries_per_vtep.remove(&entry.vtep);
            self.flood_list.set(entry.vtep, None);
        }
    }

    /// Computes the backends of the changed VIPs.
    pub(super) fn update_vips(&mut self) {
        for vip in mem::take(&mut self.changed_vips) {
            let backends = self.view.virtual_ip(vip).map(Arc::new);
            self.vips.set(vip, backends);
        }
    }

    /// Whether an FDB entry, a name, a VIP or a policy contains the address.
    pub(super) fn uses_address(&self, ip: IpAddr) -> bool {
        tables::remote_with_ip(&self.remote, ip).next().is_some()
            || tables::members_with_ip(&self.members, ip).next().is_some()
            || self.view.contains_address(ip)
    }
}

fn dns_name<'a>(id: &'a NetworkId, network: &'a Network) -> &'a str {
    network.name.as_deref().unwrap_or(id.as_str())
}
