//! Connects the containers of one host to networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use swarm_api::{ConnectRequest, ContainerDetails, EndpointSettings};
use swarm_node::Network;

use crate::api::{ApiError, Client, encode};
use crate::migrate::swarm::found;

/// A node of the new swarm that we can reach.
#[derive(Clone, Copy)]
pub(super) struct Host<'a> {
    pub(super) engine: &'a Client,
    pub(super) is_docker: bool,
}

impl Host<'_> {
    /// Finds a container by its whole name or ID, whereas the engine would take `db` for the prefix of an ID.
    pub(super) async fn inspect(self, name: &str) -> Result<Option<ContainerDetails>, ApiError> {
        let details: Option<ContainerDetails> = found(
            self.engine
                .get_as(&format!("/containers/{}/json", encode(name)))
                .await,
        )?;
        Ok(details
            .filter(|details| details.id == name || details.name.trim_start_matches('/') == name))
    }

    /// Connects the container to those of the networks that it is not in.
    pub(super) async fn connect(
        self,
        id: &str,
        networks: &BTreeMap<String, EndpointSettings>,
    ) -> Result<(), ApiError> {
        for (network, endpoint) in self.missing_endpoints(id, networks).await? {
            let path = format!("/networks/{}", encode(network));

            // Our daemon remembers the networks of its earlier swarms. Usually there is nothing to remove.
            if self.own_network(network).await?.is_some() {
                let _ = self
                    .engine
                    .post(
                        &format!("{path}/disconnect"),
                        &ConnectRequest::disconnect(id),
                    )
                    .await;
            }

            let body = ConnectRequest::connect(id, self.adapt(network, endpoint).await?);
            self.engine.post(&format!("{path}/connect"), &body).await?;
        }
        Ok(())
    }

    /// The networks that the container is not in, with the settings for each.
    pub(super) async fn missing_endpoints<'n>(
        self,
        id: &str,
        networks: &'n BTreeMap<String, EndpointSettings>,
    ) -> Result<Vec<(&'n str, EndpointSettings)>, ApiError> {
        let details: ContainerDetails = self
            .engine
            .get_as(&format!("/containers/{}/json", encode(id)))
            .await?;
        let compose_service = details.config.labels.get("com.docker.compose.service");

        let mut missing = Vec::new();
        for (network, endpoint) in networks {
            // A stopped container still lists the old swarm's network, which only Docker finds by name.
            if let Some(current) = details.network_settings.networks.get(network) {
                let new = self.own_network(network).await?;
                if !current.ip_address.is_empty()
                    || new.is_none_or(|new| new.id.as_str() == current.network_id)
                {
                    continue;
                }
            }

            // The export may not have seen the aliases, but the one that Compose adds is in a label.
            let mut endpoint = endpoint.clone();
            if endpoint.aliases.is_empty() && network != "bridge" {
                endpoint
                    .aliases
                    .extend(compose_service.filter(|name| !name.is_empty()).cloned());
            }
            missing.push((network.as_str(), endpoint));
        }
        Ok(missing)
    }

    /// Drops the fixed addresses if the network has moved to another subnet.
    pub(super) async fn adapt(
        self,
        network: &str,
        mut endpoint: EndpointSettings,
    ) -> Result<EndpointSettings, ApiError> {
        let subnets = self
            .own_network(network)
            .await?
            .map_or(Vec::new(), |network| network.subnets);
        let fixed = &mut endpoint.ipam_config;
        for text in [&mut fixed.ipv4_address, &mut fixed.ipv6_address] {
            if let Ok(addr) = text.parse::<IpAddr>()
                && !subnets.is_empty()
                && !subnets.iter().any(|subnet| subnet.contains(&addr))
            {
                text.clear();
            }
        }
        Ok(endpoint)
    }

    /// The network, if it belongs to a swarm of ours.
    async fn own_network(self, name: &str) -> Result<Option<Network>, ApiError> {
        if self.is_docker {
            return Ok(None);
        }
        found(
            self.engine
                .get_as(&format!("/attachments/networks/{}", encode(name)))
                .await,
        )
    }
}
