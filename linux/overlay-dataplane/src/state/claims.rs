//! Finds contradictions between objects: two that have the same address, for example.
//!
//! The `set_` methods accept those, because a control plane usually passes through them. When an
//! address moves to another host, the new endpoint may well arrive before the old one is removed.
//! Instead, each object claims the values that must be unique, and the end of an update examines
//! only the values whose claims have changed. So the cost does not depend on the cluster's size.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, Ipv4Addr},
};

use super::{
    State,
    error::{Refusal, Resource, UpdateError},
};
use crate::{
    Endpoint, Host, Interface, MacAddr, Network, NetworkId, ObjectId, PublishedPort, Service,
    Workload, WorkloadId,
};

/// An index from each resource to the objects that claim it.
#[derive(Clone, Debug, Default)]
pub(super) struct Claims {
    /// The owners are sorted, so that the same description always reports the same conflicting pair.
    owners: BTreeMap<Resource, Vec<ObjectId>>,
    /// The network in which the hosts have claimed their ingress addresses.
    ingress: Option<NetworkId>,
    /// Resources whose entry in `contradicted` is out of date until the end of the update.
    changed: Vec<Resource>,
    contradicted: BTreeSet<Resource>,
    /// Likewise for `disagreeing`.
    changed_workloads: BTreeSet<WorkloadId>,
    /// The local workloads that disagree with their own endpoints.
    disagreeing: BTreeSet<WorkloadId>,
}

impl Claims {
    pub(super) fn add(&mut self, owner: &ObjectId, resources: Vec<Resource>) {
        self.note_owner(owner);
        for resource in resources {
            let entry = self.owners.entry(resource.clone());
            let owners = entry.or_insert_with(|| Vec::with_capacity(1));
            owners.insert(owners.partition_point(|other| other < owner), owner.clone());
            self.changed.push(resource);
        }
    }

    pub(super) fn remove(&mut self, owner: &ObjectId, resources: Vec<Resource>) {
        self.note_owner(owner);
        for resource in resources {
            let Some(owners) = self.owners.get_mut(&resource) else {
                continue;
            };
            if let Ok(position) = owners.binary_search(owner) {
                owners.remove(position);
            }
            if owners.is_empty() {
                self.owners.remove(&resource);
            }
            self.changed.push(resource);
        }
    }

    fn note_owner(&mut self, owner: &ObjectId) {
        if let ObjectId::Workload(id) | ObjectId::Endpoint(id) = owner {
            self.changed_workloads.insert(id.clone());
        }
    }

    /// The ingress network as of the last update.
    pub(super) const fn ingress(&self) -> Option<&NetworkId> {
        self.ingress.as_ref()
    }

    /// The local workloads with an interface in a network.
    pub(super) fn workloads_in(&self, id: &NetworkId) -> Vec<WorkloadId> {
        let [first, last] =
            [[0; 6], [0xff; 6]].map(|mac| Resource::Mac(id.clone(), MacAddr::new(mac)));

        let mut workloads = Vec::new();
        for owner in self
            .owners
            .range(first..=last)
            .flat_map(|(_, owners)| owners)
        {
            if let ObjectId::Workload(id) = owner {
                workloads.push(id.clone());
            }
        }
        workloads
    }

    pub(super) fn owners(&self, resource: &Resource) -> &[ObjectId] {
        self.owners.get(resource).map_or(&[], Vec::as_slice)
    }

    /// Marks all of a network's addresses for re-examination after its subnets have changed.
    pub(super) fn note_changed_subnets(&mut self, id: &NetworkId) {
        // Resources sort by network and then by address, and 0.0.0.0 is the lowest address.
        let first = Resource::Address(id.clone(), Ipv4Addr::UNSPECIFIED.into());
        let following = self.owners.range(first..).map(|(resource, _)| resource);
        let addresses = following.take_while(
            |resource| matches!(resource, Resource::Address(network, _) if network == id),
        );
        self.changed.extend(addresses.cloned());
    }

    /// A host that is down claims no VTEP, because its replacement often takes over the address.
    pub(super) fn of_host(&self, host: &Host) -> Vec<Resource> {
        let mut resources = Vec::new();
        if !host.is_down {
            resources.push(Resource::Vtep(host.vtep));
        }
        if let (Some(network), Some(addr)) = (&self.ingress, host.ingress_addr) {
            resources.push(Resource::Address(network.clone(), addr.into()));
        }
        resources
    }
}

pub(super) fn of_network(network: &Network) -> Vec<Resource> {
    vec![Resource::Vni(network.vni)]
}

pub(super) fn of_service(service: &Service) -> Vec<Resource> {
    let mut resources: Vec<_> = ports(&service.ports).collect();
    for (network, vips) in &service.vips {
        resources.extend(addresses(network, vips));
    }
    resources
}

pub(super) fn of_interface(interface: &Interface) -> Vec<Resource> {
    let mac = Resource::Mac(interface.network.clone(), interface.mac);
    addresses(&interface.network, &interface.addresses)
        .chain([mac])
        .collect()
}

pub(super) fn of_workload(workload: &Workload) -> Vec<Resource> {
    let of_interfaces = workload.interfaces.iter().flat_map(of_interface);
    of_interfaces.chain(ports(&workload.host_ports)).collect()
}

fn addresses(network: &NetworkId, addresses: &[IpAddr]) -> impl Iterator<Item = Resource> {
    addresses
        .iter()
        .map(|addr| Resource::Address(network.clone(), *addr))
}

fn ports(ports: &[PublishedPort]) -> impl Iterator<Item = Resource> {
    ports.iter().map(|port| Resource::Port(port.key()))
}

impl State {
    /// The contradictions in the description, as of the end of the last update.
    pub(crate) fn contradictions(&self) -> impl Iterator<Item = Refusal> {
        let workloads = self.claims.disagreeing.iter();
        self.claims
            .contradicted
            .iter()
            .filter_map(|resource| self.examine(resource))
            .chain(
                workloads
                    .clone()
                    .filter_map(|id| self.endpoint_mismatch(id)),
            )
            .chain(workloads.filter_map(|id| self.escaped_policy(id)))
    }

    /// Objects to a local workload that would escape a service's policy, because only its endpoints name the service.
    fn escaped_policy(&self, id: &WorkloadId) -> Option<Refusal> {
        let workload = self
            .workload(id)
            .filter(|workload| workload.access.is_none())?;
        let service = workload
            .interfaces
            .iter()
            .filter_map(|interface| self.endpoint(id, &interface.network)?.service.as_ref())
            .filter(|service| workload.service.as_ref() != Some(service))
            .find(|service| {
                self.services
                    .get(*service)
                    .is_some_and(|state| !state.service.access.is_open())
            })?;

        let error = UpdateError::ServiceMismatch {
            service: service.clone(),
        };
        Some(Refusal::new(ObjectId::Workload(id.clone()), error))
    }

    /// Objects to a local workload whose endpoint has another host or other addresses.
    fn endpoint_mismatch(&self, id: &WorkloadId) -> Option<Refusal> {
        let interface = self.workload(id)?.interfaces.iter().find(|interface| {
            self.endpoint(id, &interface.network)
                .is_some_and(|endpoint| self.contradicts(endpoint, interface))
        })?;

        let network = interface.network.clone();
        let error = UpdateError::EndpointMismatch { network };
        Some(Refusal::new(ObjectId::Workload(id.clone()), error))
    }

    /// Whether an endpoint disagrees with the corresponding interface of its local workload.
    fn contradicts(&self, endpoint: &Endpoint, interface: &Interface) -> bool {
        let described = &endpoint.interface;
        endpoint.host != self.this_host
            || described.mac != interface.mac
            || BTreeSet::from_iter(&described.addresses)
                != BTreeSet::from_iter(&interface.addresses)
    }

    /// Re-examines the resources whose claims changed. Called at the end of each update.
    pub(super) fn find_contradictions(&mut self, ingress: Option<NetworkId>) {
        if self.claims.ingress != ingress {
            self.move_ingress_addresses(ingress);
        }

        for resource in mem::take(&mut self.claims.changed) {
            if self.examine(&resource).is_some() {
                self.claims.contradicted.insert(resource);
            } else {
                self.claims.contradicted.remove(&resource);
            }
        }

        for id in mem::take(&mut self.claims.changed_workloads) {
            if self.endpoint_mismatch(&id).is_some() || self.escaped_policy(&id).is_some() {
                self.claims.disagreeing.insert(id);
            } else {
                self.claims.disagreeing.remove(&id);
            }
        }
    }

    /// Moves the hosts' claims on their ingress addresses to a new ingress network.
    fn move_ingress_addresses(&mut self, ingress: Option<NetworkId>) {
        for (id, host) in &self.hosts {
            self.claims
                .remove(&ObjectId::Host(id.clone()), self.claims.of_host(host));
        }

        // `of_host` depends on this field, so it may change only after the old claims have been removed.
        self.claims.ingress = ingress;
        for (id, host) in &self.hosts {
            self.claims
                .add(&ObjectId::Host(id.clone()), self.claims.of_host(host));
        }
    }

    /// Returns the conflict over a resource, if it has two owners or is an address that its network does not allow.
    fn examine(&self, resource: &Resource) -> Option<Refusal> {
        let (first, others) = self.claims.owners(resource).split_first()?;

        if let Some(second) = others
            .iter()
            .find(|other| !may_share(resource, first, other))
        {
            let error = UpdateError::InUse {
                resource: resource.clone(),
                other: first.clone(),
            };
            return Some(Refusal::new(second.clone(), error));
        }

        // A service may have VIPs in networks that this host does not know.
        let Resource::Address(network, addr) = resource else {
            return None;
        };
        let error = self
            .networks
            .get(network)?
            .check_address(network, *addr)
            .err()?;
        Some(Refusal::new(first.clone(), error))
    }
}

/// Whether two objects may claim the same resource. `first` must sort before `second`.
fn may_share(resource: &Resource, first: &ObjectId, second: &ObjectId) -> bool {
    match (first, second) {
        // A local workload and its own endpoint naturally have the same addresses.
        (ObjectId::Endpoint(endpoint), ObjectId::Workload(workload)) => endpoint == workload,
        // `set_workload` has already decided whether they can share the host port.
        (ObjectId::Workload(_), ObjectId::Workload(_)) => matches!(resource, Resource::Port(_)),
        _ => false,
    }
}
