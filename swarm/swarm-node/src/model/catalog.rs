//! The networks and services that accept attachments.

use serde::{Deserialize, Serialize};
use swarm_state::{ListItem, State};

use super::{Id, Member, Network, NetworkOptions, Service, ServiceOptions, Workload};

/// Everything that a worker may know about the cluster's networks and services.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct AttachableObjects {
    pub(crate) networks: Vec<Network>,
    pub(crate) services: Vec<Service>,
    pub(crate) workloads: Vec<Workload>,
}

/// A part of the [`AttachableObjects`] that is sent on its own when it changes.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CatalogItem {
    Network(Network),
    /// Without its members, so that a change of one does not repeat the others.
    Service(Box<Service>),
    Member {
        service: Id,
        member: Member,
    },
    Workload {
        network: Id,
        workload: Workload,
    },
}

/// Identifies a [`CatalogItem`]. Services sort before their members.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CatalogKey {
    Network(Id),
    Service(Id),
    Member(Id),
    Workload { network: Id, id: Id },
}

impl ListItem<CatalogKey> for CatalogItem {
    fn id(&self) -> CatalogKey {
        match self {
            Self::Network(network) => CatalogKey::Network(network.id),
            Self::Service(service) => CatalogKey::Service(service.id),
            Self::Member { member, .. } => CatalogKey::Member(member.id),
            Self::Workload { network, workload } => CatalogKey::Workload {
                network: *network,
                id: workload.id,
            },
        }
    }
}

impl AttachableObjects {
    pub(crate) fn new(state: &State) -> Self {
        let mut networks: Vec<Network> = (state.networks().values())
            .filter(|network| network.spec.attachable && !network.is_ingress())
            .map(Network::new)
            .collect();
        networks.sort_by(|a, b| a.name.cmp(&b.name));

        let mut services: Vec<Service> = (state.services().values())
            .filter(|service| service.spec.is_attachable())
            .map(|service| Service::new(state, service))
            .collect();
        services.sort_by(|a, b| a.name.cmp(&b.name));

        Self {
            networks,
            services,
            workloads: Workload::all_in(state),
        }
    }

    /// Returns the network, if it exists and has these options.
    pub(crate) fn network_for(&self, options: &NetworkOptions) -> Option<Network> {
        let network = self.network(&options.name)?;
        options
            .missing_in(network)
            .is_none()
            .then(|| network.clone())
    }

    /// Returns the service, if it exists and has these options.
    pub(crate) fn service_for(&self, options: &ServiceOptions) -> Option<Service> {
        let mut networks = Vec::new();
        for term in &options.networks {
            networks.push(self.network(term)?.name.clone());
        }

        let service = self
            .services
            .iter()
            .find(|service| service.name == options.name)?;
        (service.has_networks(&networks) && options.are_met_by(service)).then(|| service.clone())
    }

    /// Records the result of looking up a network by name or id.
    pub(crate) fn set_network(&mut self, term: &str, found: Option<Network>) {
        let term = found.as_ref().map_or(term, |network| &network.name);
        self.networks
            .retain(|network| network.name != term && network.id.as_str() != term);
        self.networks.extend(found);
        self.networks.sort_by(|a, b| a.name.cmp(&b.name));
    }

    fn network(&self, term: &str) -> Option<&Network> {
        self.networks
            .iter()
            .find(|network| network.name == term || network.id.as_str() == term)
    }
}
