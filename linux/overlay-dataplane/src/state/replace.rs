//! Converts between the [`State`] and a whole [`Description`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    State,
    error::{Refusal, ReplaceError, UpdateError},
};
use crate::{
    Description, Endpoint, NetNs, ObjectId, Workload, WorkloadId,
    kernel::namespace::{self, Inventory},
};

impl State {
    /// A copy of everything that is described.
    #[must_use]
    pub fn description(&self) -> Description {
        let mut endpoints: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, endpoint) in self.endpoints() {
            endpoints
                .entry(id.clone())
                .or_default()
                .push(endpoint.clone());
        }

        Description {
            vxlan_port: self.vxlan_port,
            control_ports: self.control_ports.clone(),
            hosts: self.hosts.clone(),
            networks: to_map(self.networks()),
            services: to_map(self.services()),
            endpoints,
            workloads: to_map(self.workloads()),
        }
    }

    /// Builds a new state that matches `description`.
    ///
    /// It starts as a copy of the current one rather than empty. That way workloads keep their
    /// routers and gateway addresses, and the tables share their unchanged parts, so the next pass
    /// only looks at the differences.
    pub(crate) fn replaced_by(&self, description: Description) -> Result<Self, ReplaceError> {
        let mut replacement = Replacement {
            state: self.duplicate(),
            refusals: Vec::new(),
            new_namespaces: Vec::new(),
        };
        replacement.remove_missing(&description);
        replacement.set_all(description);
        replacement.finish()
    }

    /// `State` is not `Clone`, because callers could then go back to an earlier topology version.
    fn duplicate(&self) -> Self {
        Self {
            this_host: self.this_host.clone(),
            path: self.path.clone(),
            control_ports: self.control_ports.clone(),
            hosts: self.hosts.clone(),
            networks: self.networks.clone(),
            services: self.services.clone(),
            workloads: self.workloads.clone(),
            namespaces: self.namespaces.clone(),
            claims: self.claims.clone(),
            former_peers: self.former_peers.clone(),
            former_host_ports: self.former_host_ports.clone(),
            gateway: self.gateway.clone(),
            host_netns: Arc::clone(&self.host_netns),
            pins: self.pins.clone(),
            tables: self.tables.clone(),
            changed_networks: self.changed_networks.clone(),
            versions: self.versions.clone(),
            bridge_addresses: self.bridge_addresses.clone(),
            changed_ports: self.changed_ports.clone(),
            probes: self.probes.clone(),
            ..*self
        }
    }
}

/// A copy of the state on its way to a new description.
struct Replacement {
    state: State,
    refusals: Vec<Refusal>,
    /// Preparing a namespace changes its sysctls, so that is deferred until the whole description
    /// is accepted.
    new_namespaces: Vec<(WorkloadId, Arc<NetNs>, Inventory)>,
}

impl Replacement {
    fn remove_missing(&mut self, description: &Description) {
        let state = &mut self.state;

        // Remove objects before those that they refer to.
        let mut endpoints = Vec::new();
        for (id, endpoint) in state.endpoints() {
            let network = &endpoint.interface.network;
            if !description
                .endpoints
                .get(id)
                .into_iter()
                .flatten()
                .any(|endpoint| endpoint.interface.network == *network)
            {
                endpoints.push((id.clone(), network.clone()));
            }
        }
        for (id, network) in endpoints {
            state.remove_endpoint(id, network);
        }

        for id in missing_keys(&state.workloads, &description.workloads) {
            state.remove_workload(id);
        }
        for id in missing_keys(&state.services, &description.services) {
            state.remove_service(id);
        }
        for id in missing_keys(&state.networks, &description.networks) {
            state.remove_network(id);
        }
        for id in missing_keys(&state.hosts, &description.hosts) {
            state.remove_host(id);
        }
    }

    fn set_all(&mut self, description: Description) {
        // Endpoints and workloads are checked against hosts, services and networks, so those go
        // first.
        self.state.set_vxlan_port(description.vxlan_port);
        self.state.set_control_ports(description.control_ports);
        for (id, host) in description.hosts {
            self.state.set_host(id, host);
        }
        for (id, service) in description.services {
            self.state.set_service(id, service);
        }

        // Two networks may have swapped roles, so validate only after all have been set.
        for (id, network) in &description.networks {
            self.state
                .set_network_unchecked(id.clone(), network.clone());
        }
        for (id, network) in description.networks {
            if let Err(error) = self.state.check_ingress(&id, &network) {
                self.refusals
                    .push(Refusal::new(ObjectId::Network(id), error));
            }
        }

        for (id, endpoints) in description.endpoints {
            if let Err(error) = self.set_endpoints(&id, endpoints) {
                self.refusals
                    .push(Refusal::new(ObjectId::Endpoint(id), error));
            }
        }
        self.set_workloads(description.workloads);
    }

    fn set_endpoints(
        &mut self,
        id: &WorkloadId,
        endpoints: Vec<Endpoint>,
    ) -> Result<(), UpdateError> {
        let mut networks = BTreeSet::new();
        for endpoint in endpoints {
            let network = endpoint.interface.network.clone();
            if !networks.insert(network.clone()) {
                return Err(UpdateError::TwoInterfaces { network });
            }
            self.state.set_endpoint(id, endpoint)?;
        }
        Ok(())
    }

    fn set_workloads(&mut self, mut workloads: BTreeMap<WorkloadId, Workload>) {
        // A workload may want a port, device or name that another has yet to give up. Remove all
        // those that fail at first, which releases what they held, and then retry them.
        workloads.retain(|id, workload| self.set_workload(id, workload.clone()).is_err());
        for id in workloads.keys() {
            self.state.remove_workload(id);
        }

        for (id, workload) in workloads {
            if let Err(error) = self.set_workload(&id, workload) {
                self.refusals
                    .push(Refusal::new(ObjectId::Workload(id), error));
            }
        }
    }

    fn set_workload(&mut self, id: &WorkloadId, workload: Workload) -> Result<(), UpdateError> {
        self.state.attach(id.clone(), workload, |netns, inventory| {
            self.new_namespaces
                .push((id.clone(), Arc::clone(netns), inventory.clone()));
            Ok(())
        })
    }

    fn finish(mut self) -> Result<State, ReplaceError> {
        self.state.finish_update();
        self.refusals.extend(self.state.contradictions());
        if !self.refusals.is_empty() {
            return Err(ReplaceError {
                refusals: self.refusals,
            });
        }

        for (id, netns, inventory) in self.new_namespaces {
            if let Err(source) = namespace::prepare(&netns, &inventory) {
                let refusal = Refusal::new(ObjectId::Workload(id), UpdateError::namespace(source));
                return Err(ReplaceError {
                    refusals: vec![refusal],
                });
            }
        }
        Ok(self.state)
    }
}

fn missing_keys<K: Clone + Ord, A, B>(current: &BTreeMap<K, A>, wanted: &BTreeMap<K, B>) -> Vec<K> {
    current
        .keys()
        .filter(|id| !wanted.contains_key(id))
        .cloned()
        .collect()
}

fn to_map<'a, K: Clone + Ord + 'a, V: Clone + 'a>(
    entries: impl Iterator<Item = (&'a K, &'a V)>,
) -> BTreeMap<K, V> {
    entries
        .map(|(id, object)| (id.clone(), object.clone()))
        .collect()
}
