//! Finding a service or a network by its ID or name.

use serde::de::DeserializeOwned;
use swarm_api::{NetworkView, ServiceView};

use super::ClientError;
use crate::api::{Client, encode};

/// Returns the service with this ID or name.
pub(super) async fn find(client: &Client, service: &str) -> Result<ServiceView, ClientError> {
    get_service(client, service, "").await
}

/// Returns the ID of the swarm's network with this ID or name.
pub(super) async fn network_id(client: &Client, network: &str) -> Result<String, ClientError> {
    let path = format!("/networks/{}?scope=swarm", encode(network));
    Ok(client.get_as::<NetworkView>(&path).await?.id)
}

/// Like [`find`], with a query such as `?insertDefaults=true`.
pub(super) async fn get_service<T: DeserializeOwned>(
    client: &Client,
    service: &str,
    query: &str,
) -> Result<T, ClientError> {
    let path = format!("/services/{}{query}", encode(service));
    match client.get_as(&path).await {
        Ok(found) => Ok(found),
        Err(error) if error.is_not_found() => Err(ClientError::NoSuchService {
            service: service.to_owned(),
        }),
        Err(error) => Err(error.into()),
    }
}
