//! Reconnects standalone containers, which also brings back their published ports.

use swarm_api::{ConnectRequest, ContainerDetails, EndpointIpamConfig, EndpointSettings};
use swarm_node::Network;

use super::pass::{Comparison, Pass};
use crate::api::{ApiError, Client, encode};
use crate::migrate::error::MigrateError;
use crate::migrate::report::Status;
use crate::migrate::snapshot::Container;
use crate::migrate::swarm::{Swarm, found};

pub(super) async fn import(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;

    // Fixed addresses must be claimed before any are assigned.
    let mut containers: Vec<&Container> = snapshot.containers.iter().collect();
    containers.sort_by_key(|container| {
        container
            .networks
            .values()
            .all(|endpoint| endpoint.ipam_config == EndpointIpamConfig::default())
    });

    for container in containers {
        let object = container.object();
        if pass.skips(&object) {
            continue;
        }

        if let Some(engine) = swarm.engines.get(&container.host) {
            let compare = async || {
                Ok(
                    match found(missing_endpoints(swarm, engine, container).await)? {
                        Some(missing) if missing.is_empty() => Comparison::Same,
                        Some(_) => Comparison::Missing,
                        None => Comparison::Waiting(
                            "no longer exists; create it again, and --skip it".to_owned(),
                        ),
                    },
                )
            };
            let connect = async || {
                for (network, endpoint) in missing_endpoints(swarm, engine, container).await? {
                    // Our daemon remembers the networks of its earlier swarms. Usually there is nothing to remove.
                    if !swarm.is_docker {
                        let path = format!("/networks/{}/disconnect", encode(network));
                        let _ = engine
                            .post(&path, &ConnectRequest::disconnect(&container.id))
                            .await;
                    }

                    let body = ConnectRequest::connect(&container.id, endpoint);
                    engine
                        .post(&format!("/networks/{}/connect", encode(network)), &body)
                        .await?;
                }
                Ok(())
            };
            pass.ensure(&object, compare, connect).await?;
        } else if swarm.is_manager {
            let tasks = swarm.tasks(&[("runtime", "attachment")]).await?;
            let attached = tasks
                .iter()
                .filter(|task| task.container_id() == container.id);
            if attached.count() >= container.networks.len() {
                pass.report.add(Status::Present, &object, "");
            } else {
                let detail = format!(
                    "has no network yet; reach {} with --node, or run the import there too",
                    container.host
                );
                pass.report.add(Status::Waiting, &object, detail);
            }
        }
    }
    Ok(())
}

/// The networks that the container is not in, with the settings for each.
async fn missing_endpoints<'a>(
    swarm: &Swarm,
    engine: &Client,
    container: &'a Container,
) -> Result<Vec<(&'a str, EndpointSettings)>, ApiError> {
    let details: ContainerDetails = engine
        .get_as(&format!("/containers/{}/json", encode(&container.id)))
        .await?;
    let compose_service = details.config.labels.get("com.docker.compose.service");

    let mut missing = Vec::new();
    for (network, endpoint) in &container.networks {
        if let Some(current) = details.network_settings.networks.get(network) {
            // A stopped container still lists the old swarm's network, which only Docker finds by name.
            if swarm.is_docker || !current.ip_address.is_empty() {
                continue;
            }
            let new: Option<Network> = found(
                engine
                    .get_as(&format!("/attachments/networks/{}", encode(network)))
                    .await,
            )?;
            if new.is_some_and(|new| new.id.as_str() == current.network_id) {
                continue;
            }
        }

        // The export may not have seen the aliases, but the one that Compose adds is in a label.
        let mut endpoint = endpoint.clone();
        if endpoint.aliases.is_empty() {
            endpoint
                .aliases
                .extend(compose_service.filter(|name| !name.is_empty()).cloned());
        }
        missing.push((network.as_str(), endpoint));
    }
    Ok(missing)
}
