//! The networks and services that accept attachments.

use serde::{Deserialize, Serialize};
#[cfg(feature = "manager")]
use swarm_state::State;

use super::{Network, Service};

/// Everything that a worker may know about the cluster's networks and services.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct AttachableObjects {
    /// The Raft log index at which this snapshot was taken.
    pub(crate) index: u64,
    pub(crate) networks: Vec<Network>,
    pub(crate) services: Vec<Service>,
}

#[cfg(feature = "manager")]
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
            index: state.index(),
            networks,
            services,
        }
    }
}
